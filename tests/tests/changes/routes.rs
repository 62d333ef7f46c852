//! Open streams and sockets enforce permissions, and survive the loss of their upstream nodes.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use futures_util::{SinkExt, StreamExt};
use reqwest::Method;
use serde_json::{Value, json};
use tidemark_protocol::Right;
use tidemark_tests::{
    Api, Authority, Cell, Cells, Claims, Cluster, Layout, Node, Place, QueryClaim, QueryTokens,
    wait,
};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, connect_async};

use crate::node_program;

const WAIT_MAX: Duration = Duration::from_secs(40);
const TABLE: &str = "CREATE TABLE t (n INTEGER PRIMARY KEY)";

/// A connection that never reconnects.
enum Connection {
    Lines(Box<reqwest::Response>, Vec<u8>),
    Socket(Box<WebSocketStream<MaybeTlsStream<TcpStream>>>),
}

impl Connection {
    async fn get(node: &Node, path: &str, token: &str) -> Self {
        let client = reqwest::Client::builder()
            .no_proxy()
            .build()
            .expect("a client");
        let request = client.get(format!("{}/tidemark/v1/databases/{path}", node.url()));
        let request = request
            .bearer_auth(token)
            .header("accept", "application/x-ndjson");
        let response = request.send().await.expect("an answer");
        assert_eq!(response.status(), 200, "{:?}", response.text().await);
        Self::Lines(Box::new(response), Vec::new())
    }

    async fn socket(node: &Node, database: &str, token: Option<&str>) -> Self {
        let url = format!(
            "ws://{}/tidemark/v1/databases/{database}/live",
            node.address()
        );
        let mut this = Self::Socket(Box::new(connect_async(url).await.expect("a socket").0));
        this.send(json!({ "type": "hello", "token": token })).await;
        this
    }

    async fn send(&mut self, message: Value) {
        let Self::Socket(socket) = self else {
            panic!("only a socket takes messages")
        };
        socket
            .send(message.to_string().into())
            .await
            .expect("send a message");
    }

    async fn next(&mut self) -> Value {
        let json: Vec<u8> = match self {
            Self::Socket(socket) => socket
                .next()
                .await
                .expect("it is open")
                .expect("a frame")
                .into_data()
                .into(),
            Self::Lines(response, bytes) => loop {
                if let Some(end) = bytes.iter().position(|byte| *byte == b'\n') {
                    break bytes.drain(..=end).collect();
                }
                bytes.extend(
                    response
                        .chunk()
                        .await
                        .expect("a chunk")
                        .expect("it is open"),
                );
            },
        };
        serde_json::from_slice(&json).expect("a message")
    }

    /// Returns the next message that has something at `pointer`. None before it may have an error, a change or an answer.
    async fn next_with(&mut self, pointer: &str) -> Value {
        let found = timeout(WAIT_MAX, async {
            loop {
                let message = self.next().await;
                if message.pointer(pointer).is_some() {
                    return message;
                }
                for other in ["/status", "/changes/0", "/answers/0"] {
                    assert!(
                        message.pointer(other).is_none(),
                        "expected {pointer}: {message}"
                    );
                }
            }
        });
        found.await.expect(pointer)
    }

    async fn expect(&mut self, pointer: &str, value: Value) -> Value {
        let message = self.next_with(pointer).await;
        assert_eq!(message.pointer(pointer), Some(&value), "{message}");
        message
    }
}

/// A stream of changes and a live query of table `t`, each over HTTP and over a socket.
struct Subscribers {
    streams: [Connection; 2],
    queries: [Connection; 2],
}

impl Subscribers {
    /// The table must be empty at the bookmark `since`.
    async fn open(node: &Node, database: &str, since: &str, token: &str) -> Self {
        let socket = || Connection::socket(node, database, Some(token));
        let changes = format!("{database}/changes?since={since}");
        let live = format!("{database}/live?after={since}&sql=SELECT+count(*)+FROM+t");
        let mut streams = [Connection::get(node, &changes, token).await, socket().await];
        let mut queries = [Connection::get(node, &live, token).await, socket().await];
        streams[1]
            .send(json!({ "type": "changes", "id": 7, "since": since }))
            .await;
        assert_eq!(streams[1].next_with("/changes").await["id"], 7);
        let watch =
            json!({ "type": "watch", "id": 1, "sql": "SELECT count(*) FROM t", "after": since });
        queries[1].send(watch).await;
        for query in &mut queries {
            query.expect("/answers/0/rows", json!([[0]])).await;
        }
        Self { streams, queries }
    }

    /// Asserts that each subscriber's next update is row `n`.
    async fn get_row(&mut self, n: u64) {
        for stream in &mut self.streams {
            stream.expect("/changes/0/after/n", json!(n)).await;
        }
        for query in &mut self.queries {
            query.expect("/answers/0/rows", json!([[n]])).await;
        }
    }

    fn all(&mut self) -> impl Iterator<Item = &mut Connection> {
        self.streams.iter_mut().chain(&mut self.queries)
    }

    async fn end_with(&mut self, status: u16) {
        for connection in self.all() {
            connection.expect("/status", json!(status)).await;
        }
    }
}

async fn call(node: &Node, method: Method, path: &str, body: Value) {
    let reply = node
        .api()
        .send(method, path, &[QueryTokens::OWNER], body.to_string())
        .await;
    let reply = reply.expect("the node answers");
    assert_eq!(reply.status, 200, "{}", reply.text);
}

async fn write(node: &Node, database: &str, sql: &str) -> String {
    let (name, value) = QueryTokens::OWNER;
    node.api()
        .query(database, sql)
        .header(name, value)
        .ok()
        .await
        .bookmark()
}

/// Creates a database with the table, and returns its bookmark. The one named `bound` has a jurisdiction, so that a replica in
/// APAC never has a copy.
async fn create(node: &Node, name: &str) -> String {
    let body = json!({ "name": name, "jurisdiction": (name == "bound").then_some("us") });
    call(node, Method::POST, &Api::path(""), body).await;
    write(node, name, TABLE).await
}

async fn insert(node: &Node, database: &str) -> String {
    write(node, database, "INSERT INTO t VALUES (NULL)").await
}

async fn revoke(node: &Node, id: &str) {
    call(
        node,
        Method::POST,
        "/tidemark/v1/tokens/revoked",
        json!({ "id": id }),
    )
    .await;
}

async fn relays(node: &Node, count: f64) {
    let is_so = async || {
        node.api()
            .metric("tidemark_http_relays")
            .await
            .ok()?
            .filter(|it| *it == count)
    };
    wait::until("the number of relays is as expected", WAIT_MAX, is_so).await;
}

fn claims(id: &str, database: Option<&str>) -> Claims {
    let tidemark = database.map(|name| BTreeMap::from([(Right::Read, vec![name.to_owned()])]));
    Claims {
        jti: Some(id.to_owned()),
        tidemark,
        ..Claims::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_expiry_and_deletion_end_what_is_open() {
    let locked = QueryTokens::start(node_program(), &[]).await;
    let (primary, replica) = (&locked.cluster.primary, &locked.cluster.replicas[0]);
    let check = async |node, name| {
        let since = create(primary, name).await;
        let token = |id| locked.key.sign(&claims(id, Some(name)));
        let mut revoked = Subscribers::open(node, name, &since, &token(name)).await;
        let mut kept = Subscribers::open(node, name, &since, &token("kept")).await;
        revoke(primary, name).await;
        revoked.end_with(401).await;
        insert(primary, name).await;
        kept.get_row(1).await;
        // Another database takes the name at once.
        call(primary, Method::DELETE, &Api::path(name), json!({})).await;
        create(primary, name).await;
        kept.end_with(404).await;
    };
    let expiry = async {
        let exp = SystemTime::UNIX_EPOCH
            .elapsed()
            .ok()
            .map(|now| now.as_secs() + 2);
        let token = locked.key.sign(&Claims {
            exp,
            ..claims("brief", Some("chat"))
        });
        let mut socket = Connection::socket(replica, "chat", Some(&token)).await;
        let error = socket.expect("/status", json!(401)).await;
        assert!(error.to_string().contains("expired"), "{error}");
    };
    tokio::join!(
        check(primary, "led"),
        check(replica, "copied"),
        check(replica, "bound"),
        expiry
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn each_watch_of_a_socket_has_only_what_its_own_token_allows() {
    let locked = QueryTokens::start(node_program(), &[]).await;
    let (primary, replica) = (&locked.cluster.primary, &locked.cluster.replicas[0]);
    let check = async |name: &str, jurisdiction: Option<&str>| {
        let uuid = locked
            .create(json!({ "name": name, "jurisdiction": jurisdiction }))
            .await;
        let (after, sql) = (write(primary, name, TABLE).await, "SELECT count(*) FROM t");
        let claim = QueryClaim::new(uuid.parse().expect("a UUID"), sql);
        let [first, second] =
            [name, "kept"].map(|id| locked.key.sign_query(&claims(id, None), &claim));
        let watch = |id: u64, sql, token: Option<&str>| json!({ "type": "watch", "id": id, "sql": sql, "token": token, "after": after });
        let mut socket = Connection::socket(replica, name, None).await;
        let foreign = locked.token(sql, 0, 0);
        socket.send(watch(9, sql, Some(&foreign))).await;
        assert_eq!(socket.expect("/status", json!(403)).await["id"], 9);
        for (id, token) in [(1, &first), (2, &second)] {
            socket.send(watch(id, sql, Some(token))).await;
            socket.expect("/answers/0/rows", json!([[0]])).await;
        }
        for (message, status) in [
            (watch(3, "SELECT * FROM t", Some(&first)), 403),
            (watch(3, sql, Some(&foreign)), 403),
            (watch(3, sql, None), 401),
            (json!({ "type": "changes", "id": 3 }), 401),
        ] {
            socket.send(message).await;
            assert_eq!(socket.expect("/status", json!(status)).await["id"], 3);
        }
        let mut greeted = Connection::socket(replica, name, Some(&second)).await;
        greeted.send(json!({ "type": "changes", "id": 1 })).await;
        greeted.expect("/status", json!(403)).await;

        // Revoke the token with which the upstream relay connection was opened.
        revoke(primary, name).await;
        assert_eq!(socket.expect("/status", json!(401)).await["id"], 1);
        insert(primary, name).await;
        let state = socket.expect("/answers/0/rows", json!([[1]])).await;
        assert_eq!(
            (&state["answers"][0]["id"], &state["answers"][1]),
            (&json!(2), &Value::Null)
        );
    };
    tokio::join!(check("copied", None), check("bound", Some("us")));
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_has_lost_its_source_says_so_and_continues() {
    let mut cluster = Cluster::start(node_program(), &[Place::near("APAC")]).await;
    let mut all = Vec::new();
    for name in ["copied", "bound"] {
        let since = create(&cluster.primary, name).await;
        all.push((
            name,
            Subscribers::open(&cluster.replicas[0], name, &since, "any").await,
        ));
    }
    cluster.primary.kill();
    for connection in all.iter_mut().flat_map(|(_, it)| it.all()) {
        assert_eq!(connection.next_with("/message").await["type"], "stale");
    }
    cluster.primary.start();
    cluster.primary.ready().await;
    for (name, subscribers) in &mut all {
        insert(&cluster.primary, name).await;
        subscribers.get_row(1).await;
    }
    // Outside the jurisdiction everything is relayed. A socket with a stream has two relays.
    relays(&cluster.replicas[0], 5.0).await;
    drop(all);
    relays(&cluster.replicas[0], 0.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_a_live_query_reads_count_for_its_token() {
    let locked = QueryTokens::start(node_program(), &["--token-rows", "100"]).await;
    let node = &locked.cluster.primary;
    let token = locked.key.sign(&claims("greedy", Some("chat")));
    let rows = json!(vec![0; 100]);
    write(
        node,
        "chat",
        &format!("CREATE TABLE s AS SELECT value FROM json_each('{rows}')"),
    )
    .await;
    let mut socket = Connection::socket(node, "chat", Some(&token)).await;
    socket
        .send(json!({ "type": "watch", "id": 1, "sql": "SELECT count(*) FROM s a, s b" }))
        .await;
    let mut message = socket.next().await;
    if message["type"] == "state" {
        message = socket.next().await;
    }
    assert_eq!(message["status"], 429, "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn relays_work_over_tls() {
    let folder = tempfile::tempdir().expect("a directory");
    let layout = Layout {
        voters: 1,
        ..Layout::default()
    };
    let cell = Cell::encrypted(node_program(), layout, &Authority::found(folder.path())).await;
    create(&cell.voters[0], "bound").await;
    let at = insert(&cell.voters[0], "bound").await;
    for (route, row) in [
        (
            format!("changes?since=snapshot&until={at}"),
            r#""after":{"n":1}"#,
        ),
        ("live?sql=SELECT+n+FROM+t".to_owned(), r#""rows":[[1]]"#),
    ] {
        let path = format!("/tidemark/v1/databases/bound/{route}");
        let reply = cell.replicas[0]
            .api()
            .send(Method::GET, &path, &[], "")
            .await;
        let text = reply.expect("the node answers").text;
        assert!(text.contains(row), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relays_follow_an_election() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 3)]).await;
    cells.add_replica("APAC", 0, &[]).await;
    let leader = cells.leader(0).await;
    let since = create(&cells.voters[0][leader], "bound").await;
    let mut subscribers = Subscribers::open(&cells.replicas[0], "bound", &since, "any").await;
    cells.voters[0][leader].kill();
    insert(&cells.voters[0][cells.leader(0).await], "bound").await;
    subscribers.get_row(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_outlast_moves_and_pass_to_a_copy_that_arrives() {
    let mut cells = Cells::start(node_program(), &[("WEUR", 1), ("ENAM", 1)]).await;
    cells.add_replica("APAC", 0, &["--copies=asked"]).await;
    cells.create("shop", 0).await;
    let home = &cells.voters[0][0];
    let since = write(home, "shop", TABLE).await;
    let mut all = Vec::new();
    for node in cells.nodes() {
        all.push(Subscribers::open(node, "shop", &since, "any").await);
    }
    for (n, cell) in (1..).zip([None, Some(1), Some(0), None]) {
        match cell {
            Some(cell) => cells.move_to("shop", cell).await,
            None if n > 1 => {
                relays(home, 0.0).await;
                relays(&cells.replicas[0], 0.0).await;
            }
            None => {}
        }
        insert(home, "shop").await;
        for subscribers in &mut all {
            subscribers.get_row(n).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_outlast_a_lost_cell_unless_they_saw_a_lost_write() {
    let mut cells = Cells::start(node_program(), &[("WEUR", 1), ("ENAM", 1)]).await;
    let mut bookmarks = Vec::new();
    for name in ["whole", "cut"] {
        cells.create(name, 1).await;
        bookmarks.push(write(&cells.voters[1][0], name, TABLE).await);
    }
    cells.voters[1][0].stop().await;
    cells.voters[1][0].save_disk();
    cells.start_cell(1).await;
    cells
        .add_replica("APAC", 0, &["--pin=whole", "--pin=cut"])
        .await;
    let (mut whole, mut cut) = (Vec::new(), Vec::new());
    for node in [&cells.voters[0][0], &cells.replicas[0]] {
        whole.push(Subscribers::open(node, "whole", &bookmarks[0], "any").await);
        cut.push(Subscribers::open(node, "cut", &bookmarks[1], "any").await);
    }
    insert(&cells.voters[1][0], "cut").await;
    for subscribers in &mut cut {
        subscribers.get_row(1).await;
    }
    // The voter of the other cell relays, and the replica reads its own copies.
    relays(&cells.replicas[0], 0.0).await;

    cells.kill_cell(1);
    for connection in whole.iter_mut().flat_map(Subscribers::all) {
        assert_eq!(connection.next_with("/message").await["type"], "stale");
    }
    cells.voters[1][0].roll_back_disk();
    cells.recover(1, "ENAM").await;
    insert(&cells.voters[1][0], "whole").await;
    for subscribers in &mut whole {
        subscribers.get_row(1).await;
    }
    for subscribers in &mut cut {
        for stream in &mut subscribers.streams {
            stream.expect("/status", json!(409)).await;
        }
        for query in &mut subscribers.queries {
            query.expect("/kind", json!("lost_bookmark")).await;
        }
    }
}
