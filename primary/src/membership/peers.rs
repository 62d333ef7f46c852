//! The client with which this node asks other members: JSON over HTTP, with the cluster secret.
//!
//! Requests and answers carry a CRC, because a damaged URL or incarnation would stay in the membership.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::header::{CONTENT_TYPE, HeaderValue};
use axum::http::{Method, request};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use tidemark_directory::{check_crc, with_crc};
use tidemark_host::Connector;
use tidemark_net::PeerClient;
use tidemark_protocol::cell::{
    CELL_PATH, CellIntroduction, CellRefusal, CellRefusalCode, JOIN_PATH, JoinAnswer, JoinRequest,
};
use tidemark_protocol::headers::{LEADER, SERVED_BY};
use tidemark_protocol::{NodeId, Region};

use crate::config::PrimaryConfig;

/// Time for a node to introduce itself.
const INTRODUCTION_WAIT: Duration = Duration::from_secs(2);
/// The time for a leader to answer a join. It exceeds the leader's own limits.
const JOIN_WAIT: Duration = Duration::from_secs(20);
/// Every node signs its answer at this path, even if it is not ready.
const READY_PATH: &str = "/ready";
/// Largest answer: a few members.
const ANSWER_BYTES_MAX: usize = 256 << 10;

#[derive(Clone, Debug)]
pub(super) struct Peers {
    client: PeerClient,
    /// Keeps its connections, and shares them with the votes.
    kept: PeerClient,
    via: HashMap<NodeId, String>,
}

/// Another node did not do what it was asked.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerError {
    /// The node was not reached, or did not answer as a member of a cell does.
    #[error("{url}: {reason}")]
    Silent { url: String, reason: String },
    /// The node refuses, and may name the leader.
    #[error("{url}: {refusal}")]
    Refused {
        url: String,
        refusal: CellRefusal,
        leader: Option<String>,
    },
}

impl Peers {
    pub(super) fn new(
        config: &PrimaryConfig,
        connector: &Arc<dyn Connector>,
        kept: PeerClient,
    ) -> Self {
        // This client is rarely used, so the other end would have closed most kept connections.
        let client = PeerClient::new(&config.cluster_secret, connector, 0);
        let via = config.via.clone();
        Self { client, kept, via }
    }

    /// Where `node` is reached from here.
    pub(super) fn way<'a>(&'a self, node: NodeId, url: &'a str) -> &'a str {
        self.via.get(&node).map_or(url, String::as_str)
    }

    /// Asks a node to describe itself.
    pub(super) async fn introduction(&self, url: &str) -> Result<CellIntroduction, PeerError> {
        let request = self.client.request(Method::GET, &at(url, CELL_PATH));
        Self::exchange(&self.client, url, request, Bytes::new(), INTRODUCTION_WAIT).await
    }

    /// Like [`Peers::introduction`], on a connection that stays open.
    pub(super) async fn introduction_again(
        &self,
        url: &str,
    ) -> Result<CellIntroduction, PeerError> {
        let request = self.kept.request(Method::GET, &at(url, CELL_PATH));
        Self::exchange(&self.kept, url, request, Bytes::new(), INTRODUCTION_WAIT).await
    }

    /// The region of a node of a version 0.1.0. It names its region only in the header with which it signs answers.
    pub(super) async fn signed_region(&self, node: NodeId, url: &str) -> Option<Region> {
        let request = self.kept.request(Method::GET, &at(url, READY_PATH));
        let answer = self
            .kept
            .exchange(request, Bytes::new(), INTRODUCTION_WAIT, ANSWER_BYTES_MAX);
        let answer = answer.await.ok()?;
        let signature = answer.headers().get(SERVED_BY)?.to_str().ok()?;
        let region = signature.strip_suffix(&format!("/primary/{node}"))?;
        region.parse().ok()
    }

    /// Asks for a vote.
    pub(super) async fn join(
        &self,
        url: &str,
        join: &JoinRequest,
    ) -> Result<JoinAnswer, PeerError> {
        let json = HeaderValue::from_static("application/json");
        let request = self.client.request(Method::POST, &at(url, JOIN_PATH));
        let request = request.header(CONTENT_TYPE, json);
        let body = serde_json::to_vec(join).expect("plain fields");
        Self::exchange(&self.client, url, request, body.into(), JOIN_WAIT).await
    }

    async fn exchange<A: DeserializeOwned>(
        client: &PeerClient,
        url: &str,
        request: request::Builder,
        body: Bytes,
        within: Duration,
    ) -> Result<A, PeerError> {
        let silent = |reason: String| PeerError::Silent {
            url: url.to_owned(),
            reason,
        };
        let request = with_crc(request, &body);
        let answer = client.exchange(request, body, within, ANSWER_BYTES_MAX);
        let response = answer.await.map_err(|error| silent(error.to_string()))?;
        check_crc(&response).map_err(|damaged| silent(damaged.to_string()))?;
        let status = response.status();
        let leader = response.headers().get(LEADER);
        let leader = leader
            .and_then(|value| value.to_str().ok())
            .map(str::to_owned);
        let body = response.into_body();
        if status.is_success() {
            return serde_json::from_slice(&body).map_err(|error| silent(error.to_string()));
        }
        match serde_json::from_slice::<CellRefusal>(&body) {
            Ok(refusal) => Err(PeerError::Refused {
                url: url.to_owned(),
                refusal,
                leader,
            }),
            // Something else listens there, or an older version.
            Err(_) => Err(silent(format!("it answered {status}"))),
        }
    }
}

impl PeerError {
    /// Whether the other node does not accept this one as a node of its cluster.
    pub(super) fn stranger(&self) -> bool {
        matches!(self, Self::Refused { refusal, .. } if refusal.code == CellRefusalCode::Unauthenticated)
    }
}

fn at(url: &str, path: &str) -> String {
    format!("{}{path}", url.trim_end_matches('/'))
}
