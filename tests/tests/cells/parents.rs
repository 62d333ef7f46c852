//! Replicas that feed replicas, and the secret of replicas.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::json;
use tidemark_protocol::cluster::{CLUSTER_PATH, ClusterMap};
use tidemark_protocol::contract::Delivered;
use tidemark_protocol::headers::{CELL, DELIVERED, READ, STREAM};
use tidemark_tests::{Api, Cells, Node, Reply, wait};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::Error;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use crate::node_program;

const TABLE: &str = "CREATE TABLE t(v); INSERT INTO t VALUES (0)";
const VALUE: &str = "SELECT v FROM t";
const BOUND: Duration = Duration::from_millis(300);
const REPLICA_SECRET: [&str; 2] = ["--replica-secret", "secret-of-the-replicas"];

/// Counts upwards in the database `shop`, and checks every read at two children.
struct Counter {
    children: [Api; 2],
    /// The acknowledgement time of each value, starting with value 1.
    written: RefCell<Vec<Instant>>,
    /// The newest value that each child replica has served locally within the staleness bound.
    proved: [Cell<usize>; 2],
}

impl Counter {
    async fn write(&self) -> ! {
        loop {
            let next = self.written.borrow().len() + 1;
            let sql = format!("UPDATE t SET v = {next}");
            let written = self.children[next % 2].query("shop", &sql).ok().await;
            self.written.borrow_mut().push(Instant::now());
            let read = self.children[1 - next % 2].query("shop", VALUE);
            let read = read.bookmark(&written.bookmark()).ok().await;
            assert_eq!(value(&read), next, "a session misses its own write");
        }
    }

    async fn read(&self) -> ! {
        let (mut bookmark, mut seen) = ("first-unconstrained".to_owned(), 0);
        let bound = format!("max-staleness={}ms", BOUND.as_millis());
        loop {
            for (child, proved) in self.children.iter().zip(&self.proved) {
                let read = child.query("shop", VALUE).bookmark(&bookmark).ok().await;
                assert!(
                    value(&read) >= seen,
                    "a session went back from {seen}: {read:?}"
                );
                (bookmark, seen) = (read.bookmark(), value(&read));

                let asked = Instant::now();
                let read = child.query("shop", VALUE).header(READ, &bound).ok().await;
                // Check against the staleness that the child replica reports, which is tighter than the requested bound.
                let delivered = read.header(DELIVERED).and_then(|text| text.parse().ok());
                let claimed = delivered.and_then(|it: Delivered| it.staleness);
                let staleness = claimed.unwrap_or(BOUND).min(BOUND);
                let due = self
                    .written
                    .borrow()
                    .partition_point(|at| *at + staleness < asked);
                assert!(value(&read) >= due, "a read misses value {due}: {read:?}");
                if is_local(&read) {
                    proved.set(value(&read));
                }
            }
        }
    }

    /// Waits until both child replicas locally serve values written after this call.
    async fn progresses(&self) {
        let goal = self.written.borrow().len() + 10;
        let is_reached = async || self.proved.iter().all(|it| it.get() >= goal).then_some(());
        wait::soon("both children prove new values", is_reached).await;
    }
}

fn value(reply: &Reply) -> usize {
    serde_json::from_value(reply.rows()[0]["v"].clone()).expect("a number")
}

fn is_local(reply: &Reply) -> bool {
    reply.meta()["served_by_primary"] == false
}

/// Waits until exactly `replicas` replicas stream from the node.
async fn feeds(node: &Node, replicas: usize) {
    wait::soon(&format!("{} feeds {replicas}", node.name()), async || {
        let status = node.api().status().await.ok()?;
        (status.replicas.len() == replicas).then_some(())
    })
    .await;
}

/// Writes a value through a replica, and waits until its own copy has that.
async fn writes_and_copies(replica: &Node, database: &str, next: usize) {
    let (api, sql) = (replica.api(), format!("UPDATE t SET v = {next}"));
    let bookmark = api.query(database, &sql).ok().await.bookmark();
    wait::soon(&format!("{} has {database}", replica.name()), async || {
        let read = api.query(database, VALUE).bookmark(&bookmark).ok().await;
        assert_eq!(value(&read), next);
        is_local(&read).then_some(())
    })
    .await;
}

/// Starts a replica of the home with these flags alone.
async fn replica(cluster: &Cells, name: &str, region: &str, flags: &[&str]) -> Node {
    let upstream = cluster.voters[0][0].url();
    let words = [
        &["replica", "--region", region, "--upstream", &upstream],
        flags,
    ]
    .concat();
    let mut node = cluster.node(name, &[]);
    node.set_arguments(words.into_iter().map(str::to_owned).collect());
    node.start();
    node.ready().await;
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_parents_set_no_session_back_and_break_no_bound() {
    let mut cluster = Cells::start(node_program(), &[("ENAM", 3)]).await;
    let api = cluster.api(0).await;
    api.create("shop").await;
    api.query("shop", TABLE).ok().await;
    let first = cluster.add_replica("WEUR", 0, &[]).await;
    let second = cluster.add_replica("WEUR", 0, &[]).await;
    let parents = [first, second]
        .map(|at| cluster.replicas[at].url())
        .join(",");
    for copies in ["all", "asked"] {
        let flags = ["--parent", &parents, "--copies", copies];
        let child = cluster.add_replica("EEUR", 0, &flags).await;
        writes_and_copies(&cluster.replicas[child], "shop", 0).await;
    }
    let parent = cluster.replicas[first]
        .api()
        .status()
        .await
        .expect("a status")
        .node;
    wait::soon(
        "the map shows both children under the first parent",
        async || {
            let map: ClusterMap =
                serde_json::from_value(api.get(CLUSTER_PATH).await.ok()?.json["result"].take())
                    .expect("a map");
            let parents = map.nodes.iter().filter_map(|node| Some(node.parent?.0));
            parents.eq([parent; 2]).then_some(())
        },
    )
    .await;

    let counter = Counter {
        children: [2, 3].map(|at| cluster.replicas[at].api()),
        written: RefCell::default(),
        proved: Default::default(),
    };
    let faults = async {
        counter.progresses().await;
        cluster.replicas[first].kill();
        feeds(&cluster.replicas[second], 2).await;
        counter.progresses().await;
        cluster.replicas[second].kill();
        counter.progresses().await;
        // The parent restarts with an older state than its children have.
        cluster.replicas[first].start();
        feeds(&cluster.replicas[first], 2).await;
        let leader = cluster.leader(0).await;
        feeds(&cluster.voters[0][leader], 1).await;
        counter.progresses().await;
        // The children learn the next leader from their parent.
        cluster.voters[0][leader].stop().await;
        counter.progresses().await;
    };
    tokio::select! {
        never = counter.write() => match never {},
        never = counter.read() => match never {},
        () = faults => {}
    }
    for child in &counter.children {
        assert!(child.verify("shop").await.intact);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn parent_fetches_from_any_cell_what_its_child_reads_also_after_a_move() {
    let cluster =
        Cells::with_flags(node_program(), &[("ENAM", 1), ("WEUR", 1)], &REPLICA_SECRET).await;
    cluster.create("shop", 1).await;
    cluster.api(1).await.query("shop", TABLE).ok().await;
    let flags = [REPLICA_SECRET, ["--copies", "asked"]].concat();
    let parent = replica(&cluster, "parent", "OC", &flags).await;
    let url = parent.url();
    let child = replica(
        &cluster,
        "child",
        "OC",
        &[&flags[..], &["--parent", &url]].concat(),
    )
    .await;

    writes_and_copies(&child, "shop", 1).await;
    feeds(&cluster.voters[1][0], 1).await;
    cluster.move_to("shop", 0).await;
    writes_and_copies(&child, "shop", 2).await;
    feeds(&cluster.voters[0][0], 1).await;
    feeds(&parent, 1).await;

    // Neither a child nor a parent without the catalogue can feed this one.
    let unfit = format!("{url},{}", child.url());
    let other = replica(
        &cluster,
        "other",
        "OC",
        &[REPLICA_SECRET, ["--parent", &unfit]].concat(),
    )
    .await;
    feeds(&cluster.voters[0][0], 2).await;
    for reason in ["set copies to 'asked' here", "has parents itself"] {
        wait::soon(reason, async || other.log().contains(reason).then_some(())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn child_forwards_reads_of_a_database_that_may_not_lie_at_its_parent() {
    let mut cluster = Cells::start(node_program(), &[("WEUR", 1)]).await;
    let api = cluster.api(0).await;
    let body = json!({ "name": "shop", "jurisdiction": "eu" }).to_string();
    let (path, headers) = (Api::path(""), [("content-type", "application/json")]);
    let created = api
        .send(Method::POST, &path, &headers, body)
        .await
        .expect("an answer");
    let uuid = created.json["result"]["uuid"].as_str().expect("a UUID");
    api.query("shop", TABLE).ok().await;
    cluster.add_replica("ENAM", 0, &[]).await;
    cluster.add_replica("EEUR", 0, &[]).await;
    let [parent, child] = &mut cluster.replicas[..] else {
        unreachable!("two replicas")
    };
    writes_and_copies(child, "shop", 1).await;

    child.add_arguments([format!("--parent={}", parent.url())]);
    child.kill_and_restart().await;
    feeds(parent, 1).await;
    api.query("shop", "UPDATE t SET v = 2").ok().await;
    wait::soon("the old copy is no longer read", async || {
        let read = child
            .api()
            .query("shop", VALUE)
            .bookmark("first-unconstrained")
            .ok()
            .await;
        (value(&read) == 2 && !is_local(&read)).then_some(())
    })
    .await;
    assert!(!parent.data().join("databases").join(uuid).exists());
    let urls = format!("--url={},{}", parent.url(), child.url());
    let verified = std::process::Command::new(node_program())
        .args(["verify", &urls])
        .output();
    let verified = verified.expect("run the program");
    assert!(verified.status.success(), "{verified:?}");
    let report = String::from_utf8_lossy(&verified.stdout);
    assert_eq!(report.matches("not replicated").count(), 2, "{report}");
    parent.kill();
    writes_and_copies(child, "shop", 3).await;
    assert_eq!(child.log().matches("the parent does not send").count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn parent_that_has_missed_a_move_feeds_the_new_copy_and_lists_only_one() {
    let mut cluster = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    cluster.create("shop", 1).await;
    cluster.api(1).await.query("shop", TABLE).ok().await;
    cluster.add_replica("OC", 1, &[]).await;
    writes_and_copies(&cluster.replicas[0], "shop", 1).await;
    cluster.replicas[0].stop().await;
    cluster.move_to("shop", 0).await;
    cluster.kill_cell(1);
    cluster.replicas[0].start();
    cluster.replicas[0].ready().await;

    let url = cluster.replicas[0].url();
    cluster
        .add_replica("OC", 0, &["--copies=asked", "--parent", &url])
        .await;
    let parent = &cluster.replicas[0];
    feeds(parent, 1).await;
    writes_and_copies(&cluster.replicas[1], "shop", 2).await;
    let held = parent.api().status().await.expect("a status").databases;
    let listed = held.iter().filter(|it| it.name == "shop");
    assert_eq!(
        listed.map(|it| it.position).collect::<Vec<_>>(),
        [parent.api().verify("shop").await.position]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_refuses_replicas_of_another_cell_and_too_many_children() {
    let mut cluster = Cells::start(node_program(), &[("ENAM", 1)]).await;
    let address = cluster.voters[0][0].address();
    let connect = async |words: &str, cell: &str| {
        let mut request = format!("ws://{address}/tidemark/v1/stream")
            .into_client_request()
            .expect("a URL");
        let bearer = format!("Bearer {}", Cells::SECRET);
        let words = format!("restrictions, {words}");
        for (name, value) in [("authorization", &*bearer), (STREAM, &*words), (CELL, cell)] {
            request
                .headers_mut()
                .insert(name, value.parse().expect("ASCII"));
        }
        let socket = TcpStream::connect(address).await.expect("it listens");
        match tokio_tungstenite::client_async(request, socket).await {
            Err(Error::Http(refusal)) => Err(refusal.status().as_u16()),
            shaken => Ok(shaken.expect("a handshake")),
        }
    };
    assert_eq!(connect("cells", "0").await.err(), None);
    cluster.add_cell("WEUR", 1, &[]).await;
    assert_eq!(connect("cells", "1").await.err(), Some(409));

    let mut children = Vec::new();
    for _ in 0..32 {
        children.push(connect("cells, child", "0").await.expect("room for it"));
    }
    assert_eq!(connect("cells, child", "0").await.err(), Some(429));
    assert_eq!(connect("cells", "0").await.err(), None, "a parent");
    children.pop();
    wait::soon("there is room again", async || {
        connect("cells, child", "0").await.ok()
    })
    .await;
}

/// Collects the node-to-node URL paths that the source files under `from` declare.
fn declared_paths(from: &Path, paths: &mut BTreeSet<String>) {
    if let Ok(entries) = from.read_dir() {
        return entries.for_each(|entry| declared_paths(&entry.expect("a file").path(), paths));
    }
    let text = std::fs::read_to_string(from).expect("a source file");
    for rest in text.split("&str = \"/tidemark/v1/").skip(1) {
        paths.extend(rest.split('"').next().map(str::to_owned));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_secret_opens_the_stream_settings_and_names_and_no_other_route() {
    let cluster =
        Cells::with_flags(node_program(), &[("ENAM", 1), ("WEUR", 1)], &REPLICA_SECRET).await;
    let uuid = cluster.create("shop", 0).await;
    tidemark_net::install_crypto_provider();
    let client = reqwest::Client::builder()
        .no_proxy()
        .build()
        .expect("a client");
    let status = async |node: &Node, method, path: &str, secret: &str| {
        let url = format!(
            "{}/tidemark/v1/{}",
            node.url(),
            path.replace("{uuid}", &uuid)
        );
        let sent = client.request(method, url).bearer_auth(secret).send().await;
        sent.expect("the node answers").status().as_u16()
    };
    let (voter, secret) = (&cluster.voters[0][0], REPLICA_SECRET[1]);
    let parent = replica(&cluster, "parent", "OC", &REPLICA_SECRET).await;
    // An authorized stream request without a WebSocket upgrade returns 400.
    for (node, path, expected) in [
        (&parent, "stream", 400),
        (voter, "stream", 400),
        (voter, "stream/descent", 400),
        (voter, "settings", 200),
        (voter, "names/shop", 200),
        (voter, "names?prefix=s", 200),
    ] {
        assert_eq!(
            status(node, Method::GET, path, secret).await,
            expected,
            "{path}"
        );
        assert_eq!(
            status(node, Method::GET, path, "another").await,
            401,
            "{path}"
        );
    }

    let below = ["cell/history/{uuid}", "cell/history/{uuid}/file/0"];
    let mut paths = BTreeSet::from(below.map(str::to_owned));
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for sources in [
        "protocol/src/cell.rs",
        "primary/src",
        "crates/cells/src",
        "crates/consensus/src",
        "crates/history/src",
        "crates/moves/src",
    ] {
        declared_paths(&root.join(sources), &mut paths);
    }
    assert!(paths.len() >= 16, "{paths:?}");
    for path in &paths {
        let mut statuses = BTreeSet::new();
        for method in [Method::GET, Method::POST, Method::PUT, Method::DELETE] {
            statuses.insert(status(voter, method, path, secret).await);
        }
        statuses.remove(&405);
        assert_eq!(statuses, BTreeSet::from([401]), "{path}");
    }

    // Without any secret, a replica that asks for tokens must not offer its data by the stream.
    let url = voter.url();
    let words = [
        "replica",
        "--upstream",
        &url,
        "--token",
        "token-of-the-test",
    ];
    let mut guarded = cluster.node("guarded", &[]);
    guarded.set_arguments(words.map(str::to_owned).into());
    guarded.start();
    wait::soon("it listens", async || {
        guarded.api().get("/health").await.ok()
    })
    .await;
    assert_eq!(
        status(&guarded, Method::GET, "stream", "token-of-the-test").await,
        401
    );
}
