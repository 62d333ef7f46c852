//! A voter that was sent whole databases fetches the history that it missed.

use serde_json::json;
use tidemark_protocol::Value;
use tidemark_protocol::node::Moment;

use crate::calls::Operations;
use crate::harness::{named, request, rows};
use crate::install::{COUNT, ROWS, filled, kill_a_follower, make_leader, short_log, write_past};
use crate::voters::{Cell, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn voter_that_missed_history_has_it_when_it_leads() {
    let cell = Cell::start_tuned(short_log).await;
    let db = filled(&cell, "shop", 100).await;
    let (absent, last) = kill_a_follower(&cell).await;

    let gone = filled(&cell, "gone", 200).await;
    let (_, leader) = cell.leader().await;
    leader.delete(gone, None).await.unwrap();
    drop(leader);
    let remove = |n| request(db, "DELETE FROM t WHERE n = ?", &[Value::Integer(n)]);
    let missed = cell.run(named(300, remove(1))).await.bookmark;
    cell.run(named(301, remove(2))).await;
    let last = last.max(cell.counted(cell.leader().await.0, "tidemark_log_appended_index"));
    write_past(&cell, db, last, 1000).await;

    cell.start_voter(absent).await;
    // The voter's own history restarts meanwhile, or continues what it has fetched.
    cell.run(named(302, remove(3))).await;
    cell.settled().await;
    make_leader(&cell, absent).await;
    eventually("the history is fetched", async || {
        (cell.counted(absent, "tidemark_history_fetching") == 0).then_some(())
    })
    .await;

    let mut running = cell.running().into_iter();
    let (_, voter) = running.find(|(node, _)| *node == absent).unwrap();
    make_leader(&cell, absent).await;
    voter
        .restore(db, Moment::Bookmark(missed), None)
        .await
        .unwrap();
    let back = voter.undelete(gone).await.unwrap().uuid;
    for (database, count) in [(db, ROWS - 1), (back, ROWS)] {
        let counted = cell.run(request(database, COUNT, &[])).await;
        assert_eq!(rows(&counted), json!([[count]]));
    }
}

/// The metric must not be 0 too early: operators take that as the signal to replace the next voter.
#[tokio::test(flavor = "multi_thread")]
async fn voter_reports_that_it_fetches_while_it_is_sent_databases() {
    let cell = Cell::start_tuned(short_log).await;
    let db = filled(&cell, "shop", 100).await;
    let (absent, last) = kill_a_follower(&cell).await;
    write_past(&cell, db, last, 1000).await;

    cell.images.set(db, |images| images.stall = Some((0, 0)));
    cell.start_voter(absent).await;
    cell.images.stalled(db).await;
    assert_eq!(cell.counted(absent, "tidemark_history_fetching"), 1);
    cell.images.set(db, |images| images.stall = None);
    eventually("the history is fetched", async || {
        (cell.counted(absent, "tidemark_history_fetching") == 0).then_some(())
    })
    .await;
}
