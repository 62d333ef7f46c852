//! The history belongs to the cell: it outlives a restore, and the replacement of every voter.

use std::path::Path;

use reqwest::Method;
use serde_json::json;
use tidemark_tests::{Api, Cell, Layout, Node, wait};

use super::undeleted::{ask, now};
use super::{restore_out_of, restored, text};
use crate::node_program;

/// A state of the database `shop`, whose table has one row.
struct State {
    value: i64,
    bookmark: String,
    time: String,
}

async fn set(api: &Api, value: i64) -> State {
    let sql = format!("DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT {value} AS v");
    State {
        value,
        bookmark: api.query("shop", &sql).ok().await.bookmark(),
        time: now().await,
    }
}

/// Makes a database with a row, and deletes it. Returns its UUID.
async fn deleted(api: &Api) -> String {
    let uuid = api.create("gone").await;
    let fill = api.query("gone", "CREATE TABLE t AS SELECT 7 AS v");
    fill.ok().await;
    ask(api, Method::DELETE, &uuid, String::new()).await;
    uuid
}

async fn check_present(api: &Api, database: &str, value: i64) {
    let read = api.query(database, "SELECT v FROM t");
    let read = read.bookmark("first-primary").ok().await;
    assert_eq!(read.rows()[0]["v"], value, "{database}");
}

async fn check_past(api: &Api, states: &[State]) {
    for state in states {
        for at in [&state.bookmark, &state.time] {
            let read = api.query("shop", "SELECT v FROM t");
            let read = read.header("tidemark-read", &format!("at={at}")).ok().await;
            assert_eq!(read.rows()[0]["v"], state.value, "{at}");
        }
    }
}

async fn check_undelete(api: &Api, uuid: &str) {
    let path = format!("{uuid}/undelete");
    ask(api, Method::POST, &path, String::new()).await;
    check_present(api, "gone", 7).await;
}

/// A cell of one voter below `home`, not started yet.
fn voter(home: &Path, name: &str) -> Node {
    let directory = home.join(name);
    std::fs::create_dir(&directory).expect("make a directory");
    Node::new(
        name,
        node_program().as_ref(),
        &directory,
        vec!["primary".into()],
    )
}

async fn start(node: &mut Node) -> Api {
    node.start();
    node.ready().await;
    node.api()
}

async fn generation(api: &Api, database: &str) -> u64 {
    let info = api.get(&format!("/db/{database}/info")).await;
    let info = info.expect("the node answers").json;
    info["current_generation"].as_u64().expect("a generation")
}

/// Checks that a sync request is rejected if its generation belongs to another database or to a lost cell.
async fn check_refused(api: &Api, database: &str, generation: u64) {
    let path = format!("/db/{database}/sync/{generation}/1/129");
    let reply = api.get(&path).await.expect("the node answers");
    let is_refused = reply.status == 400 && reply.json.get("generation").is_none();
    assert!(is_refused, "{}: {}", reply.status, reply.text);
    assert!(reply.text.contains("delete the replica"), "{}", reply.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn past_outlives_two_restores() {
    let home = tempfile::tempdir().expect("a directory");
    let home = home.path();
    let mut first = voter(home, "first");
    let api = start(&mut first).await;
    api.create("shop").await;
    api.create("empty").await;
    let gone = deleted(&api).await;
    let mut states = vec![set(&api, 1).await, set(&api, 2).await];
    // The restore discards the following writes.
    states.push(set(&api, 3).await);
    let fill = |value| format!("CREATE TABLE t AS SELECT {value} AS v");
    let late = api.create("late").await;
    now().await;
    for database in ["empty", "late"] {
        api.query(database, &fill(8)).ok().await;
    }
    first.stop().await;

    let mut second = voter(home, "second");
    let at = ["--at", states[1].time.as_str()];
    restore_out_of(&first.data().join("archive"), &second.data(), &at).expect("a restore");
    let elsewhere = home.join("elsewhere");
    second.add_arguments(["--history-dir".to_owned(), elsewhere.display().to_string()]);
    let api = start(&mut second).await;
    assert!(!second.data().join("archive").exists());
    check_present(&api, "shop", 2).await;
    check_past(&api, &states).await;
    let path = format!("{late}/undelete");
    ask(&api, Method::POST, &path, String::new()).await;
    check_present(&api, "late", 8).await;
    states.push(set(&api, 4).await);
    api.query("empty", &fill(9)).ok().await;
    second.stop().await;

    let mut third = voter(home, "third");
    restore_out_of(&elsewhere, &third.data(), &[]).expect("a restore");
    let api = start(&mut third).await;
    check_present(&api, "empty", 9).await;
    check_past(&api, &states).await;
    check_undelete(&api, &gone).await;
    let body = json!({ "name": "branch", "bookmark": states[0].bookmark });
    ask(&api, Method::POST, "shop/branch", body.to_string()).await;
    check_present(&api, "branch", 1).await;
    // The first state restored here has the same content as the current one.
    for state in states.iter().rev() {
        let done = restored(&third, "shop", &format!("bookmark={}", state.bookmark)).await;
        assert!(text(&done["bookmark"]) > state.bookmark.as_str());
        check_present(&api, "shop", state.value).await;
    }
    third.stop().await;
    let wanted = ["--database", "shop", "--at", &states[0].bookmark];
    restore_out_of(&third.data().join("archive"), &home.join("files"), &wanted).expect("a file");
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_that_a_recovery_abandoned_are_marked() {
    let home = tempfile::tempdir().expect("a directory");
    let mut node = voter(home.path(), "first");
    let api = start(&mut node).await;
    api.create("shop").await;
    let kept = set(&api, 1).await;
    let abandoned = set(&api, 2).await;
    node.stop().await;
    let mut recovered = voter(home.path(), "second");
    restore_out_of(&node.data(), &recovered.data(), &["--at", &kept.time]).expect("a restore");
    let api = start(&mut recovered).await;
    set(&api, 3).await;
    let until = format!("until={}", abandoned.bookmark);
    for (filter, marks) in [
        ("limit=3", &[false, true, false][..]),
        (&*until, &[true, false]),
    ] {
        let found = api
            .get(&Api::path(&format!("shop/time_travel/search?{filter}")))
            .await;
        let found = &found.expect("an answer").json["result"];
        let all = found["transactions"].as_array().expect("a list");
        let found_marks = Vec::from_iter(all.iter().map(|it| it["abandoned"] == true));
        assert_eq!(
            (&*found_marks, &found["gaps"]),
            (marks, &json!([])),
            "{found}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn undeletion_ignores_a_restore_that_was_given_up() {
    let home = tempfile::tempdir().expect("a directory");
    let mut node = voter(home.path(), "first");
    let api = start(&mut node).await;
    let uuid = api.create("shop").await;
    let too_early = set(&api, 1).await.time;
    set(&api, 2).await;
    ask(&api, Method::DELETE, &uuid, String::new()).await;
    for (name, at) in [("second", too_early), ("third", now().await)] {
        // After a kill, only the log has the last transactions.
        node.kill();
        let (from, flags) = (node.data(), ["--at", &at, "--accept-loss"]);
        node = voter(home.path(), name);
        restore_out_of(&from, &node.data(), &flags).expect("a restore");
        start(&mut node).await;
    }
    let path = format!("{uuid}/undelete");
    ask(&node.api(), Method::POST, &path, String::new()).await;
    check_present(&node.api(), "shop", 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn embedded_replica_of_another_database_or_of_a_lost_cell_is_refused() {
    let home = tempfile::tempdir().expect("a directory");
    let mut old = voter(home.path(), "old");
    let api = start(&mut old).await;
    api.create("shop").await;
    api.create("empty").await;
    set(&api, 1).await;
    let (shop, empty) = (
        generation(&api, "shop").await,
        generation(&api, "empty").await,
    );
    check_refused(&api, "empty", shop).await;
    check_refused(&api, "shop", empty).await;
    old.stop().await;

    let mut new = voter(home.path(), "new");
    restore_out_of(&old.data().join("archive"), &new.data(), &[]).expect("a restore");
    let api = start(&mut new).await;
    for (database, lost) in [("shop", shop), ("empty", empty)] {
        // The lost cell may have gone on after the backup.
        for later in [0, 2, 66] {
            check_refused(&api, database, lost + later).await;
        }
    }
    // The new ranges of generation numbers survive a restart.
    let begun = generation(&api, "empty").await;
    new.kill_and_restart().await;
    assert_eq!(generation(&new.api(), "empty").await, begun + 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn past_outlives_the_replacement_of_every_voter() {
    let layout = Layout {
        voters: 3,
        replicas: 0,
        relays: false,
    };
    let mut cell = Cell::of(node_program(), layout).await;
    let api = cell.voters[cell.leader().await].api();
    api.create("shop").await;
    let gone = deleted(&api).await;
    let states = [set(&api, 1).await, set(&api, 2).await];
    for old in 0..3 {
        cell.voters[old].stop().await;
        cell.join(old + 1, Some(old));
        cell.mark_removed(old);
        cell.all_vote(wait::SOON).await;
        let new = cell.voters[old + 3].api();
        wait::soon("the new voter has the history", async || {
            let fetching = new.metric("tidemark_history_fetching").await.ok()??;
            (fetching == 0.0).then_some(())
        })
        .await;
    }
    let api = cell.voters[cell.leader().await].api();
    check_past(&api, &states).await;
    check_undelete(&api, &gone).await;
}
