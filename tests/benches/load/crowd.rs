//! Crowds of small clients. Each client has a connection and a row of its own, and repeats one request.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tidemark_tests::Api;
use tokio::time::{sleep, timeout_at};
use tokio_tungstenite::connect_async_with_config;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{Error, Message};

use crate::connection::Connection;

pub(crate) const DATABASE: &str = "crowd";
/// The number of rows, and so the size of the largest crowd.
pub(crate) const ROWS: usize = 4000;
const SELECT: &str = "SELECT id, value FROM item WHERE id = ?";
const UPDATE: &str = "UPDATE item SET value = value + 1 WHERE id = ?";
/// The pause after a refusal or a failure. It is a tenth of what an overloaded node asks for.
const PAUSE: Duration = Duration::from_millis(100);
/// How long a client waits for its last answer. A node's default deadline is shorter.
const LAST_ANSWER_WAIT: Duration = Duration::from_secs(35);

/// What the clients of a crowd do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Read,
    Linearizable,
    /// Reads from the copy of the node that is asked.
    Local,
    /// Reads, each on a new connection.
    Reconnect,
    /// Adds one to the client's row.
    Write,
    /// Watches the client's row on a WebSocket.
    Live,
    /// Reads on a WebSocket of libSQL.
    Libsql,
}

/// The outcomes of requests.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) served: usize,
    pub(crate) refused: usize,
    pub(crate) failed: usize,
    /// The reason for one of the failures.
    pub(crate) failure: Option<String>,
}

impl Tally {
    pub(crate) fn sum<'t>(tallies: impl IntoIterator<Item = &'t Self>) -> Self {
        tallies.into_iter().fold(Self::default(), |sum, it| Self {
            served: sum.served + it.served,
            refused: sum.refused + it.refused,
            failed: sum.failed + it.failed,
            failure: sum.failure.or_else(|| it.failure.clone()),
        })
    }
}

/// Creates the database of the crowds, with the value 0 in each row.
pub(crate) async fn create_database(api: &Api) {
    api.create(DATABASE).await;
    let sql = format!(
        "CREATE TABLE item (id INTEGER PRIMARY KEY, value INTEGER NOT NULL, note TEXT); \
         WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i + 1 < {ROWS}) \
         INSERT INTO item SELECT i, 0, 'a note of some length on item ' || i FROM n"
    );
    api.query(DATABASE, &sql).ok().await;
}

/// Spreads `count` clients over `nodes`, and runs them until `end`. Returns their tallies in the order of their rows.
pub(crate) async fn run(
    kind: Kind,
    count: usize,
    nodes: &[SocketAddr],
    end: Instant,
) -> Vec<Tally> {
    let mut tasks = Vec::new();
    for row in 0..count {
        let client = Client {
            kind,
            row,
            node: nodes[row % nodes.len()],
            end,
            tally: Tally::default(),
        };
        tasks.push(tokio::spawn(client.run()));
    }
    let mut tallies = Vec::new();
    for task in tasks {
        tallies.push(task.await.expect("no client panics"));
    }
    tallies
}

struct Client {
    kind: Kind,
    row: usize,
    node: SocketAddr,
    end: Instant,
    tally: Tally,
}

impl Client {
    async fn run(mut self) -> Tally {
        let limit = tokio::time::Instant::from_std(self.end + LAST_ANSWER_WAIT);
        while Instant::now() < self.end {
            let ended = if matches!(self.kind, Kind::Live | Kind::Libsql) {
                timeout_at(limit, Box::pin(self.use_socket())).await
            } else {
                timeout_at(limit, self.use_http()).await
            };
            if let Err(error) = ended.unwrap_or_else(|_| Err(anyhow!("no answer came"))) {
                self.note_failure(error.to_string()).await;
            }
        }
        self.tally
    }

    async fn use_http(&mut self) -> anyhow::Result<()> {
        let (sql, header) = match self.kind {
            Kind::Write => (UPDATE, ""),
            Kind::Linearizable => (SELECT, "tidemark-read: linearizable\r\n"),
            Kind::Local => (SELECT, "x-d1-bookmark: first-unconstrained\r\n"),
            Kind::Reconnect => (SELECT, "connection: close\r\n"),
            Kind::Read | Kind::Live | Kind::Libsql => (SELECT, ""),
        };
        let body = format!(r#"{{"sql":"{sql}","params":[{}]}}"#, self.row);
        let request = format!(
            "POST {}/query HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n{header}content-length: {}\r\n\r\n{body}",
            Api::path(DATABASE),
            body.len()
        );
        let mut connection = Connection::open(self.node).await?;
        while Instant::now() < self.end {
            match connection.ask(request.as_bytes()).await? {
                (200, _) => self.tally.served += 1,
                (429, _) => self.note_refusal().await,
                (status, text) => {
                    let reason = format!("{status} {}", String::from_utf8_lossy(text));
                    self.note_failure(reason).await;
                }
            }
            if self.kind == Kind::Reconnect || connection.is_closing {
                connection.closed().await;
                connection = Connection::open(self.node).await?;
            }
        }
        Ok(())
    }

    /// Uses one WebSocket until the end. A refused read is repeated on it, and any other refusal closes it.
    async fn use_socket(&mut self) -> anyhow::Result<()> {
        let is_live = self.kind == Kind::Live;
        let url = match is_live {
            true => format!("ws://{}/tidemark/v1/databases/{DATABASE}/live", self.node),
            false => format!("ws://{}/db/{DATABASE}/", self.node),
        };
        let config = WebSocketConfig::default().read_buffer_size(1024);
        let mut socket = match connect_async_with_config(url, Some(config), true).await {
            Ok((socket, _)) => socket,
            Err(Error::Http(answer)) if answer.status().as_u16() == 429 => {
                self.note_refusal().await;
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        };
        let message = |value: Value| Message::text(value.to_string());
        let request = |id: u32, request: Value| {
            message(json!({ "type": "request", "request_id": id, "request": request }))
        };
        let stmt = json!({ "sql": SELECT, "args": [{ "type": "integer", "value": self.row.to_string() }] });
        let read = request(
            2,
            json!({ "type": "execute", "stream_id": 1, "stmt": stmt }),
        );
        let opening = match is_live {
            true => [
                message(json!({ "type": "hello", "values": "exact" })),
                message(json!({ "type": "watch", "id": 1, "sql": SELECT, "params": [self.row] })),
            ],
            false => [
                message(json!({ "type": "hello" })),
                request(1, json!({ "type": "open_stream", "stream_id": 1 })),
            ],
        };
        for message in opening {
            socket.send(message).await?;
        }
        while Instant::now() < self.end {
            let Ok(next) = timeout_at(self.end.into(), socket.next()).await else {
                break;
            };
            let Message::Text(text) = next.context("the node closed the socket")?? else {
                continue;
            };
            let has = |part: &str| text.as_str().contains(part);
            let answers_read = !is_live && has(r#""request_id":2"#);
            if !has(r#""error""#) {
                self.tally.served += usize::from(answers_read || has(r#""etag""#));
            } else if has("OVERLOADED") || has("SQLITE_BUSY") || has(r#""status":429"#) {
                self.note_refusal().await;
                if !answers_read {
                    break;
                }
            } else {
                bail!("{text}");
            }
            if answers_read || (!is_live && has("response_ok")) {
                socket.send(read.clone()).await?;
            }
        }
        Ok(())
    }

    async fn note_refusal(&mut self) {
        self.tally.refused += 1;
        sleep(PAUSE).await;
    }

    async fn note_failure(&mut self, reason: String) {
        self.tally.failed += 1;
        self.tally.failure.get_or_insert(reason);
        sleep(PAUSE).await;
    }
}
