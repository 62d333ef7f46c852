//! The client with which this node asks other members: JSON over HTTP, with the cluster secret.

use std::collections::HashMap;
use std::time::Duration;

use axum::http::header::CONTENT_TYPE;
use serde::de::DeserializeOwned;
use tidemark_host::{ConsensusRuntime, Environment};
use tidemark_net::{PeerClient, PeerHttpError, PeerRequest};
use tidemark_protocol::NodeId;
use tidemark_protocol::cell::{
    CELL_PATH, CellIntroduction, CellRefusal, CellRefusalCode, JOIN_PATH, JoinAnswer, JoinRequest,
};
use tidemark_protocol::headers::LEADER;
use tokio::task::JoinHandle;

use super::leases::{LEASES_ENDED_PATH, LeasesEnded};
use crate::config::PrimaryConfig;

/// Timeout for fetching a node's description.
const INTRODUCTION_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a probe stays open, even if its caller no longer waits.
const LATE_PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a join request. It exceeds the leader's own timeouts.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// The size limit of a response, which lists at most a few members.
const ANSWER_BYTES_MAX: usize = 256 << 10;
/// The header that makes a probe large. Its receiver ignores it.
const PADDING_HEADER: &str = "padding";
/// The padding fills at least one packet, even on a network with jumbo frames.
const PADDING_BYTES: usize = 10 << 10;

#[derive(Clone, Debug)]
pub(super) struct Peers {
    client: PeerClient,
    /// The client with pooled connections, which it shares with Raft's vote requests.
    pooled: PeerClient,
    /// Runs the probes, and thereby the pooled connections that they open.
    runtime: ConsensusRuntime,
    via: HashMap<NodeId, String>,
}

/// A request to another node failed.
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
        environment: &Environment,
        pooled: PeerClient,
    ) -> Self {
        // Pool no connections: this client is rarely used, so the peer would have closed most of them.
        let client = PeerClient::new(&config.cluster_secret, &environment.connector, 0);
        let via = config.via.clone();
        Self {
            client,
            pooled,
            runtime: environment.consensus_runtime.clone(),
            via,
        }
    }

    /// Returns the URL by which this node reaches `node`: its `via` override, or else `url`.
    pub(super) fn url_of<'a>(&'a self, node: NodeId, url: &'a str) -> &'a str {
        self.via.get(&node).map_or(url, String::as_str)
    }

    /// Asks a node to describe itself.
    pub(super) async fn introduction(&self, url: &str) -> Result<CellIntroduction, PeerError> {
        call(url, self.client.get(url, CELL_PATH), INTRODUCTION_TIMEOUT).await
    }

    /// Like [`Peers::introduction`], on a connection that stays open. Returns `None` if the node is reached, but refuses.
    ///
    /// The probe runs in a task, so that a late answer still returns its connection to the pool. A node at its connection limit
    /// would accept no new one, and its link would seem broken.
    pub(super) fn probe(
        &self,
        url: &str,
        is_padded: bool,
    ) -> JoinHandle<Result<Option<CellIntroduction>, PeerHttpError>> {
        let mut request = self.pooled.get(url, CELL_PATH);
        if is_padded {
            request = request.header(PADDING_HEADER, "X".repeat(PADDING_BYTES));
        }
        self.runtime.spawn(async move {
            match request.call(LATE_PROBE_TIMEOUT, ANSWER_BYTES_MAX).await {
                Err(PeerHttpError::Refused(_)) => Ok(None),
                answer => answer.map(Some),
            }
        })
    }

    pub(super) async fn report_end_of_leases(
        &self,
        url: &str,
        ended: &LeasesEnded,
    ) -> Result<(), PeerError> {
        let body = serde_json::to_vec(ended).expect("plain fields");
        let request = self.pooled.post(url, LEASES_ENDED_PATH, body);
        call(url, request, INTRODUCTION_TIMEOUT).await
    }

    /// Sends a request to join the cell as a voter.
    pub(super) async fn join(
        &self,
        url: &str,
        join: &JoinRequest,
    ) -> Result<JoinAnswer, PeerError> {
        let body = serde_json::to_vec(join).expect("plain fields");
        let request = self.client.post(url, JOIN_PATH, body);
        let request = request.header(CONTENT_TYPE.as_str(), "application/json");
        call(url, request, JOIN_TIMEOUT).await
    }
}

async fn call<A: DeserializeOwned>(
    url: &str,
    request: PeerRequest,
    within: Duration,
) -> Result<A, PeerError> {
    let silent = |reason: String| PeerError::Silent {
        url: url.to_owned(),
        reason,
    };
    let answer = match request.call(within, ANSWER_BYTES_MAX).await {
        Err(PeerHttpError::Refused(answer)) => answer,
        other => return other.map_err(|error| silent(error.to_string())),
    };
    // If the body does not parse as a refusal, the server is another program or an older version.
    let refusal = serde_json::from_slice(answer.body());
    let leader = answer.headers().get(LEADER);
    Err(PeerError::Refused {
        url: url.to_owned(),
        refusal: refusal.map_err(|_| silent(format!("it answered {}", answer.status())))?,
        leader: leader.and_then(|url| Some(url.to_str().ok()?.to_owned())),
    })
}

impl PeerError {
    /// Whether the other node does not accept this one as a node of its cluster.
    pub(super) fn is_unauthenticated(&self) -> bool {
        matches!(self, Self::Refused { refusal, .. } if refusal.code == CellRefusalCode::Unauthenticated)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use tidemark_host::{Address, Connecting, Connector, Io};
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, duplex};
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::membership::probes::PROBE_TIMEOUT;

    /// A node that accepts only one connection, and refuses each request after twice the timeout of a probe.
    struct Overloaded(AtomicBool);

    impl Connector for Overloaded {
        fn connect<'a>(&'a self, _to: &'a Address) -> Connecting<'a> {
            if self.0.swap(true, Ordering::Relaxed) {
                return Box::pin(std::future::pending());
            }
            let (here, there) = duplex(4096);
            tokio::spawn(async move {
                let mut lines = BufReader::new(there).lines();
                while let Ok(Some(line)) = lines.next_line().await {
                    if line.is_empty() {
                        sleep(PROBE_TIMEOUT * 2).await;
                        let answer = b"HTTP/1.1 503 Busy\r\ncontent-length: 0\r\n\r\n";
                        let _ = lines.get_mut().write_all(answer).await;
                    }
                }
            });
            Box::pin(async move { Ok(Box::new(here) as Box<dyn Io>) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn late_probe_keeps_its_connection_for_the_next_one() {
        let connector: Arc<dyn Connector> = Arc::new(Overloaded(AtomicBool::new(false)));
        let secret = tidemark_net::ClusterSecret::default();
        let client = PeerClient::new(&secret, &connector, 1);
        let peers = Peers {
            pooled: client.clone(),
            client,
            runtime: ConsensusRuntime::default(),
            via: HashMap::new(),
        };
        let probe = || peers.probe("http://voter", false);
        assert!(timeout(PROBE_TIMEOUT, probe()).await.is_err());
        sleep(PROBE_TIMEOUT * 2).await;
        let answer = probe().await;
        assert!(matches!(answer, Ok(Ok(None))), "{answer:?}");
    }
}
