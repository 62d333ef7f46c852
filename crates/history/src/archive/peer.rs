//! The HTTP client that downloads history from another voter. The server is [`super::routes`].

use std::time::Duration;

use axum::http::{Method, StatusCode};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidemark_net::{PeerClient, PeerHttpError, PeerRequest};
use tidemark_protocol::headers::FAILURE;
use tidemark_protocol::{Failure, FailureKind, Incarnation, LocalId, NodeId};

use super::routes::{HISTORY_PATH, HistoryList, Listing};

/// The timeout for listing a member's histories. It is short, because the other members are tried afterwards.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for all other requests to a member.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The size limit of a response. The largest one lists the UUIDs of all databases.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// A request to another member failed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct PeerError(pub(super) String);

impl From<PeerHttpError> for PeerError {
    fn from(error: PeerHttpError) -> Self {
        match matches!(error, PeerHttpError::Malformed(_)) {
            true => Self(format!("a malformed answer: {error}")),
            false => Self(error.to_string()),
        }
    }
}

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
        Self {
            client,
            url: url.to_owned(),
            node,
            incarnation,
        }
    }

    pub(super) async fn histories(&self) -> Result<HistoryList, PeerError> {
        Ok(self.get("").call(LIST_TIMEOUT, ANSWER_BYTES_MAX).await?)
    }

    pub(super) async fn listing(&self, database: LocalId) -> Result<Listing, PeerError> {
        let request = self.get(&format!("/{database}"));
        Ok(request.call(RESPONSE_TIMEOUT, ANSWER_BYTES_MAX).await?)
    }

    /// Downloads some bytes of a file, from an offset on.
    pub(super) async fn piece(
        &self,
        database: LocalId,
        file: &str,
        from: u64,
    ) -> Result<Bytes, PeerError> {
        let request = self.get(&format!("/{database}/{file}/{from}"));
        let piece = request.bytes(RESPONSE_TIMEOUT, ANSWER_BYTES_MAX).await?;
        if piece.is_empty() {
            return Err(PeerError(format!("its file {file} ends at byte {from}")));
        }
        Ok(piece)
    }

    /// Posts to any route of the member. An error has the failure kind from the response header, or is retryable without one.
    pub fn post<'a>(
        &'a self,
        path: &'a str,
        body: Bytes,
        within: Duration,
    ) -> BoxFuture<'a, Result<Bytes, Failure>> {
        Box::pin(async move {
            let failed =
                |kind, text: &str| Failure::new(kind, format!("voter {}: {text}", self.node));
            let request = self.request(Method::POST, path, body);
            let answer = request.exchange(within, ANSWER_BYTES_MAX).await;
            let answer =
                answer.map_err(|error| failed(FailureKind::Unavailable, &error.to_string()))?;
            let kind = answer.headers().get(FAILURE);
            let kind = kind.and_then(|kind| FailureKind::from_name(kind.to_str().ok()?));
            match answer.status() {
                StatusCode::OK => Ok(answer.into_body()),
                _ => {
                    let text = String::from_utf8_lossy(answer.body());
                    Err(failed(kind.unwrap_or(FailureKind::Unavailable), &text))
                }
            }
        })
    }

    fn request(&self, method: Method, path: &str, body: Bytes) -> PeerRequest {
        let request = self.client.request(method, &self.url, path, body);
        request.for_member(self.node, self.incarnation)
    }

    fn get(&self, path: &str) -> PeerRequest {
        self.request(Method::GET, &format!("{HISTORY_PATH}{path}"), Bytes::new())
    }
}
