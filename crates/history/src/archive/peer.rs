//! Asks another member for its history: the client of [`super::routes`].

use std::time::Duration;

use axum::http::{Method, StatusCode};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use tidemark_net::PeerClient;
use tidemark_protocol::headers::{INCARNATION, VOTER};
use tidemark_protocol::{DatabaseId, Incarnation, NodeId};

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
        let url = format!("{}{HISTORY_PATH}", url.trim_end_matches('/'));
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

    pub(super) async fn listing(&self, database: DatabaseId) -> Result<Listing, PeerError> {
        parse(&self.get(&format!("/{database}"), ANSWER_WAIT).await?)
    }

    /// Downloads some bytes of a file, from an offset on.
    pub(super) async fn piece(
        &self,
        database: DatabaseId,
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

    async fn get(&self, path: &str, within: Duration) -> Result<Bytes, PeerError> {
        let request = self
            .client
            .request(Method::GET, &format!("{}{path}", self.url))
            .header(VOTER, self.node.to_string())
            .header(INCARNATION, self.incarnation.to_string());
        let answer = self
            .client
            .exchange(request, Bytes::new(), within, ANSWER_BYTES_MAX);
        let answer = answer.await.map_err(|error| PeerError(error.to_string()))?;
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
