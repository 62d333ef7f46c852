//! A copy in stores that fail in every way, and in one that is none.

#![allow(clippy::unwrap_used)]

mod faulty_store;
mod removal;
mod restore_test;
mod store;
mod upload;

use std::path::{Path as Folder, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use object_store::ObjectStore;
use object_store::memory::InMemory;
use object_store::path::Path;
use parking_lot::Mutex;
use tidemark_archive::History;
use tokio_util::sync::CancellationToken;

use self::faulty_store::{Fault, counted, place};
use super::download::Objects;
use super::encryption::ArchiveKeys;
use super::restore_test::{Allowance, Prover};
use super::uploader::Copier;
use super::{BackupError, BackupStore, Download, OBJECT_WAIT};
use crate::test_voter::{INSERT, TABLE, Voter};

/// The same without any fault, and with this key.
fn sound(store: &Arc<InMemory>, key: Option<&str>) -> BackupStore {
    let store = Arc::clone(store) as Arc<dyn ObjectStore>;
    BackupStore {
        keys: key.map(key_of),
        ..BackupStore::of(store, Path::from("a/prefix"))
    }
}

fn key_of(digit: &str) -> ArchiveKeys {
    ArchiveKeys::parse(&digit.repeat(64)).unwrap()
}

/// Compares what a copy comes to with the folder that it is of.
async fn is_the_same(place: &BackupStore, voter: &Voter, here: &Folder) {
    let there = tempfile::tempdir().unwrap();
    let fetch = Download::begin(place, there.path()).await.unwrap();
    let archive = &voter.archive;
    let mut files = vec!["reach".to_owned()];
    for database in archive.histories().await.unwrap() {
        assert_eq!(fetch.database(database).await.unwrap(), [""; 0]);
        let of_this = archive.files_of(database).await.unwrap();
        files.extend(of_this.iter().map(|(name, _)| format!("{database}/{name}")));
    }
    assert!(files.len() >= 3, "{files:?}");
    for file in files {
        let [here, there] = [here, there.path()].map(|folder| std::fs::read(folder.join(&file)));
        assert!(here.unwrap() == there.unwrap(), "{file} is another");
    }
}
