//! A history that spans a restore passes restore tests and expires like any other.

use std::collections::HashMap;
use std::time::Duration;

use tidemark_archive::{History, State};
use tidemark_engine::Prepared;
use tidemark_history::{FOLDER, PAGES};
use tidemark_host::TempDir;
use tidemark_protocol::{Epoch, LocalId, Position};

use super::archive;
use crate::recovered_cell::{begin_restore, end_restore, inherit_history};
use crate::testing::{INSERT, TABLE, database, serving_after, start, write};

#[tokio::test(flavor = "multi_thread")]
async fn history_of_two_epochs_is_proved_and_its_old_epoch_is_removed_in_time() {
    let epoch = Epoch(9);
    // The database is restored with its content, or as it was before its first write.
    for has_content in [true, false] {
        let (old, new) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let primary = start(old.path()).await;
        let handle = database(&primary).await;
        let term = serving_after(&primary, Default::default()).await;
        let past = write(&handle, TABLE, term).await.unwrap();
        let last = write(&handle, INSERT, term).await.unwrap();
        let id = handle.id();
        let catalogue = primary.databases.position(LocalId::CATALOGUE).unwrap();
        let now_ms = archive(&primary).now_ms();
        drop(handle);
        primary.stop().await;

        let source = old.path().join(FOLDER);
        let mut stood = HashMap::from([(LocalId::CATALOGUE, catalogue)]);
        stood.extend(has_content.then_some((id, last)));
        begin_restore(new.path()).unwrap();
        for (database, at) in &stood {
            let history = History::open(&source.join(database.to_string())).unwrap();
            let files = new.path().join("databases").join(database.to_string());
            std::fs::create_dir_all(&files).unwrap();
            State::build(&history, *at, &Prepared::path_in(&files), PAGES).unwrap();
            let prepared = Prepared::verified(&files, *database, Position { epoch, ..*at });
            prepared.unwrap().install().unwrap();
        }
        let left_out = inherit_history(new.path(), &[source], &stood, now_ms).unwrap();
        assert_eq!(left_out, [""; 0]);
        end_restore(new.path(), stood, epoch).unwrap();

        let primary = start(new.path()).await;
        let (archive, databases) = (archive(&primary), &*primary.history);
        let has_past = async || {
            let count = archive.read(id, move |history| history.page_count(past));
            count.await.is_ok()
        };
        archive.sweep_older(databases, primary.config.history).await;
        assert!(has_past().await);
        assert_eq!(archive.restore_test(databases, id).await, Some(true));
        let present = primary
            .databases
            .wake(id)
            .await
            .map(|it| it.database().clone());
        let pages = archive.past_pages(id, past, present).await.unwrap();
        let whole = archive.build_state(id, past).await.unwrap();
        assert_eq!(pages.hashes(), whole.hashes());
        assert_eq!(pages.fetched_count(), if has_content { 1 } else { 2 });
        drop(pages);
        archive.sweep_older(databases, Duration::ZERO).await;
        assert!(!has_past().await);
        for database in [id, LocalId::CATALOGUE] {
            assert_eq!(archive.restore_test(databases, database).await, Some(true));
        }
        primary.stop().await;
    }
}
