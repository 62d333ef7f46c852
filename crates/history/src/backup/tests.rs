//! Tests of the backup, and the helpers that they share.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // Tests reach files directly.
#![allow(clippy::unwrap_used)]

mod dates;
mod ends;
mod faulty_store;
mod limits;
mod links;
mod removal;
mod restore_test;
mod stop;
mod store;
mod upload;

use std::path::Path as Folder;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use object_store::ObjectStore;
use object_store::memory::InMemory;
use object_store::path::Path;
use parking_lot::Mutex;
use tidemark_archive::{Ends, History};
use tidemark_host::{DiskPath, TempDir};
use tidemark_protocol::LocalId;
use tokio_util::sync::CancellationToken;

use self::faulty_store::{Fault, counted, faulty};
use super::download::ObjectReader;
use super::encryption::EncryptionKeys;
use super::restore_test::{Allowance, RestoreTester};
use super::uploader::Uploader;
use super::{BackupError, BackupStore, Download, REQUEST_TIMEOUT};
use crate::test_voter::{INSERT, TABLE, Voter};

/// Returns a store without faults, with this key.
fn sound(memory: &Arc<InMemory>, key: Option<&str>) -> BackupStore {
    let memory = Arc::clone(memory) as Arc<dyn ObjectStore>;
    BackupStore {
        keys: key.map(key_of),
        ..BackupStore::of(memory, Path::from("a/prefix"))
    }
}

fn key_of(digit: &str) -> EncryptionKeys {
    EncryptionKeys::parse(&digit.repeat(64)).unwrap()
}

/// Downloads the backup, and compares it with the local folder.
async fn assert_backup_matches(store: &BackupStore, voter: &Voter, here: &DiskPath) {
    let there = TempDir::new().unwrap();
    let download = Download::begin(store, there.path()).await.unwrap();
    let archive = &voter.archive;
    let mut files = vec!["reach".to_owned()];
    for database in archive.histories().await.unwrap() {
        assert_eq!(download.database(database).await.unwrap(), [""; 0]);
        let of_this = archive.files_of(database).await.unwrap();
        files.extend(of_this.iter().map(|(name, _)| format!("{database}/{name}")));
    }
    assert_eq!(behind_their_ends(store).await, []);
    assert!(files.len() >= 3, "{files:?}");
    for file in files {
        let [here, there] = [here, there.path()].map(|folder| std::fs::read(folder.join(&file)));
        assert!(here.unwrap() == there.unwrap(), "{file} is another");
    }
}

/// Downloads the backup. Returns the databases whose files stop short of their recorded end positions.
async fn behind_their_ends(store: &BackupStore) -> Vec<LocalId> {
    let there = TempDir::new().unwrap();
    let download = Download::begin(store, there.path()).await.unwrap();
    let (ends, damage) = download.ends().await.unwrap();
    assert!(ends.is_whole && damage.is_empty(), "{damage:?}");
    let mut behind = Vec::new();
    for (database, end) in ends.positions {
        download.database(database).await.unwrap();
        let found = Ends::find(&there.path().join(database.to_string())).unwrap();
        behind.extend((found < Some(end)).then_some(database));
    }
    behind
}
