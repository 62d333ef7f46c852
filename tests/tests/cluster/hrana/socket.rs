//! The messages of a WebSocket, sent without waiting for answers, as clients do.

use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tidemark_tests::{Cluster, Node, wait};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, connect_async};

use super::wire::{self, pipeline, with_shop};
use crate::node_program;

pub(super) struct Socket(WebSocketStream<MaybeTlsStream<TcpStream>>);

impl Socket {
    /// Connects, says hello, and opens stream 0.
    pub(super) async fn open(node: &Node) -> Self {
        let url = format!("ws://{}/db/shop/", node.address());
        let mut request = url.into_client_request().expect("a URL");
        // A proxy may add this header to the upgrade request. It must not become the request id of the socket's writes.
        let id = "0190a000-0000-7000-8000-000000000001".parse();
        request
            .headers_mut()
            .insert("tidemark-request-id", id.expect("a header"));
        let mut socket = Self(connect_async(request).await.expect("connect").0);
        socket.send(r#"{"type":"hello"}"#.into()).await;
        assert_eq!(socket.receive().await, Ok(json!({ "type": "hello_ok" })));
        socket.ask(&[of_stream("open_stream", 0)]).await;
        socket
    }

    async fn send(&mut self, message: Message) {
        self.0.send(message).await.expect("send");
    }

    /// The next message, or the code with which the node closes.
    async fn receive(&mut self) -> Result<Value, u16> {
        loop {
            let message = timeout(wait::SOON, self.0.next()).await.expect("in time");
            let message = message.expect("a message").expect("a frame");
            if let Message::Text(text) = &message {
                return Ok(serde_json::from_str(text).expect("JSON"));
            }
            if let Message::Close(frame) = message {
                return Err(frame.expect("a code").code.into());
            }
        }
    }

    /// Sends all requests at once. Returns the answers in the order of the requests.
    pub(super) async fn ask(&mut self, requests: &[Value]) -> Vec<Value> {
        for (id, request) in requests.iter().enumerate() {
            self.0.feed(numbered(id, request)).await.expect("send");
        }
        self.0.flush().await.expect("send");
        let mut answers = Vec::new();
        for _ in requests {
            answers.push(self.receive().await.expect("an answer"));
        }
        answers.sort_by_key(|answer| answer["request_id"].as_u64());
        answers
    }
}

fn numbered(id: usize, request: &Value) -> Message {
    let message = json!({ "type": "request", "request_id": id, "request": request });
    message.to_string().into()
}

fn of_stream(kind: &str, stream: u32) -> Value {
    json!({ "type": kind, "stream_id": stream })
}

pub(super) fn execute(sql: &str) -> Value {
    json!({ "type": "execute", "stream_id": 0, "stmt": { "sql": sql } })
}

#[tokio::test(flavor = "multi_thread")]
async fn statements_have_the_deadline_of_the_node_on_a_socket_and_over_http() {
    let cluster = Cluster::with_flags(node_program(), &[], &["--statements-deadline", "2s"]).await;
    let node = &cluster.primary;
    node.api().create("shop").await;
    let endless =
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n";
    let on_socket = Socket::open(node).await.ask(&[execute(endless)]).await;
    let over_http = pipeline(node, &Value::Null, &json!([wire::execute(endless)])).await;
    for answer in [&on_socket[0], &over_http["results"][0]] {
        let message = answer["error"]["message"].as_str().expect("an error");
        let (_, rest) = message.split_once("deadline of ").expect("a deadline");
        let (time, _) = rest.split_once(';').expect("its time");
        // The message names the time that was left when the statement began.
        let seconds = time.strip_suffix('s').and_then(|it| it.parse::<f64>().ok());
        assert!(
            time.ends_with("ms") || seconds.is_some_and(|it| it <= 2.0),
            "{message}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_is_fetched_and_a_number_is_used_again_before_any_answer() {
    let (cell, leader) = with_shop().await;
    for node in [&cell.voters[leader], &cell.replicas[0]] {
        let sql = "INSERT INTO t VALUES (1, 'one'), (2, 'two') RETURNING b";
        let batch = json!({ "steps": [{ "stmt": { "sql_id": 4 } }] });
        let fetch = json!({ "type": "fetch_cursor", "cursor_id": 9, "max_count": 2 });
        let requests = [
            json!({ "type": "store_sql", "sql_id": 4, "sql": sql }),
            json!({ "type": "open_cursor", "stream_id": 0, "cursor_id": 9, "batch": batch }),
            json!({ "type": "close_sql", "sql_id": 4 }),
            fetch.clone(),
            fetch,
            json!({ "type": "close_cursor", "cursor_id": 9 }),
            execute("DELETE FROM t RETURNING a"),
            of_stream("close_stream", 0),
            of_stream("open_stream", 0),
            of_stream("get_autocommit", 0),
        ];
        let answers = Socket::open(node).await.ask(&requests).await;
        for (request, answer) in requests.iter().zip(&answers) {
            assert_eq!(answer["response"]["type"], request["type"], "{answer}");
        }
        let response = |at: usize| &answers[at]["response"];
        assert_eq!(response(3)["entries"][1]["row"][0]["value"], "one");
        assert_eq!(response(3)["done"], false);
        assert_eq!(response(4)["entries"][1]["type"], "step_end");
        assert_eq!(response(4)["done"], true);
        assert_eq!(response(6)["result"]["rows"][1][0]["value"], "2");
        assert_eq!(response(9)["is_autocommit"], true);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_have_their_codes_and_violations_close_the_socket() {
    let (cell, leader) = with_shop().await;
    let node = &cell.voters[leader];
    let mut socket = Socket::open(node).await;
    for stream in 1..1024 {
        socket.ask(&[of_stream("open_stream", stream)]).await;
    }
    let store = |bytes| json!({ "type": "store_sql", "sql_id": 1, "sql": format!("SELECT 1 -- {}", "x".repeat(bytes)) });
    let mut steps = vec![json!({ "stmt": { "sql_id": 1 } }); 200];
    steps[0] = json!({ "stmt": { "sql": "BEGIN" } });
    let swollen = json!({ "type": "batch", "stream_id": 0, "batch": { "steps": steps } });
    let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT zeroblob(1000000) FROM n";
    for (request, code) in [
        (of_stream("open_stream", 1024), Some("TOO_MANY_STREAMS")),
        (of_stream("get_autocommit", 1024), Some("STREAM_CLOSED")),
        (of_stream("close_stream", 1024), None),
        (store(4 << 20), Some("SQL_STORE_TOO_LARGE")),
        (swollen.clone(), Some("SQL_NOT_FOUND")),
        (store(200_000), None),
        (swollen.clone(), Some("SQLITE_TOOBIG")),
        (execute(endless), Some("RESPONSE_TOO_LARGE")),
        (execute("SELECT 1"), None),
    ] {
        let answer = socket.ask(&[request]).await.remove(0);
        assert_eq!(answer["error"]["code"].as_str(), code, "{answer}");
    }
    let over_http = pipeline(node, &Value::Null, &json!([store(200_000), swollen])).await;
    assert!(over_http.to_string().contains("with its stored texts"));

    for (message, code) in [
        (Message::text("{"), 1007),
        (Message::binary(vec![1]), 1003),
        (numbered(1, &of_stream("open_stream", 0)), 1008),
        (numbered(1, &of_stream("get_autocommit", 5)), 1008),
    ] {
        let mut socket = Socket::open(node).await;
        socket.send(message).await;
        assert_eq!(socket.receive().await, Err(code));
    }
}
