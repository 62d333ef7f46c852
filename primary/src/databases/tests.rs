//! Races between using a database and closing or deleting it.

#![allow(clippy::disallowed_methods)] // Tests reach files directly.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tidemark_engine::is_open;
use tidemark_host::poll_until;
use tidemark_protocol::Position;

use crate::calls::Operations;
use crate::pipeline::ShortWal;
use crate::testing::{DEADLINE, INSERT, TABLE, start, start_with_database, write};

/// Writers hold the database only while they need it, and another task closes it whenever it can. Every acknowledged write
/// must be there once, at its own position.
#[tokio::test(flavor = "multi_thread")]
async fn database_that_is_closed_all_the_time_loses_no_write_and_uses_no_number_twice() {
    const WRITERS: usize = 4;
    const SLEEPS: u64 = 60;
    let (_home, primary, handle, term) = start_with_database().await;
    let id = handle.id();
    write(&handle, TABLE, term).await.unwrap();
    drop(handle);

    let ended = Arc::new(AtomicBool::new(false));
    let slept = Arc::new(AtomicU64::new(0));
    let mut tasks = Vec::new();
    for _ in 0..WRITERS {
        let (primary, ended, slept) =
            (Arc::clone(&primary), Arc::clone(&ended), Arc::clone(&slept));
        tasks.push(tokio::spawn(async move {
            let mut written: Vec<Position> = Vec::new();
            while !ended.load(Ordering::Relaxed) {
                let handle = primary.databases.handle(id).await.unwrap();
                let position = write(&handle, INSERT, term).await.unwrap();
                assert!(written.last().is_none_or(|last| position.seq > last.seq));
                written.push(position);
                drop(handle);
                // The database can only sleep while all writers pause.
                let seen = slept.load(Ordering::Relaxed);
                while slept.load(Ordering::Relaxed) == seen && !ended.load(Ordering::Relaxed) {
                    tokio::task::yield_now().await;
                }
            }
            written
        }));
    }
    while slept.load(Ordering::Relaxed) < SLEEPS {
        if primary.databases.put_to_sleep(id).await.unwrap() {
            slept.fetch_add(1, Ordering::Relaxed);
        }
    }
    ended.store(true, Ordering::Relaxed);
    let mut seqs = Vec::new();
    for task in tasks {
        seqs.extend(task.await.unwrap().into_iter().map(|position| position.seq));
    }
    let acknowledged = seqs.len();
    seqs.sort_unstable();
    seqs.dedup();
    assert_eq!(seqs.len(), acknowledged, "a number was used twice");
    let handle = primary.databases.handle(id).await.unwrap();
    let one_more = write(&handle, INSERT, term).await.unwrap();
    // The first transaction made the table.
    assert_eq!(one_more.seq.0, acknowledged as u64 + 2);
    assert!(primary.verify(id.uuid_if_first()).await.unwrap().intact);
    drop(handle);
    primary.stop().await;
}

/// The log waits for the files of a database that it commits to. Those files stay open while the writer has work.
#[tokio::test(flavor = "multi_thread")]
async fn database_whose_writer_works_is_not_closed_though_its_client_is_gone() {
    let (_home, primary, handle, term) = start_with_database().await;
    let id = handle.id();
    write(&handle, TABLE, term).await.unwrap();
    let held = handle.hold_writer().await;
    let sleeping = {
        let primary = Arc::clone(&primary);
        tokio::spawn(async move { primary.databases.put_to_sleep(id).await.unwrap() })
    };
    handle.wait_queued(1).await;
    let busy = handle.hold_writer_next();
    drop(handle);
    drop(held);
    assert!(!sleeping.await.unwrap());
    drop(busy);
    while !primary.databases.put_to_sleep(id).await.unwrap() {}
    primary.stop().await;
}

/// A writer that loses its files in the middle of its work would take that for a broken disk, and stop the node.
#[tokio::test(flavor = "multi_thread")]
async fn files_of_a_deleted_database_stay_until_its_writer_and_its_readers_are_done() {
    let (_home, primary, handle, term) = start_with_database().await;
    let id = handle.id();
    write(&handle, TABLE, term).await.unwrap();
    let files = primary.databases.directory(id);
    let snapshot = handle.database().snapshot().unwrap();
    let held = handle.hold_writer().await;
    // Writes the table of requests, the database file and the journal of positions.
    let persisted = handle.persist();
    drop(handle);

    let removed = primary.databases.remove(id);
    while primary.databases.has(id) {
        tokio::task::yield_now().await;
    }
    assert!(
        primary.databases.handle(id).await.is_err(),
        "nobody gets it any more"
    );
    drop(held);
    persisted.await.unwrap();
    assert!(files.join("main.db").exists(), "it is still read");
    drop(snapshot);
    removed.await.unwrap();
    assert!(!files.exists() && !files.with_extension("deleted").exists());
    assert_eq!(*primary.context.fatal.borrow(), None);
    primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_that_a_crash_broke_off_is_finished_at_the_next_start() {
    let (directory, primary, handle, term) = start_with_database().await;
    let id = handle.id();
    write(&handle, TABLE, term).await.unwrap();
    drop(handle);
    let files = primary.databases.directory(id);
    primary.stop().await;
    drop(primary);
    std::fs::create_dir(files.with_extension("deleted")).unwrap();

    let primary = start(directory.path()).await;
    assert!(!files.exists() && !files.with_extension("deleted").exists());
    assert!(primary.databases.is_gone(id));
    primary.stop().await;
}

/// After a failed sync and a restart, the kernel may show frames that it will never write. Only a checkpoint writes them again.
#[tokio::test(flavor = "multi_thread")]
async fn short_wal_that_is_ahead_of_the_manifest_gets_a_checkpoint() {
    let (_home, primary, mut handle, term) = start_with_database().await;
    let (id, databases) = (handle.id(), &primary.databases);
    let older = write(&handle, TABLE, term).await.unwrap();
    let newest = write(&handle, INSERT, term).await.unwrap();
    handle.persist_with(ShortWal::SyncLater).await.unwrap();
    let files = databases.directory(id);
    for (in_manifest, keeps_wal) in [(newest, true), (older, false)] {
        drop((handle, databases.slots.write().remove(id)));
        assert!(poll_until(DEADLINE, || !is_open(&files)).await);
        databases.register(id, in_manifest);
        handle = databases.handle(id).await.unwrap();
        assert_eq!(
            handle.persist_with(ShortWal::SyncLater).await.unwrap(),
            newest
        );
        assert_eq!(files.join("main.db-wal").size().unwrap() > 0, keeps_wal);
    }
    drop(handle);
    primary.stop().await;
}
