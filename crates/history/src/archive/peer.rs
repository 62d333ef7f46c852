//! Asks another member for its history: the client of [`super::routes`].

use std::time::Duration;

use axum::http::{Method, Response, StatusCode};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use tidemark_net::PeerClient;
use tidemark_protocol::headers::{FAILURE, INCARNATION, VOTER};
use tidemark_protocol::{Failure, FailureKind, Incarnation, LocalId, NodeId};

use super::routes::{HISTORY_PATH, HistoryList, Listing};

/// A member has this long to say which histories it has. It is short, because other members are asked afterwards.
const FIRST_WAIT: Duration = Duration::from_secs(5);
/// A member has this long for any other answer.
const ANSWER_WAIT: Duration = Duration::from_secs(60);
/// The largest answer lists the UUIDs of all databases.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// A member did not give what was asked for.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct PeerError(pub(super) String);

/// Another member of the cell.
#[derive(Debug)]
pub struct Peer {
    client: PeerClient,
    url: String,
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
}

impl Peer {
    /// `url` is the base URL under which this voter reaches the member.
    pub fn new(node: NodeId, incarnation: Incarnation, url: &str, client: PeerClient) -> Self {
        let url = url.trim_end_matches('/').to_owned();
        Self {
            client,
            url,
            node,
            incarnation,
        }
    }

    pub(super) async fn histories(&self) -> Result<HistoryList, PeerError> {
        parse(&self.get("", FIRST_WAIT).await?)
    }

    pub(super) async fn listing(&self, database: LocalId) -> Result<Listing, PeerError> {
        parse(&self.get(&format!("/{database}"), ANSWER_WAIT).await?)
    }

    /// Downloads some bytes of a file, from an offset on.
    pub(super) async fn piece(
        &self,
        database: LocalId,
        file: &str,
        from: u64,
    ) -> Result<Bytes, PeerError> {
        let path = format!("/{database}/{file}/{from}");
        let piece = self.get(&path, ANSWER_WAIT).await?;
        if piece.is_empty() {
            return Err(PeerError(format!("its file {file} ends at byte {from}")));
        }
        Ok(piece)
    }

    /// Posts to any route of the member. The failure has the member's kind if it names one, and is retryable otherwise.
    pub async fn post(&self, path: &str, body: Bytes, within: Duration) -> Result<Bytes, Failure> {
        let failed = |kind, text: &str| Failure::new(kind, format!("voter {}: {text}", self.node));
        let answer = self.exchange(Method::POST, path, body, within).await;
        let answer = answer.map_err(|error| failed(FailureKind::Unavailable, &error.0))?;
        let kind = answer.headers().get(FAILURE);
        let kind = kind.and_then(|kind| FailureKind::from_name(kind.to_str().ok()?));
        match answer.status() {
            StatusCode::OK => Ok(answer.into_body()),
            StatusCode::NOT_FOUND => {
                Err(failed(FailureKind::Unavailable, "its version is too old"))
            }
            _ => {
                let text = String::from_utf8_lossy(answer.body());
                Err(failed(kind.unwrap_or(FailureKind::Unavailable), &text))
            }
        }
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        within: Duration,
    ) -> Result<Response<Bytes>, PeerError> {
        let request = self
            .client
            .request(method, &format!("{}{path}", self.url))
            .header(VOTER, self.node.to_string())
            .header(INCARNATION, self.incarnation.to_string());
        let answer = self
            .client
            .exchange(request, body, within, ANSWER_BYTES_MAX);
        answer.await.map_err(|error| PeerError(error.to_string()))
    }

    async fn get(&self, path: &str, within: Duration) -> Result<Bytes, PeerError> {
        let route = format!("{HISTORY_PATH}{path}");
        let answer = self
            .exchange(Method::GET, &route, Bytes::new(), within)
            .await?;
        match answer.status() {
            StatusCode::OK => Ok(answer.into_body()),
            StatusCode::NOT_FOUND if path.is_empty() => Err(PeerError(
                "its version cannot give its history to others: upgrade it".to_owned(),
            )),
            status => {
                let text = String::from_utf8_lossy(answer.body());
                Err(PeerError(format!("{status}: {text}")))
            }
        }
    }
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, PeerError> {
    serde_json::from_slice(body).map_err(|error| PeerError(format!("a malformed answer: {error}")))
}
