//! A node with 512 MiB, the documented minimum, survives the largest requests that its limits allow. Each succeeds or gets an error
//! that names the limit, and the next one is served.

use futures_util::future::join_all;
use futures_util::{SinkExt, StreamExt, stream};
use serde_json::{Value, json};
use tidemark_tests::{Api, Bound, Cell, Confined, Layout, LongTimeouts, Reply, TransferTool, wait};
use tokio::task::JoinSet;
use tokio_tungstenite::connect_async;
use tokio_tungstenite::tungstenite::Message;

use crate::node_program;

/// The node's memory limit, including file pages that the kernel cannot evict.
const MEMORY: u64 = 512 << 20;
/// The default body limit of 32 MiB, less some room for the JSON around the SQL.
const BODY_BYTES: usize = (32 << 20) - 1000;
/// Bytes of a file of SQL: more than the 256 MiB that a request may change.
const FILE_BYTES: usize = 290_000_000;
/// The number of concurrent requests: more than fit in memory.
const AT_ONCE: usize = 12;
/// The deadline of large writes, which allows for a slow disk.
const DEADLINE: &str = "120s";

/// A node that has a database `app` with a table `t`.
struct SmallNode {
    cell: Cell,
    // Dropped after the cell, whose processes run in this cgroup.
    _confined: Confined,
    _long: LongTimeouts,
}

impl SmallNode {
    /// Starts the node. Reports a skip and returns `None` if the kernel cannot limit its memory.
    async fn start() -> Option<Self> {
        Self::within(MEMORY).await
    }

    async fn within(memory: u64) -> Option<Self> {
        let long = LongTimeouts::of_live_queries(node_program(), 30);
        let confined = match Confined::new(&long.program(), Bound::Memory(memory)) {
            Ok(confined) => confined,
            Err(error) => {
                tidemark_skip::skipped(&format!(
                    "the memory of a process cannot be bounded here: {error}"
                ));
                return None;
            }
        };
        let alone = Layout {
            voters: 1,
            replicas: 0,
            relays: false,
        };
        let cell = Cell::of(&confined.program(), alone).await;
        let small = Self {
            cell,
            _confined: confined,
            _long: long,
        };
        small.api().create("app").await;
        small.query("CREATE TABLE t (a)").await;
        Some(small)
    }

    fn api(&self) -> Api {
        self.cell.voters[0].api()
    }

    async fn query(&self, sql: &str) -> Reply {
        let query = self.api().query("app", sql);
        query.header("tidemark-deadline", DEADLINE).ok().await
    }

    async fn count(&self) -> Value {
        self.query("SELECT count(*) AS n FROM t").await.rows()[0]["n"].clone()
    }

    /// Sends `body` many times concurrently. Each request must succeed or get one of `refusals`. Returns the number of successes.
    async fn burst(&self, body: Value, refusals: &[u16]) -> usize {
        let mut asked = JoinSet::new();
        for _ in 0..AT_ONCE {
            let query = self.api().query_body("app", body.clone());
            asked.spawn(query.header("tidemark-deadline", DEADLINE).send());
        }
        let mut served = 0;
        while let Some(reply) = asked.join_next().await {
            let reply = reply.expect("no panic").expect("the node lives");
            let text: String = reply.text.chars().take(300).collect();
            assert!(
                reply.status == 200 || refusals.contains(&reply.status),
                "{text}"
            );
            served += usize::from(reply.status == 200);
        }
        served
    }

    /// Checks that the node has not exited and still serves, then stops it.
    async fn lives(mut self) {
        assert_eq!(self.cell.voters[0].ended(), None);
        self.query("INSERT INTO t VALUES ('next')").await;
        self.cell.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_of_the_greatest_length_at_once() {
    let Some(small) = SmallNode::start().await else {
        return;
    };
    let text = "x".repeat(BODY_BYTES);
    let body = json!({ "sql": "INSERT INTO t VALUES (?)", "params": [text] });
    let served = small.burst(body, &[429]).await;
    assert!(served > 0, "nobody was served");
    assert_eq!(small.count().await, served);
    small.lives().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_changes_as_much_as_one_may() {
    let Some(small) = SmallNode::start().await else {
        return;
    };
    let rows = |count: u32| {
        format!(
            "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < {count})
             INSERT INTO t SELECT randomblob(1048576) FROM n"
        )
    };
    small.query(&rows(250)).await;
    assert_eq!(small.count().await, 250);
    let over = small.api().query("app", &rows(1000));
    let over = over.header("tidemark-deadline", DEADLINE).send().await;
    assert_eq!(over.expect("the node lives").status, 413);
    small.lives().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_of_sql_that_changes_more_than_a_request_may() {
    let Some(small) = SmallNode::start().await else {
        return;
    };
    let row = format!("INSERT INTO t VALUES('{}');\n", "x; y''--z ".repeat(2000));
    let rows = FILE_BYTES / row.len();
    let tool = TransferTool::at(&small.cell.voters[0]);
    tool.import("app", &row.repeat(rows)).await;
    assert_eq!(small.count().await, rows);
    small.lives().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_of_the_greatest_length() {
    let Some(small) = SmallNode::start().await else {
        return;
    };
    let sql = "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 60)
               SELECT hex(zeroblob(500000)) AS a FROM n";
    assert_eq!(small.query(sql).await.rows().len(), 60);
    let served = small.burst(json!({ "sql": sql }), &[429]).await;
    assert!(served > 0, "nobody was served");
    small.lives().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn values_of_the_greatest_length_as_many_as_a_statement_can_name() {
    let Some(small) = SmallNode::start().await else {
        return;
    };
    small
        .query("INSERT INTO t VALUES (zeroblob(67000000))")
        .await;
    let all = vec!["randomblob(60000000)"; 100].join(", ");
    for sql in [
        format!("SELECT length(max({all})) AS n"),
        format!("INSERT INTO t SELECT length(max({all}))"),
    ] {
        let query = small.api().query("app", &sql);
        let reply = query.header("tidemark-deadline", DEADLINE).send().await;
        let reply = reply.expect("the node lives");
        assert_eq!(reply.status, 400, "{}", reply.text);
        let (_, message) = reply.error();
        assert!(
            message.contains("256 MiB of this node's memory"),
            "{message}"
        );
    }
    let body =
        json!({ "sql": "SELECT length(max(randomblob(60000000), randomblob(60000000))) AS n" });
    assert!(small.burst(body, &[429]).await > 0, "nobody was served");
    assert_eq!(small.count().await, 1);
    small.lives().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sort_of_more_than_statements_may_have() {
    let Some(small) = SmallNode::start().await else {
        return;
    };
    let sql = "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 28000)
               SELECT count(*) AS n FROM (SELECT randomblob(10000) AS b FROM n ORDER BY b LIMIT -1 OFFSET 1)";
    assert_eq!(small.query(sql).await.rows()[0]["n"], 27_999);
    small.lives().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_of_small_parameters_at_once() {
    let Some(small) = SmallNode::start().await else {
        return;
    };
    let marks = vec!["?"; 20_000].join(",");
    let statement = json!({ "sql": format!("SELECT 0 IN ({marks})"), "params": vec![1; 20_000] });
    let served = small
        .burst(json!({ "batch": vec![statement; 100] }), &[429])
        .await;
    assert!(served > 0, "nobody was served");
    small.lives().await;
}

/// The sockets stay open, so that the buffers that they retain also add up.
#[tokio::test(flavor = "multi_thread")]
async fn large_messages_of_many_web_sockets() {
    let Some(small) = SmallNode::start().await else {
        return;
    };
    let request = |id: u32, request: Value| {
        Message::text(
            json!({ "type": "request", "request_id": id, "request": request }).to_string(),
        )
    };
    let args = json!([{ "type": "text", "value": "x".repeat(20 << 20) }]);
    let stmt = json!({ "sql": "SELECT length(?)", "args": args });
    let messages = [
        Message::text(r#"{"type":"hello"}"#),
        request(1, json!({ "type": "open_stream", "stream_id": 1 })),
        request(
            2,
            json!({ "type": "execute", "stream_id": 1, "stmt": stmt }),
        ),
    ];
    let url = format!("ws://{}/db/app/", small.cell.voters[0].address());
    let ask = async |_| {
        let (mut socket, _) = connect_async(&url).await.expect("the node lives");
        for message in &messages {
            socket.send(message.clone()).await.expect("the node lives");
        }
        loop {
            let answer = socket.next().await.expect("an answer").expect("a frame");
            let answer = answer.to_text().expect("text").to_owned();
            if answer.contains(r#""request_id":2"#) {
                return (answer, socket);
            }
        }
    };
    let answers = join_all((0..26).map(ask)).await;
    let is_served = |answer: &str| answer.contains(&(20 << 20).to_string());
    assert!(answers.iter().any(|(answer, _)| is_served(answer)));
    for (answer, _) in &answers {
        assert!(
            is_served(answer) || answer.contains("response_error"),
            "{answer}"
        );
    }
    small.lives().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_texts_of_one_database_leave_room_for_those_of_another() {
    let Some(small) = SmallNode::start().await else {
        return;
    };
    small.api().create("quiet").await;
    let address = small.cell.voters[0].address();
    let store = async |database: &str, bytes: usize| {
        let connected = connect_async(format!("ws://{address}/db/{database}/")).await;
        let (mut socket, _) = connected.expect("the node lives");
        let request = json!({ "type": "store_sql", "sql_id": 1, "sql": "x".repeat(bytes) });
        let request = json!({ "type": "request", "request_id": 1, "request": request });
        for message in [json!({ "type": "hello" }), request] {
            let sent = socket.send(Message::text(message.to_string())).await;
            sent.expect("the node lives");
        }
        loop {
            let answer = socket.next().await.expect("an answer").expect("a frame");
            let answer = answer.to_text().expect("text").to_owned();
            if answer.contains("request_id") {
                return (answer, socket);
            }
        }
    };
    let mut sockets = Vec::new();
    let refusal = loop {
        match store("app", 3 << 20).await {
            (answer, socket) if answer.contains("response_ok") => sockets.push(socket),
            (refusal, _) => break refusal,
        }
    };
    assert!(refusal.contains("socket_bytes"), "{refusal}");
    assert_eq!(sockets.len(), 42, "a quarter of the memory");
    let (answer, _) = store("quiet", 3 << 20).await;
    assert!(answer.contains("response_ok"), "{answer}");
    small.lives().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn live_queries_of_one_database_leave_room_for_those_of_another() {
    let Some(small) = SmallNode::start().await else {
        return;
    };
    small.api().create("quiet").await;
    let watch = async |database: &str, number: u32| {
        let url = small.cell.voters[0].url();
        let sql = format!("SELECT+{number},hex(zeroblob(450000))");
        let mut stream = reqwest::get(format!(
            "{url}/tidemark/v1/databases/{database}/live?sql={sql}"
        ))
        .await
        .expect("the node lives");
        let mut text = Vec::new();
        while text.len() < 900_000 {
            text.extend(
                stream
                    .chunk()
                    .await
                    .expect("the node lives")
                    .ok_or_else(|| String::from_utf8_lossy(&text).into_owned())?,
            );
        }
        Ok::<_, String>(stream)
    };
    let mut streams = Vec::new();
    let refusal = loop {
        match watch("app", streams.len().try_into().expect("few")).await {
            Ok(stream) => streams.push(stream),
            Err(refusal) => break refusal,
        }
    };
    assert!(
        refusal.contains("bytes for live queries") && streams.len() > 60,
        "{} {refusal}",
        streams.len()
    );
    watch("quiet", 0).await.expect("it holds nothing");
    drop(streams);
    small.lives().await;
}

/// The databases all fit within the file handle limit, and are opened faster than they become idle.
#[tokio::test(flavor = "multi_thread")]
async fn more_databases_than_the_memory_has_connections_for() {
    let Some(small) = SmallNode::start().await else {
        return;
    };
    let api = small.api();
    let tenant = async |number: u32| {
        let name = format!("tenant-{number}");
        api.create(&name).await;
        let table = "CREATE TABLE t AS SELECT randomblob(20000) AS a";
        api.query(&name, table).ok().await;
        api.query(&name, "SELECT count(*) FROM t").ok().await;
    };
    stream::iter(0..1000).for_each_concurrent(8, tenant).await;
    wait::soon("the least recently used ones are closed", async || {
        let of_pool = async |name| {
            let metric = format!(r#"tidemark_budget_{name}{{pool="sql_connection_bytes"}}"#);
            api.metric(&metric).await.ok()?
        };
        let (used, size) = (of_pool("used").await?, of_pool("size").await?);
        (used > 0.0 && used < 0.95 * size).then_some(())
    })
    .await;
    small.lives().await;
}

/// A node that a replay took beyond its memory would never start again.
#[tokio::test(flavor = "multi_thread")]
async fn a_replay_of_large_transactions_after_a_crash() {
    let Some(mut node) = SmallNode::within(160 << 20).await else {
        return;
    };
    let fill = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000) INSERT INTO t SELECT randomblob(950) FROM n";
    for _ in 0..24 {
        node.query(fill).await;
    }
    node.cell.voters[0].kill_and_restart().await;
    assert_eq!(node.count().await, 24 * 5000);
    node.lives().await;
}
