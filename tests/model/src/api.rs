//! A client of the HTTP API, over a real or a simulated network.

mod request;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::HeaderValue;
use hyper::{HeaderMap, StatusCode};
use serde_json::Value;
use tidemark_checker::Entry;
use tidemark_host::Connector;
use tidemark_net::{HttpClient, HttpOptions};
use tidemark_protocol::{Bookmark, FailureKind, headers};

pub use self::request::ApiRequest;

/// How long past the deadline a client waits for the response.
const GRACE: Duration = Duration::from_secs(1);
const CONNECT_WAIT: Duration = Duration::from_secs(1);
const ANSWER_BYTES_MAX: usize = 16 << 20;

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
pub struct Api {
    client: HttpClient<Full<Bytes>>,
    /// Returns the base URL of a host.
    url: fn(&str) -> String,
}

/// A successful answer.
#[derive(Debug)]
pub struct Answer {
    headers: HeaderMap,
    /// The body, or null if that is a file.
    pub json: Value,
    pub(crate) body: Bytes,
}

/// The reason why a request failed.
#[derive(Debug)]
pub enum ApiError {
    /// No connection could be made.
    Nobody,
    /// The response was lost or truncated.
    Silence,
    /// The node returned an error.
    Failed(FailureKind, String),
    /// A response that no correct node sends.
    Strange(String),
}

impl ApiError {
    /// Whether the request may have taken effect, or may still do so.
    pub(crate) fn is_in_doubt(&self) -> bool {
        matches!(self, Self::Silence | Self::Failed(FailureKind::Unknown, _))
    }
}

impl Api {
    /// `url` returns the base URL of a host.
    pub fn new(connector: Arc<dyn Connector>, url: fn(&str) -> String) -> Self {
        let options = HttpOptions {
            connect_wait: CONNECT_WAIT,
            idle_max: Duration::from_secs(10),
            idle_count_max: 4,
        };
        let client = HttpClient::new(connector, options);
        Self { client, url }
    }

    pub async fn ask(&self, host: &str, ask: ApiRequest) -> Result<Answer, ApiError> {
        let (timeout, is_json) = (ask.deadline + GRACE, !ask.wants_file);
        let request = ask.to(&(self.url)(host));
        let answer = self
            .client
            .exchange(request, timeout, ANSWER_BYTES_MAX)
            .await;
        let answer = answer.map_err(|error| {
            if error.is_connect() {
                ApiError::Nobody
            } else {
                ApiError::Silence
            }
        })?;
        let (head, body) = answer.into_parts();
        Self::classify(head, body, is_json)
    }

    /// Asks `/ready`, as a load balancer does.
    pub async fn ready(&self, host: &str) -> Result<(), ApiError> {
        let ask = ApiRequest::read("/ready".to_owned());
        let deadline = ask.deadline;
        let request = ask.to(&(self.url)(host));
        let answer = self.client.exchange(request, deadline, ANSWER_BYTES_MAX);
        let (head, body) = answer.await.map_err(|_| ApiError::Silence)?.into_parts();
        Self::classify(head, body, false).map(drop)
    }

    /// Opens a stream of server-sent events.
    pub async fn open(&self, host: &str, ask: ApiRequest) -> Result<Messages, ApiError> {
        let ask = ask.header("accept", "text/event-stream");
        let answer = self.client.send(ask.to(&(self.url)(host))).await;
        let (head, body) = answer.map_err(|_| ApiError::Silence)?.into_parts();
        if head.status == StatusCode::OK {
            return Ok(Messages {
                body,
                unread: Vec::new(),
            });
        }
        let body = body.collect().await.map_err(|_| ApiError::Silence)?;
        Err(Self::classify(head, body.to_bytes(), true).expect_err("no success"))
    }

    fn classify(
        head: hyper::http::response::Parts,
        body: Bytes,
        is_json: bool,
    ) -> Result<Answer, ApiError> {
        let kind = head.headers.get(headers::FAILURE);
        let kind = kind.and_then(|kind| {
            let mut kinds = FailureKind::ALL.into_iter();
            kinds.find(|known| kind == known.name())
        });
        let text = String::from_utf8_lossy(&body);
        match kind {
            Some(FailureKind::Internal) if is_disk_fault(&text) => {
                Err(ApiError::Failed(FailureKind::Unknown, text.into_owned()))
            }
            // The leader has refused a write or a branch, which may be retried when disk space is free.
            Some(FailureKind::Sql) if is_disk_full(&text) || is_disk_fault(&text) => Err(
                ApiError::Failed(FailureKind::Unavailable, text.into_owned()),
            ),
            Some(kind) => Err(ApiError::Failed(kind, text.into_owned())),
            None if head.status == StatusCode::OK => {
                let json = match is_json {
                    true => serde_json::from_slice(&body),
                    false => Ok(Value::Null),
                };
                let json = json.map_err(|error| ApiError::Strange(format!("{error}: {text}")))?;
                let headers = head.headers;
                Ok(Answer {
                    headers,
                    json,
                    body,
                })
            }
            None => Err(ApiError::Strange(format!("{}: {text}", head.status))),
        }
    }
}

/// An open stream of server-sent events.
#[derive(Debug)]
pub struct Messages {
    body: Incoming,
    unread: Vec<u8>,
}

impl Messages {
    /// Returns the next message.
    pub async fn next(&mut self) -> Result<Value, ApiError> {
        Ok(self.next_with_text().await?.0)
    }

    /// Also returns the message as it was sent, with its fields in their order.
    pub(crate) async fn next_with_text(&mut self) -> Result<(Value, Vec<u8>), ApiError> {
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
                    None => Ok((message, data.to_vec())),
                };
            }
        }
    }
}

impl Answer {
    /// The state that was read or written.
    pub fn bookmark(&self) -> Result<Bookmark, String> {
        let text = self
            .header(headers::SESSION)
            .or_else(|_| self.header(headers::BOOKMARK))?;
        text.parse().map_err(|error| format!("{text}: {error}"))
    }

    /// The id of the node that responded.
    pub fn node(&self) -> Result<String, String> {
        let served_by = self.header(headers::SERVED_BY)?;
        let node = served_by.rsplit('/').next();
        Ok(node.unwrap_or_default().to_owned())
    }

    pub(crate) fn mark_repeated(&mut self) {
        self.headers
            .insert(headers::REPEATED, HeaderValue::from_static("true"));
    }

    pub fn is_repeated(&self) -> bool {
        self.header(headers::REPEATED)
            .is_ok_and(|repeated| repeated == "true")
    }

    /// The rows, each a row number and a value.
    pub fn rows(&self) -> Result<Vec<Entry>, String> {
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

    pub fn header(&self, name: &str) -> Result<&str, String> {
        let value = self.headers.get(name).and_then(|value| value.to_str().ok());
        value.ok_or_else(|| format!("an answer without {name}: {}", self.json))
    }
}

/// Whether an error comes from a broken or full disk.
pub fn is_disk_fault(text: &str) -> bool {
    DISK_FAULTS.iter().any(|it| text.contains(it)) && !text.contains("size limit")
}

/// Whether the leader has refused work, without any effect, because a disk is full.
pub(crate) fn is_disk_full(text: &str) -> bool {
    DISK_FULL.iter().any(|it| text.contains(it))
}
