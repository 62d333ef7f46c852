//! A voter catches up over a link that breaks or stalls, however much the cell writes meanwhile.

use std::os::unix::fs::{FileExt, MetadataExt};

use tidemark_host::DiskPath;
use tidemark_protocol::{DatabaseId, Health, NodeId, PAGE_SIZE};
use tidemark_watch::Copies;

use crate::calls::Operations;
use crate::harness::{named, request};
use crate::install::{TAKEN_OVER, filled, kill_a_follower, make_leader, short_log, write_past};
use crate::voters::{Cell, eventually};

/// A little more than a filled database has.
const IMAGE_BYTES: usize = 430 * PAGE_SIZE;
/// The pages of one message.
const MESSAGE_BYTES: usize = 64 * PAGE_SIZE;
const APPENDED: &str = "tidemark_log_appended_index";
const CHANGE: &str = "UPDATE t SET content = randomblob(16000) WHERE n = 3";

fn file(cell: &Cell, node: NodeId, database: DatabaseId, name: &str) -> DiskPath {
    cell.home(node).join(format!("databases/{database}/{name}"))
}

/// Asserts that this voter, as the leader, does not run these requests again.
async fn check_remembered(cell: &Cell, node: NodeId, database: DatabaseId, ids: &[u128]) {
    make_leader(cell, node).await;
    for id in ids {
        let again = named(*id, request(database, "DELETE FROM t", &[]));
        assert!(cell.run(again).await.repeated, "request {id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn image_resumes_after_broken_connections_a_restart_and_a_change_of_leader() {
    let cell = Cell::start_tuned(short_log).await;
    let (absent, last) = kill_a_follower(&cell).await;
    let db = filled(&cell, "shop", 100).await;
    // A sender of an earlier release cannot resume the table of requests, so that must fit between two breaks. A fast machine makes
    // thousands of writes before the purge, which therefore go to another database.
    let (busy, (leader, _)) = (filled(&cell, "busy", 300).await, cell.leader().await);
    write_past(&cell, busy, last.max(cell.counted(leader, APPENDED)), 1000).await;
    cell.images.set(db, |images| {
        images.break_after = Some(MESSAGE_BYTES);
        images.stall = Some((3, 0));
    });
    cell.start_voter(absent).await;
    cell.images.stalled(db).await;

    cell.kill(absent);
    make_leader(&cell, cell.followers().await[0].0).await;
    cell.images.set(db, |images| images.is_released = true);
    cell.start_voter(absent).await;
    cell.settled().await;
    let sent = cell.images.get(db).sent;
    // Skip the last response, which carries the request table.
    let pages: usize = sent.iter().rev().skip(1).sum();
    assert!(sent.len() > 6 && pages < IMAGE_BYTES, "{sent:?}");
    assert!(!file(&cell, absent, db, "main.db.part").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn round_after_the_log_has_moved_on_costs_what_changed_and_is_applied_in_place() {
    let cell = Cell::start_tuned(short_log).await;
    let (absent, last) = kill_a_follower(&cell).await;
    let db = filled(&cell, "shop", 100).await;
    let quiet = filled(&cell, "quiet", 200).await;
    let busy = filled(&cell, "busy", 300).await;
    let (leader, _) = cell.leader().await;
    let written = write_past(&cell, db, last.max(cell.counted(leader, APPENDED)), 1000).await;
    // The catalogue comes last.
    let catalogue = DatabaseId::CATALOGUE;
    cell.images
        .set(catalogue, |images| images.stall = Some((0, 0)));
    cell.start_voter(absent).await;
    cell.images.stalled(catalogue).await;
    let first_file = std::fs::File::open(file(&cell, absent, db, "main.db")).unwrap();

    // The voter that stalls does not keep the others from purging their logs.
    cell.run(named(500, request(db, CHANGE, &[]))).await;
    write_past(&cell, busy, cell.counted(leader, APPENDED), written).await;
    cell.images.set(catalogue, |images| images.stall = None);
    cell.settled().await;

    let sent = cell.images.get(db).sent;
    assert!(sent.len() == 2 && sent[1] < 12 * PAGE_SIZE, "{sent:?}");
    assert_eq!(cell.images.get(quiet).sent.len(), 1);
    assert_eq!(first_file.metadata().unwrap().nlink(), 1, "not replaced");
    cell.kill(absent);
    let needless = file(&cell, absent, catalogue, "main.db.part");
    std::fs::write(&needless, [7; PAGE_SIZE]).unwrap();
    cell.start_voter(absent).await;
    eventually("a needless image is removed", async || {
        (!needless.exists()).then_some(())
    })
    .await;
    check_remembered(&cell, absent, db, &[101, written, 500]).await;
    cell.settled().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn log_is_applied_while_a_repair_stalls_and_the_new_copy_misses_nothing() {
    let cell = Cell::start_tuned(short_log).await;
    let db = filled(&cell, "shop", 100).await;
    let other = filled(&cell, "other", 200).await;
    // The pages are in `main.db` after this.
    write_past(&cell, other, 20, 1000).await;
    let (node, follower) = cell.followers().await.swap_remove(0);
    let (leader, _) = cell.leader().await;
    cell.settled().await;
    let taken_over = cell.counted(node, TAKEN_OVER);
    cell.images.set(db, |images| {
        images.sent.clear();
        // A sender of an earlier release fixes the image's state when the transfer starts.
        images.is_released = true;
        images.stall = Some((0, PAGE_SIZE));
    });
    let main = std::fs::File::options()
        .write(true)
        .open(file(&cell, node, db, "main.db"));
    main.unwrap().write_all_at(&[7; 64], 200 * 4096).unwrap();
    assert!(!follower.verify(db).await.is_ok_and(|it| it.intact));
    drop(follower);

    // The first round stalls, and then the one for which the log may pause.
    for (id, next) in [(500, Some((1, PAGE_SIZE))), (501, None)] {
        cell.images.stalled(db).await;
        let rounds = cell.images.get(db).sent.len();
        cell.run(named(id, request(db, CHANGE, &[]))).await;
        cell.run(named(id, request(other, CHANGE, &[]))).await;
        let last = cell.counted(leader, APPENDED);
        eventually("no entry waits for the repair", async || {
            (cell.counted(node, "tidemark_log_applied_index") >= last).then_some(())
        })
        .await;
        assert_eq!(cell.images.get(db).sent.len(), rounds, "it still stalls");
        cell.images.set(db, |images| images.stall = next);
    }
    eventually("the copy is replaced", async || {
        (cell.counted(node, TAKEN_OVER) > taken_over).then_some(())
    })
    .await;
    cell.settled().await;
    let sent = cell.images.get(db).sent;
    assert!(sent.iter().all(|bytes| *bytes < 12 * PAGE_SIZE), "{sent:?}");
    check_remembered(&cell, node, db, &[101, 500, 501]).await;
}

/// The leader's heartbeats keep arriving, so only the lack of progress shows that the copy is old.
#[tokio::test(flavor = "multi_thread")]
async fn follower_that_hears_the_leader_but_does_not_advance_is_stale_and_not_ready() {
    let cell = Cell::start_tuned(short_log).await;
    let db = filled(&cell, "shop", 100).await;
    // After a purge, the follower's catalogue lists the database even without a replay of the log.
    let written = write_past(&cell, db, 20, 1000).await;
    cell.settled().await;
    let (absent, last) = kill_a_follower(&cell).await;
    write_past(&cell, db, last, written).await;
    cell.images.set(db, |images| images.break_after = Some(0));
    cell.start_voter(absent).await;
    let mut running = cell.running().into_iter();
    let (_, follower) = running.find(|(node, _)| *node == absent).unwrap();
    let stale = || Copies::find(&*follower, db).map(|copy| copy.stale);

    eventually("the copy is stale", async || {
        stale()?.filter(|reason| reason.contains("behind"))
    })
    .await;
    eventually("it is not ready", async || follower.check_lag().err()).await;
    assert!(cell.counted(absent, "tidemark_primary_stalled_seconds") >= 10);

    cell.images.set(db, |images| images.break_after = None);
    eventually("it has caught up", async || {
        (stale() == Some(None) && follower.check_lag().is_ok()).then_some(())
    })
    .await;
}
