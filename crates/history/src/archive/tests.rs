//! Tests the archive with real engine databases. Tests that need a whole voter are in `tidemark-primary`.

#![allow(clippy::disallowed_methods)] // Tests reach files directly.
#![allow(clippy::unwrap_used)]

use std::sync::atomic::Ordering;

use futures_util::FutureExt;
use tidemark_engine::Options;
use tidemark_host::TempDir;
use tidemark_host::budget::Holder;
use tidemark_protocol::Incarnation;
use tidemark_protocol::catalogue::Origin;

use super::{FOLDER, history_is_whole};
use crate::test_voter::{INSERT, TABLE, Voter, open_archive};

/// At stake: when all nodes are lost, an image is all that is left of an idle database.
#[tokio::test(flavor = "multi_thread")]
async fn idle_database_is_in_the_history_as_well() {
    let home = TempDir::new().unwrap();
    let folder = home.path().join(FOLDER);
    let voter = Voter::start(home.path()).await;
    let orders = voter.create(None).await;
    let (id, position) = (orders.id(), voter.write(&orders, TABLE).await);
    voter.archive.sync(Some(3)).await;
    // Simulate an upgrade from a version without history, which had no archive folder.
    std::fs::remove_dir_all(&folder).unwrap();
    let archive = open_archive(home.path(), Some(3));
    assert!(!history_is_whole(&folder).unwrap());
    archive.record_idle_databases(&*voter).await;
    assert!(history_is_whole(&folder).unwrap());
    let newest = archive.read(id, |history| Ok(history.stretches().last().copied()));
    assert_eq!(newest.await.unwrap().unwrap().restorable, Some(position));
}

/// A false alarm would suspend pruning, and its marker would keep the branch from linking to its parent's history.
#[tokio::test(flavor = "multi_thread")]
async fn restore_test_is_inconclusive_for_a_new_branch_without_a_history() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let (parent, branch) = (voter.create(None).await, voter.create(None).await);
    let (archive, id) = (&voter.archive, branch.id());
    // Like a copy, the branch gets its content without a recorded transaction and without a gap.
    archive.shared.pause(true);
    let origin = Origin {
        database: parent.id(),
        position: voter.write(&branch, TABLE).await,
    };
    archive.shared.pause(false);
    archive.pins.set_branches(vec![(id, origin)]);
    archive.pins.request(origin);
    assert_eq!(archive.restore_test(&*voter, id).await, None);
    assert!(!archive.directory(id).exists());

    archive.pins.clear_temporary_pins();
    assert_eq!(archive.restore_test(&*voter, id).await, Some(false));
}

/// A write burst must not leave a gap in the history, or the database could not be undeleted.
#[tokio::test(flavor = "multi_thread")]
async fn transaction_waits_for_room_in_the_queue_unless_the_writer_hangs() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let (archive, orders) = (&voter.archive, voter.create(None).await);
    voter.write(&orders, TABLE).await;
    let queue = &archive.shared.queued;
    let _full = queue.reserve_anyway(Holder::NODE, queue.size());
    let last_kept = async || {
        let kept = archive.read(orders.id(), |history| Ok(history.stretches()));
        kept.await.unwrap()[0].last
    };
    let waited = voter.write(&orders, INSERT).await;
    assert_eq!(last_kept().await, waited);

    let (hang, released) = std::sync::mpsc::channel::<()>();
    drop(archive.on_writer(move |_| released.recv()));
    let before = queue.used();
    voter.write(&orders, INSERT).await;
    assert!(queue.used() <= before, "the skipped transaction is queued");
    drop(hang);
    assert_eq!(last_kept().await, waited);
    assert!(!archive.shared.is_draining.load(Ordering::Acquire));
}

/// The history must reach the last transaction, because an undelete restores the state at its end.
#[tokio::test(flavor = "multi_thread")]
async fn replay_after_an_unfinished_image_continues_at_the_end() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let (archive, orders) = (&voter.archive, voter.create(None).await);
    let first = voter.write(&orders, TABLE).await;
    let second = voter.write(&orders, INSERT).await;
    voter.rotate(&orders).await;
    archive.restart(orders.id(), second).await.unwrap();
    let replayed = archive.begin(orders.clone(), first, second, 0);
    replayed.await.unwrap();
    let third = voter.write(&orders, INSERT).await;
    let kept = archive.read(orders.id(), |history| Ok(history.stretches()));
    let ends = Vec::from_iter(kept.await.unwrap().iter().map(|it| it.last));
    assert_eq!(ends, [third]);
}

/// If a rebuild were cancelled with its query, a state that takes longer than the query's deadline could never be read.
#[tokio::test(flavor = "multi_thread")]
async fn past_state_is_rebuilt_once_although_its_first_reader_gave_up() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let orders = voter.create(None).await;
    let past = voter.write(&orders, TABLE).await;
    let archive = &voter.archive;
    let copy = || archive.past_state(orders.id(), past, None, Options::default());
    drop(copy().now_or_never());
    assert_eq!(copy().await.unwrap().database().read_position(), Some(past));
    let read = archive.progress();
    archive.build_state(orders.id(), past).await.unwrap();
    assert_eq!(archive.progress(), 2 * read, "the pages of one rebuild");
}

#[test]
fn folder_of_another_node_is_refused_and_left_alone() {
    let home = TempDir::new().unwrap();
    super::claim_folder(home.path(), Incarnation(1)).unwrap();
    super::claim_folder(home.path(), Incarnation(1)).unwrap();
    let refused = super::claim_folder(home.path(), Incarnation(2)).unwrap_err();
    assert!(
        refused.to_string().contains("a folder of its own"),
        "{refused}"
    );
    super::claim_folder(home.path(), Incarnation(1)).unwrap();
}
