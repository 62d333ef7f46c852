//! A database's history stays accessible after a move.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tidemark_client::{Bookmark, Client, HistoryEntry, HistoryQuery, HistorySearch, Moment, Past};
use tidemark_host::SystemClock;
use tidemark_protocol::env::Clock as _;
use tidemark_tests::program::{self, Ran};
use tidemark_tests::{Api, Cells, Node, Reply, wait};

use crate::node_program;

const TWO: &[(&str, usize)] = &[("ENAM", 1), ("WEUR", 1)];
const VALUE: &str = "SELECT v FROM t";

/// A state whose only row has `value`, and a time at which it was the newest.
struct Mark {
    value: String,
    bookmark: Bookmark,
    time_ms: u64,
}

impl Mark {
    async fn write(api: &Api, number: usize) -> Self {
        let value = format!("state-{number}.");
        let sql = format!(
            "CREATE TABLE IF NOT EXISTS t(v); REPLACE INTO t(rowid, v) VALUES (1, '{value}')"
        );
        let bookmark = api.query("shop", &sql).ok().await.bookmark();
        let bookmark = bookmark.parse().expect("a bookmark");
        Self {
            value,
            bookmark,
            time_ms: quiet_moment().await,
        }
    }

    fn moments(&self) -> [Moment; 3] {
        let short = Moment::Short(self.bookmark.claimed().into());
        [
            Moment::Time(self.time_ms),
            Moment::Bookmark(self.bookmark),
            short,
        ]
    }

    #[track_caller]
    fn check(&self, read: &Reply) {
        assert_eq!(read.status, 200, "{}: {}", self.value, read.text);
        assert_eq!(read.rows(), &[json!({ "v": self.value })]);
    }
}

/// Returns the present millisecond once it is over.
async fn quiet_moment() -> u64 {
    let now = || SystemClock.unix_ms();
    let moment = now();
    while now() == moment {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    moment
}

fn client(node: &Node) -> Client {
    Client::builder(node.url()).build().expect("a client")
}

async fn read_at(api: &Api, moment: Moment) -> Reply {
    let query = api
        .query("shop", VALUE)
        .header("tidemark-read", &format!("at={moment}"));
    query.send().await.expect("the node answers")
}

async fn history(client: &Client, until: Option<Moment>, limit: usize) -> Vec<HistoryEntry> {
    let query = HistoryQuery {
        until,
        schema_only: false,
        limit,
    };
    client
        .database_history("shop", query)
        .await
        .expect("list the transactions")
}

#[track_caller]
fn check_lists(listed: &[HistoryEntry], marks: &[Mark]) {
    let listed = Vec::from_iter(listed.iter().rev().map(|it| it.bookmark));
    assert_eq!(listed, Vec::from_iter(marks.iter().map(|it| it.bookmark)));
}

/// Writes two states in the database's cell, and in each cell that it then moves to.
async fn travel(cluster: &Cells, route: &[usize], marks: &mut Vec<Mark>) {
    let api = cluster.api(0).await;
    for next in route.iter().map(Some).chain([None]) {
        for _ in 0..2 {
            marks.push(Mark::write(&api, marks.len()).await);
        }
        if let Some(cell) = next {
            cluster.move_to("shop", *cell).await;
        }
    }
}

async fn tidemark(words: &[&str]) -> Ran {
    let mut command = std::process::Command::new(node_program());
    program::run(command.args(words), wait::SOON)
        .await
        .expect("run the program")
}

#[track_caller]
fn output(ran: Ran) -> String {
    assert!(ran.success(), "{ran:?}");
    ran.out
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

/// The local ids of which a node has a history.
fn histories(node: &Node) -> Vec<String> {
    let folders = std::fs::read_dir(node.data().join("archive")).expect("list the histories");
    let names = folders.map(|it| it.expect("a folder").file_name().display().to_string());
    names
        .filter(|name| name.len() == 36 && !name.starts_with("00000000-"))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn states_from_before_two_moves_are_found_read_branched_and_restored() {
    let mut cluster = Cells::start(node_program(), &[TWO, &[("APAC", 1)]].concat()).await;
    let uuid = cluster.create("shop", 1).await;
    let (empty_ms, mut marks) = (quiet_moment().await, Vec::new());
    travel(&cluster, &[2, 0, 2], &mut marks).await;
    // Once the files are gone, no replay of the log repairs the history.
    let file = cluster.voters[1][0].database_file(&uuid);
    wait::soon("the first copy is gone", async || {
        (!file.exists()).then_some(())
    })
    .await;
    cluster.voters[1][0].kill_and_restart().await;

    let node = &cluster.voters[0][0];
    let (api, client) = (node.api(), client(node));
    for mark in &marks {
        for moment in mark.moments() {
            assert_eq!(
                client.find_bookmark("shop", moment).await.expect("find"),
                mark.bookmark
            );
            let read = read_at(&api, moment).await;
            mark.check(&read);
            assert_eq!(read.bookmark(), mark.bookmark.to_string());
        }
    }
    let empty = read_at(&api, Moment::Time(empty_ms)).await;
    assert!(empty.text.contains("no such table"), "{}", empty.text);
    let early = read_at(&api, Moment::Time(1000)).await;
    assert!(
        early.text.contains(&format!("{uuid} was made at")),
        "{}",
        early.text
    );
    check_lists(&history(&client, None, 100).await, &marks);
    check_lists(
        &history(&client, Some(marks[4].moments()[0]), 4).await,
        &marks[1..5],
    );

    // The first state is in another cell, and the second in the current cell under an earlier local id.
    for (name, mark, past) in [
        ("far", &marks[0], Past::Time(marks[0].time_ms)),
        ("near", &marks[2], Past::Bookmark(marks[2].bookmark)),
    ] {
        let (at, file) = (past.to_string(), cluster.directory().join(name));
        let export = [
            "export",
            "--url",
            &node.url(),
            "--database",
            "shop",
            "--at",
            &at,
            "--output",
            text(&file),
        ];
        output(tidemark(&export).await);
        assert!(
            std::fs::read_to_string(file)
                .expect("the export")
                .contains(&mark.value)
        );
        let preview = client.preview_restore("shop", past).await.expect("preview");
        assert_eq!(
            Vec::from_iter(preview.iter().map(|it| it.rows_changed)),
            [1]
        );
        client
            .branch_database("shop", name, Some(past))
            .await
            .expect("branch");
        mark.check(&api.query(name, VALUE).ok().await);
        client
            .restore_database("shop", past)
            .await
            .expect("restore");
        mark.check(&api.query("shop", VALUE).ok().await);
    }
    cluster.verified().await;

    cluster.kill_cell(1);
    let owner = cluster.api(2).await;
    let travel = |rest: &str| Api::path(&format!("shop/time_travel/{rest}"));
    let needing_it = [
        (
            "GET",
            travel(&format!("bookmark?timestamp={}", marks[0].time_ms)),
        ),
        ("GET", travel("history")),
        (
            "POST",
            travel(&format!("restore?bookmark={}", marks[0].bookmark)),
        ),
        ("GET", format!("{}?deleted=true", Api::path(""))),
    ];
    join_all(needing_it.iter().map(async |(method, path)| {
        let (method, headers) = (
            method.parse().expect("a method"),
            [("tidemark-deadline", "3s")],
        );
        let away = owner
            .send(method, path, &headers, "")
            .await
            .expect("the node answers");
        assert!(
            away.status == 503 && away.text.contains("cell 1"),
            "{path}: {}",
            away.text
        );
    }))
    .await;
    marks[4].check(&read_at(&api, marks[4].moments()[0]).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_database_is_deleted_once_and_comes_back_with_its_past() {
    let cluster = Cells::start(node_program(), TWO).await;
    let (mut uuid, mut marks) = (cluster.create("shop", 0).await, Vec::new());
    let (api, clients) = (
        cluster.api(0).await,
        Vec::from_iter(cluster.nodes().map(client)),
    );
    let mut uuids = Vec::new();
    for (route, by_name) in [(&[1][..], true), (&[0, 1], false)] {
        travel(&cluster, route, &mut marks).await;
        assert!(
            clients[0]
                .list_deleted_databases()
                .await
                .expect("list")
                .is_empty()
        );
        let refused = clients[0]
            .undelete_database(&uuid, Some("twin"))
            .await
            .expect_err("it lives");
        assert!(refused.to_string().contains("is not deleted"), "{refused}");
        clients[0].delete_database("shop").await.expect("delete");
        for client in &clients {
            let deleted = client.list_deleted_databases().await.expect("list");
            let deleted = Vec::from_iter(deleted.iter().map(|it| (it.uuid.to_string(), &*it.name)));
            assert_eq!(deleted, [(uuid.clone(), "shop")]);
        }
        let back = clients[0].undelete_database(if by_name { "shop" } else { &uuid }, None);
        let back = back.await.expect("undelete").uuid.to_string();
        uuids.push(std::mem::replace(&mut uuid, back));
        marks[marks.len() - 1].check(&api.query("shop", VALUE).ok().await);
    }
    uuids.push(uuid);
    cluster.move_to("shop", 0).await;
    for mark in &marks {
        for moment in &mark.moments()[..2] {
            mark.check(&read_at(&api, *moment).await);
        }
    }
    // Each undeletion is a transaction too.
    let listed = history(&clients[1], None, 100).await;
    assert_eq!(listed.len(), marks.len() + 2);
    assert!(!listed[0].before_undelete && listed[1..].iter().all(|it| it.before_undelete));

    let mut local_ids = 0;
    for (node, client) in cluster.nodes().zip(&clients) {
        for id in histories(node).iter().filter(|id| !uuids.contains(id)) {
            client
                .undelete_database(id, Some("twin"))
                .await
                .expect_err("a local id names nothing");
            local_ids += 1;
        }
    }
    assert_eq!(local_ids, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_cell_takes_only_its_own_part_of_the_past() {
    let cluster = Cells::start(node_program(), TWO).await;
    let (uuid, mut marks) = (cluster.create("shop", 0).await, Vec::new());
    travel(&cluster, &[1, 0], &mut marks).await;
    let home = &cluster.voters[0][0];
    let rest = ["1", "--url", &home.url(), "--cluster-secret", Cells::SECRET];
    for command in [
        &["cells", "drain"][..],
        &["cells", "remove", "--forget-history"],
    ] {
        output(tidemark(&[command, &rest].concat()).await);
    }
    for (kept, gone) in marks[0].moments().into_iter().zip(marks[2].moments()) {
        marks[0].check(&read_at(&home.api(), kept).await);
        let gone = read_at(&home.api(), gone).await;
        let reason = format!("{uuid} is from before its move out of cell 1, which was removed");
        assert!(
            gone.status == 400 && gone.text.contains(&reason),
            "{}",
            gone.text
        );
    }
    let listed = output(tidemark(&["db", "history", "shop", "--url", &home.url()]).await);
    assert_eq!(listed.matches("not kept").count(), 1, "{listed}");
    let search = HistorySearch {
        table: Some("none".to_owned()),
        ..HistorySearch::default()
    };
    let found = client(home)
        .search_history("shop", &search)
        .await
        .expect("search");
    assert_eq!(
        (found.transactions.len(), found.gaps.len()),
        (0, 1),
        "{found:?}"
    );
    marks.drain(2..4);
    check_lists(&history(&client(home), None, 100).await, &marks);
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_and_restore_know_moved_databases() {
    let mut cluster = Cells::start(node_program(), TWO).await;
    cluster.add_replica("WEUR", 1, &[]).await;
    cluster.add_replica("OC", 0, &["--copies", "asked"]).await;
    let (uuid, mut marks) = (cluster.create("shop", 0).await, Vec::new());
    travel(&cluster, &[1, 0, 1], &mut marks).await;
    let urls = Vec::from_iter(cluster.nodes().map(Node::url)).join(",");
    let report = output(tidemark(&["verify", "--url", &urls]).await);
    for (name, copies) in [
        ("catalogue of cell 0", 1),
        ("catalogue of cell 1", 2),
        ("registry", 1),
        ("shop", 2),
    ] {
        assert_eq!(report.matches(name).count(), copies, "{name}: {report}");
    }

    cluster.voters[1][0].stop().await;
    let report = output(tidemark(&["verify", "--data", text(&cluster.voters[1][0].data())]).await);
    assert!(
        report.contains(&format!(
            "is database 'shop' ({uuid}), which has moved here"
        )),
        "{report}"
    );

    let at = |mark: usize, form: usize| Some(marks[mark].moments()[form].to_string());
    for (cell, name, at, expected) in [
        (1, &*uuid, None, Ok(7)),
        (1, "shop", at(2, 0), Ok(2)),
        (1, "shop", at(1, 1), Ok(1)),
        (1, "shop", at(0, 0), Err("moved here from cell 0")),
        (1, &uuid, at(4, 2), Err("moved to cell 0")),
        (0, "shop", at(0, 1), Ok(0)),
        (0, "shop", at(5, 2), Ok(5)),
        (0, &uuid, None, Err("moved to cell 1")),
    ] {
        let (from, to) = (
            cluster.voters[cell][0].data().join("archive"),
            tempfile::tempdir().expect("a folder"),
        );
        let mut words = vec![
            "restore",
            "--from",
            text(&from),
            "--data",
            text(to.path()),
            "--database",
            name,
        ];
        words.extend(at.iter().flat_map(|at| ["--at", at]));
        let ran = tidemark(&words).await;
        match expected {
            Err(reason) => assert!(
                !ran.success() && ran.err.contains(reason),
                "{words:?}: {ran:?}"
            ),
            Ok(mark) => {
                output(ran);
                let file = std::fs::read(to.path().join(format!("{name}.db"))).expect("the file");
                assert!(
                    String::from_utf8_lossy(&file).contains(&marks[mark].value),
                    "{words:?}"
                );
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn past_outlives_a_recovery_between_two_moves_and_an_abandoned_state_stays_lost() {
    let mut cluster = Cells::start(node_program(), TWO).await;
    cluster.create("shop", 0).await;
    let (api, mut marks) = (cluster.api(0).await, Vec::new());
    travel(&cluster, &[1], &mut marks).await;

    // The cell goes back to a copy of its disk, and writes other states under the same numbers.
    let (disk, copy) = (
        cluster.voters[1][0].data(),
        cluster.directory().join("copy"),
    );
    cluster.kill_cell(1);
    let mut cp = std::process::Command::new("cp");
    output(
        program::run(cp.arg("-R").args([&disk, &copy]), wait::SOON)
            .await
            .expect("run cp"),
    );
    // The home is down meanwhile. The cell may still commit the end of the move, and if the home had seen that, it would stop the copy.
    cluster.kill_cell(0);
    cluster.start_cell(1).await;
    let abandoned = Mark::write(&cluster.api(1).await, 99).await;
    cluster.kill_cell(1);
    std::fs::remove_dir_all(&disk).expect("remove the disk");
    std::fs::rename(&copy, &disk).expect("put the copy back");
    cluster.start_cell(0).await;
    cluster.start_cell(1).await;
    travel(&cluster, &[], &mut marks).await;
    cluster.recover(1, TWO[1].0).await;
    travel(&cluster, &[0], &mut marks).await;

    let after = |mark: &Mark| {
        api.query("shop", VALUE)
            .bookmark(&mark.bookmark.to_string())
    };
    for mark in &marks {
        after(mark).ok().await;
        for moment in mark.moments() {
            mark.check(&read_at(&api, moment).await);
        }
    }
    let lost = after(&abandoned).send().await.expect("the node answers");
    assert_eq!(lost.error().0, 7901, "{}", lost.text);
    let mut listed = history(&client(&cluster.voters[0][0]), None, 100).await;
    // The recovery may be listed too.
    listed.retain(|it| it.previous_bookmark.claimed().epoch == it.bookmark.claimed().epoch);
    check_lists(&listed, &marks);
    cluster.kill_cell(1);
    after(&marks[3]).ok().await;
}

#[cfg(feature = "long")]
mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn past_outlives_a_hundred_moves() {
        let cluster = Cells::start(node_program(), TWO).await;
        cluster.create("shop", 0).await;
        let (api, mut marks) = (cluster.api(0).await, Vec::new());
        travel(&cluster, &[1, 0].repeat(50), &mut marks).await;
        for mark in &marks {
            for moment in mark.moments() {
                mark.check(&read_at(&api, moment).await);
            }
        }
        check_lists(
            &history(&client(&cluster.voters[1][0]), None, 1000).await,
            &marks,
        );
    }
}
