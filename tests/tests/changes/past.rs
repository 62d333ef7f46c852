//! A change stream can start at any ancestor of the current state that is still archived. Other cursors are rejected.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tidemark_client::Past;
use tidemark_host::SystemClock;
use tidemark_protocol::env::Clock as _;
use tidemark_tests::{
    Api, Cell, Cells, Cluster, Layout, Node, TransferTool, flip_bit, program, wait,
};

use crate::node_program;

/// The short bookmark of the empty database.
const EMPTY: &str = "1.0";

/// The HTTP status and text of an error, returned before or during a stream.
type Refusal = (u64, String);

async fn open(node: &Node, database: &str, query: &str) -> reqwest::Response {
    let url = format!(
        "{}/tidemark/v1/databases/{database}/changes?{query}",
        node.url()
    );
    let tls = tidemark_net::Trust::system().client_config();
    let client = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .timeout(wait::SOON);
    let request = client.build().expect("a client").get(url);
    let response = request.header("accept", "application/x-ndjson").send();
    response.await.expect("the node answers")
}

/// Reads the events that have changes, until the stream has reached a bookmark.
async fn read(mut response: reqwest::Response, until: &str) -> Result<Vec<Value>, Refusal> {
    let status = response.status().as_u16();
    if status != 200 {
        return Err((status.into(), response.text().await.expect("a body")));
    }
    let (mut events, mut bytes) = (Vec::new(), Vec::new());
    loop {
        let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else {
            bytes.extend(
                response
                    .chunk()
                    .await
                    .expect("no cut")
                    .expect("no early end"),
            );
            continue;
        };
        let message: Value = serde_json::from_slice(bytes.drain(..=end).as_slice()).expect("JSON");
        if let Some(status) = message["status"].as_u64() {
            return Err((status, message["message"].to_string()));
        }
        let is_last = message["cursor"] == until;
        if message["changes"].get(0).is_some() {
            events.push(message);
        }
        if is_last {
            return Ok(events);
        }
    }
}

/// The writes to the only row of table `t`. Each sets it to the index of its bookmark.
struct Counter {
    database: &'static str,
    bookmarks: Vec<String>,
}

impl Counter {
    async fn begin(node: &Node) -> Self {
        let sql = "CREATE TABLE t(v); INSERT INTO t VALUES (0)";
        let first = node.api().query("shop", sql).ok().await;
        Self {
            database: "shop",
            bookmarks: vec![first.bookmark()],
        }
    }

    async fn count(&mut self, node: &Node, times: usize) {
        let api = node.api();
        for _ in 0..times {
            let written = api.query(self.database, "UPDATE t SET v = v + 1").ok();
            self.bookmarks.push(written.await.bookmark());
        }
    }

    async fn since(&self, node: &Node, since: &str) -> Result<Vec<Value>, Refusal> {
        let until = self.bookmarks.last().expect("a write");
        let query = format!("since={since}&until={until}&tables=t");
        read(open(node, self.database, &query).await, until).await
    }

    /// Checks that a stream has one event for each write from the index `first` on.
    async fn check(&self, node: &Node, since: &str, first: usize) {
        let events = self.since(node, since).await;
        let events = events.unwrap_or_else(|it| panic!("{} since {since}: {it:?}", node.name()));
        let got = events.iter().map(|event| {
            let row = event["changes"]
                .as_array()
                .and_then(|all| all.last())
                .expect("a change");
            json!([event["bookmark"], row["before"]["v"], row["after"]["v"]])
        });
        let writes = self.bookmarks.iter().enumerate().skip(first);
        let expected =
            writes.map(|(value, bookmark)| json!([bookmark, value.checked_sub(1), value]));
        assert_eq!(
            Vec::from_iter(got),
            Vec::from_iter(expected),
            "since {since}"
        );
    }

    async fn check_every_cursor(&self, node: &Node) {
        for (index, bookmark) in self.bookmarks.iter().enumerate().rev() {
            self.check(node, bookmark, index + 1).await;
        }
        self.check(node, EMPTY, 0).await;
    }

    async fn check_refused(&self, node: &Node, since: &str, status: u64, words: &str) {
        let refusal = self.since(node, since).await.expect_err("a refusal");
        assert!(
            refusal.0 == status && refusal.1.contains(words),
            "{refusal:?}"
        );
    }
}

fn lone_voter(home: &Path, name: &str) -> Node {
    std::fs::create_dir(home.join(name)).expect("make a directory");
    Node::new(
        name,
        node_program().as_ref(),
        &home.join(name),
        vec!["primary".to_owned()],
    )
}

async fn start(node: &mut Node) {
    node.start();
    node.ready().await;
}

fn history_of(node: &Node, uuid: &str) -> PathBuf {
    node.data().join("archive").join(uuid)
}

/// Returns the present millisecond once it is over.
async fn quiet_moment() -> String {
    let moment = SystemClock.unix_ms();
    let over = async || (SystemClock.unix_ms() > moment).then(|| moment.to_string());
    wait::soon("the next millisecond", over).await
}

#[tokio::test(flavor = "multi_thread")]
async fn replayed_events_equal_the_live_ones_through_a_restore_and_an_import() {
    let cell = Cell::start(node_program()).await;
    let leader = &cell.voters[cell.leader().await];
    let api = leader.api();
    api.create("shop").await;
    let mut counter = Counter::begin(leader).await;
    let (first, time) = (counter.bookmarks[0].clone(), quiet_moment().await);
    let live = open(leader, "shop", &format!("since={first}")).await;
    counter.count(leader, 2).await;
    let import = "CREATE TABLE u(k PRIMARY KEY, b) WITHOUT ROWID; INSERT INTO u VALUES (1, zeroblob(9000)), (2, 'two');";
    TransferTool::at(leader).import("shop", import).await;
    let good = api.query("shop", "DELETE FROM u WHERE k = 2").ok().await;
    api.query("shop", "DROP TABLE u").ok().await;
    for bookmark in [good.bookmark(), first.clone()] {
        let past = Past::Bookmark(bookmark.parse().expect("a bookmark"));
        Cluster::client(leader)
            .restore_database("shop", past)
            .await
            .expect("restore");
    }
    let last = api.query("shop", "DELETE FROM t").ok().await.bookmark();
    let live = read(live, &last).await.expect("the live events");
    assert_eq!(live.len(), 8);
    for node in cell.nodes() {
        for since in [&first, &time] {
            let replay = open(node, "shop", &format!("since={since}")).await;
            assert_eq!(
                read(replay, &last).await.as_ref(),
                Ok(&live),
                "{}",
                node.name()
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_with_a_gap_asks_the_others_and_waits_for_one_that_is_away() {
    let layout = Layout {
        voters: 3,
        replicas: 0,
        relays: false,
    };
    let mut cell = Cell::of(node_program(), layout).await;
    let leader = cell.leader().await;
    let [other, keeper] = [1, 2].map(|step| (leader + step) % 3);
    let uuid = cell.voters[leader].api().create("shop").await;
    let mut counter = Counter::begin(&cell.voters[leader]).await;
    for _ in 0..2 {
        counter.count(&cell.voters[leader], 2).await;
        // Listing the history makes the leader write an archive block.
        let (api, path) = (
            cell.voters[leader].api(),
            Api::path("shop/time_travel/history"),
        );
        assert_eq!(api.get(&path).await.expect("an answer").status, 200);
    }
    cell.verified(wait::SOON).await;
    std::fs::remove_dir_all(history_of(&cell.voters[other], &uuid)).expect("lose a history");
    let segment = history_of(&cell.voters[leader], &uuid).join("00000001-0000000000000000.log");
    flip_bit(&segment, segment.metadata().expect("a segment").len() - 1);
    counter.check_every_cursor(&cell.voters[leader]).await;
    counter.check_every_cursor(&cell.voters[other]).await;

    // Stop the leader first: without followers, its shutdown would wait for a successor.
    cell.voters[leader].stop().await;
    cell.voters[other].stop().await;
    cell.voters[keeper].kill();
    for at in [leader, other] {
        std::fs::remove_dir_all(cell.voters[at].data().join("archive")).expect("lose all");
        cell.voters[at].start();
    }
    for at in [leader, other] {
        cell.voters[at].ready().await;
    }
    let (cursor, asked) = (&counter.bookmarks[0], cell.leader().await);
    counter
        .check_refused(&cell.voters[asked], cursor, 503, "from another")
        .await;
    start(&mut cell.voters[keeper]).await;
    counter.check(&cell.voters[asked], cursor, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_from_before_moves_there_and_back_gets_each_transaction() {
    let mut cluster = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 3)]).await;
    cluster.create("shop", 0).await;
    let home = &cluster.voters[0][0];
    let mut counter = Counter::begin(home).await;
    let time = quiet_moment().await;
    for (writes, cell) in [(2, 1), (2, 0), (0, 1), (1, 0)] {
        counter.count(home, writes).await;
        cluster.move_to("shop", cell).await;
    }
    counter.check_every_cursor(home).await;

    // This archive block is large enough to be sent in two pieces.
    let large = "CREATE TABLE large(b); INSERT INTO large SELECT randomblob(900000) FROM json_each('[1,2,3,4,5]')";
    home.api().query("shop", large).ok().await;
    cluster.move_to("shop", 1).await;
    counter.count(home, 1).await;
    let follower = &cluster.voters[1][(cluster.leader(1).await + 1) % 3];
    counter.check(follower, &counter.bookmarks[1], 2).await;
    counter.check(home, &time, 1).await;

    cluster.kill_cell(0);
    let owner = &cluster.voters[1][cluster.leader(1).await];
    tokio::join!(
        counter.check_refused(owner, EMPTY, 503, "cell 0"),
        counter.check_refused(owner, &counter.bookmarks[1], 503, "cell 0"),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_branch_and_an_undeleted_database_begin_with_all_rows() {
    let cluster = Cluster::start(node_program(), &[]).await;
    let (node, client) = (&cluster.primary, Cluster::client(&cluster.primary));
    node.api().create("shop").await;
    let parent = Counter::begin(node).await;
    let time = quiet_moment().await;
    client
        .branch_database("shop", "small", None)
        .await
        .expect("branch");
    let grow = "CREATE TABLE large(b); WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < 17) \
                INSERT INTO large SELECT zeroblob(1 << 20) FROM n";
    node.api().query("shop", grow).ok().await;
    let linked = client
        .branch_database("shop", "linked", None)
        .await
        .expect("branch");
    let link = history_of(node, &linked.uuid.to_string()).join("00000001-0000000000000001.origin");
    assert!(link.exists());
    client.delete_database("shop").await.expect("delete");
    client
        .undelete_database("shop", None)
        .await
        .expect("undelete");

    for database in ["small", "linked", "shop"] {
        let first = node.api().query(database, "SELECT v FROM t").ok().await;
        let mut counter = Counter {
            database,
            bookmarks: vec![first.bookmark()],
        };
        counter.count(node, 1).await;
        counter.check_every_cursor(node).await;
        if database == "shop" {
            counter
                .check_refused(node, &time, 410, &first.bookmark())
                .await;
            counter
                .check_refused(node, &parent.bookmarks[0], 400, "database")
                .await;
        } else {
            counter.check(node, &time, 0).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_crosses_recoveries_and_refuses_what_they_lost() {
    let home = tempfile::tempdir().expect("a folder");
    let mut node = lone_voter(home.path(), "first");
    start(&mut node).await;
    node.api().create("shop").await;
    let mut counter = Counter::begin(&node).await;
    let lose = async |node: &Node| {
        node.api()
            .query("shop", "DELETE FROM t")
            .ok()
            .await
            .bookmark()
    };

    // The voter goes back to a copy of its disk, and writes another state under the same number.
    node.stop().await;
    node.save_disk();
    start(&mut node).await;
    let mut lost = vec![lose(&node).await];
    node.kill();
    node.roll_back_disk();
    start(&mut node).await;
    counter.count(&node, 2).await;
    counter
        .check_refused(&node, &lost[0], 409, "snapshot")
        .await;

    for name in ["second", "third"] {
        // The history keeps the write that the recovery abandons.
        let time = quiet_moment().await;
        lost.push(lose(&node).await);
        node.stop().await;
        let (archive, mut restore) = (node.data().join("archive"), Command::new(node_program()));
        node = lone_voter(home.path(), name);
        restore
            .args(["restore", "--at", &time, "--from"])
            .arg(archive);
        let ran = program::run(restore.arg("--data").arg(node.data()), wait::SOON).await;
        assert!(ran.as_ref().is_ok_and(program::Ran::success), "{ran:?}");
        start(&mut node).await;
        counter.count(&node, 2).await;
    }
    counter.check_every_cursor(&node).await;
    for cursor in &lost {
        counter.check_refused(&node, cursor, 409, "snapshot").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_no_history_has_is_gone_and_the_refusal_names_what_can_be_served() {
    let home = tempfile::tempdir().expect("a folder");
    let mut node = lone_voter(home.path(), "voter");
    start(&mut node).await;
    let uuid = node.api().create("shop").await;
    let mut counter = Counter::begin(&node).await;
    counter.count(&node, 1).await;
    // Writes 2 and 3 are not recorded.
    for history in ["0s", "1day"] {
        node.stop().await;
        node.set_arguments(["primary", "--history", history].map(str::to_owned).into());
        start(&mut node).await;
        counter.count(&node, 2).await;
        let served = format!("served from bookmark {}", counter.bookmarks[3]);
        for cursor in &counter.bookmarks[..3] {
            counter.check_refused(&node, cursor, 410, &served).await;
        }
        counter.check(&node, &counter.bookmarks[3], 4).await;
    }
    // Retention removes the oldest files like this.
    let oldest = history_of(&node, &uuid).join("00000001-0000000000000000.log");
    std::fs::remove_file(oldest).expect("remove a segment");
    for since in [EMPTY, "1.1", &counter.bookmarks[0]] {
        counter
            .check_refused(&node, since, 410, &counter.bookmarks[3])
            .await;
    }
    counter
        .check_refused(&node, "1.99", 400, "does not exist")
        .await;
}
