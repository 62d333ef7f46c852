//! A client of the HTTP API, over the simulated network.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::{HeaderMap, Method, Request, StatusCode};
use serde_json::{Value, json};
use tidemark_checker::Entry;
use tidemark_host::Connector;
use tidemark_net::{HttpClient, HttpOptions};
use tidemark_protocol::{Bookmark, FailureKind, RequestId, headers};

use crate::node::url;
use crate::world::net::SimConnector;

/// The default request deadline.
const DEADLINE: Duration = Duration::from_secs(3);
/// How long past the deadline a client waits for the response.
const GRACE: Duration = Duration::from_secs(1);
const CONNECT_WAIT: Duration = Duration::from_secs(1);
const ANSWER_BYTES_MAX: usize = 16 << 20;
/// The path of D1's database API. The account name is arbitrary.
const DATABASES: &str = "/client/v4/accounts/simulated/d1/database";

/// Error texts for a broken or full disk. They leave the outcome unknown, like a lost response.
const DISK_FAULTS: [&str; 5] = [
    "Input/output error",
    "no storage space",
    ": 0 bytes are free",
    "disk I/O error",
    "disk is full",
];

/// Error texts with which a leader rejects work because a disk is full.
const DISK_FULL: [&str; 2] = ["full: the disk of voter", "full: the leader's history"];

/// An HTTP client for the nodes. Clones share connections.
#[derive(Clone, Debug)]
pub(super) struct Api(HttpClient<Full<Bytes>>);

/// A request.
#[derive(Clone)]
pub(super) struct ApiRequest {
    method: Method,
    path: String,
    body: Value,
    headers: Vec<(&'static str, String)>,
    deadline: Duration,
}

/// A successful answer.
pub(super) struct Answer {
    headers: HeaderMap,
    pub(super) json: Value,
}

/// The reason why a request failed.
#[derive(Debug)]
pub(super) enum ApiError {
    /// No connection could be made.
    Nobody,
    /// The response was lost or truncated.
    Silence,
    /// The node returned an error.
    Failed(FailureKind, String),
    /// A response that no correct node sends.
    Strange(String),
}

impl Api {
    pub(super) fn new() -> Self {
        let connector: Arc<dyn Connector> = Arc::new(SimConnector::default());
        let options = HttpOptions {
            connect_wait: CONNECT_WAIT,
            idle_max: Duration::from_secs(10),
            idle_count_max: 4,
        };
        Self(HttpClient::new(connector, options))
    }

    pub(super) async fn ask(&self, host: &str, ask: ApiRequest) -> Result<Answer, ApiError> {
        let timeout = ask.deadline + GRACE;
        let answer = self
            .0
            .exchange(ask.to(host), timeout, ANSWER_BYTES_MAX)
            .await;
        let answer = answer.map_err(|error| {
            if error.is_connect() {
                ApiError::Nobody
            } else {
                ApiError::Silence
            }
        })?;
        let (head, body) = answer.into_parts();
        Self::classify(head, &body)
    }

    /// Asks `/ready`, as a load balancer does.
    pub(super) async fn ready(&self, host: &str) -> Result<(), ApiError> {
        let ask = ApiRequest {
            method: Method::GET,
            ..ApiRequest::post("/ready".to_owned(), Value::Null)
        };
        let answer = self.0.exchange(ask.to(host), DEADLINE, ANSWER_BYTES_MAX);
        let (head, body) = answer.await.map_err(|_| ApiError::Silence)?.into_parts();
        if head.status == StatusCode::OK {
            return Ok(());
        }
        Self::classify(head, &body).map(drop)
    }

    /// Opens a stream of server-sent events.
    pub(super) async fn open(&self, host: &str, ask: ApiRequest) -> Result<Messages, ApiError> {
        let answer = self
            .0
            .send(ask.header("accept", "text/event-stream").to(host))
            .await;
        let (head, body) = answer.map_err(|_| ApiError::Silence)?.into_parts();
        if head.status == StatusCode::OK {
            return Ok(Messages {
                body,
                unread: Vec::new(),
            });
        }
        let body = body.collect().await.map_err(|_| ApiError::Silence)?;
        Err(Self::classify(head, &body.to_bytes())
            .err()
            .expect("no success"))
    }

    fn classify(head: hyper::http::response::Parts, body: &[u8]) -> Result<Answer, ApiError> {
        let kind = head.headers.get(headers::FAILURE);
        let kind = kind.and_then(|kind| {
            let mut kinds = FailureKind::ALL.into_iter();
            kinds.find(|known| kind == known.name())
        });
        let text = String::from_utf8_lossy(body);
        match kind {
            Some(FailureKind::Internal) if is_disk_fault(&text) => Err(ApiError::Silence),
            // The leader has refused a write or a branch, which may be retried when disk space is free.
            Some(FailureKind::Sql) if DISK_FULL.iter().any(|it| text.contains(it)) => Err(
                ApiError::Failed(FailureKind::Unavailable, text.into_owned()),
            ),
            Some(kind) => Err(ApiError::Failed(kind, text.into_owned())),
            None if head.status == StatusCode::OK => {
                let json = serde_json::from_slice(body);
                let json = json.map_err(|error| ApiError::Strange(format!("{error}: {text}")))?;
                let headers = head.headers;
                Ok(Answer { headers, json })
            }
            None => Err(ApiError::Strange(format!("{}: {text}", head.status))),
        }
    }
}

/// An open stream of server-sent events.
pub(super) struct Messages {
    body: Incoming,
    unread: Vec<u8>,
}

impl Messages {
    pub(super) async fn next(&mut self) -> Result<Value, ApiError> {
        loop {
            let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') else {
                let frame = self
                    .body
                    .frame()
                    .await
                    .and_then(Result::ok)
                    .ok_or(ApiError::Silence)?;
                self.unread.extend(frame.into_data().unwrap_or_default());
                continue;
            };
            let line: Vec<u8> = self.unread.drain(..=end).collect();
            if let Some(data) = line.strip_prefix(b"data:") {
                let message: Value = serde_json::from_slice(data)
                    .map_err(|error| ApiError::Strange(error.to_string()))?;
                return match message["kind"].as_str().and_then(FailureKind::from_name) {
                    Some(kind) => Err(ApiError::Failed(kind, message.to_string())),
                    None => Ok(message),
                };
            }
        }
    }
}

impl std::fmt::Display for ApiRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} {}", self.method, self.path, self.body)
    }
}

impl ApiRequest {
    fn to(self, host: &str) -> Request<Full<Bytes>> {
        let mut request = Request::builder()
            .method(self.method)
            .uri(format!("{}{}", url(host), self.path))
            .header("content-type", "application/json")
            .header(headers::DEADLINE, format!("{}s", self.deadline.as_secs()));
        for (name, value) in self.headers {
            request = request.header(name, value);
        }
        let body = (!self.body.is_null()).then(|| self.body.to_string());
        let body = Full::new(Bytes::from(body.unwrap_or_default()));
        request.body(body).expect("plain text")
    }

    fn post(path: String, body: Value) -> Self {
        Self {
            method: Method::POST,
            path,
            body,
            headers: Vec::new(),
            deadline: DEADLINE,
        }
    }

    pub(super) fn query(database: &str, sql: &str) -> Self {
        Self::post(
            format!("{DATABASES}/{database}/query"),
            json!({ "sql": sql }),
        )
    }

    /// A Hrana pipeline request, as libSQL's clients send.
    pub(super) fn pipeline(database: &str, body: Value) -> Self {
        Self::post(format!("/db/{database}/v3/pipeline"), body)
    }

    pub(super) fn create(name: &str) -> Self {
        Self::post(DATABASES.to_owned(), json!({ "name": name }))
    }

    pub(super) fn move_to(database: &str, cell: u64) -> Self {
        Self::post(format!("{DATABASES}/{database}/move"), json!({})).in_cell(cell)
    }

    pub(super) fn branch(database: &str, name: &str) -> Self {
        Self::post(
            format!("{DATABASES}/{database}/branch"),
            json!({ "name": name }),
        )
    }

    pub(super) fn undelete(database: &str) -> Self {
        Self::post(format!("{DATABASES}/{database}/undelete"), json!({}))
    }

    pub(super) fn patch(database: &str, body: Value) -> Self {
        Self {
            method: Method::PATCH,
            ..Self::post(format!("{DATABASES}/{database}"), body)
        }
    }

    pub(super) fn edit(database: &str, is_replicated: bool) -> Self {
        let mode = if is_replicated { "auto" } else { "disabled" };
        Self::patch(database, json!({ "read_replication": { "mode": mode } }))
    }

    /// Deletes a database, or a resource under it, such as its move.
    pub(super) fn delete(path: &str) -> Self {
        Self {
            method: Method::DELETE,
            ..Self::post(format!("{DATABASES}/{path}"), json!({}))
        }
    }

    pub(super) fn verify(database: &str) -> Self {
        Self::post(
            format!("/tidemark/v1/databases/{database}/verify"),
            json!({}),
        )
    }

    /// Gets one of Tidemark's own routes of a database.
    pub(super) fn get(database: &str, route: &str) -> Self {
        Self {
            method: Method::GET,
            ..Self::post(
                format!("/tidemark/v1/databases/{database}/{route}"),
                Value::Null,
            )
        }
    }

    pub(super) fn restore(database: &str, bookmark: &str) -> Self {
        Self::post(
            format!("{DATABASES}/{database}/time_travel/restore?bookmark={bookmark}"),
            Value::Null,
        )
    }

    pub(super) fn restore_to_time(database: &str, time_ms: u64) -> Self {
        Self::post(
            format!("{DATABASES}/{database}/time_travel/restore?timestamp={time_ms}"),
            Value::Null,
        )
    }

    pub(super) fn at(self, moment: &str) -> Self {
        self.header(headers::READ, &format!("at={moment}"))
    }

    pub(super) fn in_cell(mut self, cell: u64) -> Self {
        self.body["cell"] = json!(cell);
        self
    }

    /// Gives a new database `global` reads, if `is_global`.
    pub(super) fn global_if(mut self, is_global: bool) -> Self {
        if is_global {
            self.body["reads"] = json!("global");
        }
        self
    }

    /// Binds one value.
    pub(super) fn value(mut self, value: u64) -> Self {
        self.body["params"] = json!([value]);
        self
    }

    /// Sets the deadline, which is sent in whole seconds.
    pub(super) fn within(self, deadline: Duration) -> Self {
        Self { deadline, ..self }
    }

    pub(super) fn named(self, request: RequestId) -> Self {
        self.header(headers::REQUEST_ID, &request.to_string())
    }

    pub(super) fn bookmark(self, bookmark: &str) -> Self {
        self.header(headers::BOOKMARK, bookmark)
    }

    pub(super) fn linearizable(self) -> Self {
        self.header(headers::READ, "linearizable")
    }

    pub(super) fn no_staler_than(self, bound: Duration) -> Self {
        self.header(
            headers::READ,
            &format!("max-staleness={}ms", bound.as_millis()),
        )
    }

    fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }
}

impl Answer {
    /// The state that was read or written.
    pub(super) fn bookmark(&self) -> Result<Bookmark, String> {
        let text = self.header(headers::BOOKMARK)?;
        text.parse().map_err(|error| format!("{text}: {error}"))
    }

    /// The id of the node that responded.
    pub(super) fn node(&self) -> Result<String, String> {
        let served_by = self.header(headers::SERVED_BY)?;
        let node = served_by.rsplit('/').next();
        Ok(node.unwrap_or_default().to_owned())
    }

    pub(super) fn is_repeated(&self) -> bool {
        self.header(headers::REPEATED)
            .is_ok_and(|repeated| repeated == "true")
    }

    /// The rows, each a row number and a value.
    pub(super) fn rows(&self) -> Result<Vec<Entry>, String> {
        let rows = self.json["result"][0]["results"].as_array();
        let rows = rows.ok_or_else(|| format!("no rows: {}", self.json))?;
        let entry = |row: &Value| {
            let (place, value) = (row["place"].as_u64(), row["value"].as_u64());
            let entry = place
                .zip(value)
                .map(|(place, value)| Entry { place, value });
            entry.ok_or_else(|| format!("no entry: {row}"))
        };
        rows.iter().map(entry).collect()
    }

    pub(super) fn header(&self, name: &str) -> Result<&str, String> {
        let value = self.headers.get(name).and_then(|value| value.to_str().ok());
        value.ok_or_else(|| format!("an answer without {name}: {}", self.json))
    }
}

pub(super) fn is_disk_fault(text: &str) -> bool {
    DISK_FAULTS.iter().any(|it| text.contains(it))
}
