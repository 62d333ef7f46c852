//! Sends a voter's messages as HTTP requests on keep-alive connections.
//!
//! `POST /tidemark/v1/raft` takes one message and returns one. The request carries the cluster secret, and names the voter and the
//! incarnation that it is meant for. An unreachable voter is logged once, and again when it responds.
//!
//! A vote request times out after 300 ms, and connecting across regions takes most of that. So the members' periodic requests to each
//! other keep these connections open ([`HttpTransport::client`]). A request that timed out still runs to completion, so that its
//! connection can be reused.
//!
//! Appends have a connection of their own: see [`append_socket`].

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidemark_host::Connector;
use tidemark_net::{ClusterSecret, PeerClient, PeerHttpError, PeerRequest};
use tidemark_protocol::NodeId;
use tidemark_protocol::headers::{INCARNATION, VOTER};
use tokio::time::timeout;

use super::append_socket;
use crate::delta::Encoder;
use crate::{Channel, Member, Transport, TransportError};

/// The path to which voters post their messages.
pub const RAFT_PATH: &str = "/tidemark/v1/raft";
/// Idle connections kept per voter. Appends, heartbeats and votes may be in flight at once.
const IDLE_CONNECTIONS_MAX: usize = 4;
/// How long a request keeps running after its timeout, so that its connection can be reused.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A [`Transport`] over HTTP.
#[derive(Debug)]
pub struct HttpTransport {
    client: PeerClient,
    connector: Arc<dyn Connector>,
    /// The secret for the WebSockets, which `client` does not open.
    secret: ClusterSecret,
    /// Base URLs that replace the addresses in the membership.
    via: HashMap<NodeId, String>,
    delta_bytes: usize,
    lost: Arc<UnreachableVoters>,
}

/// Voters that were not reached at the last try.
#[derive(Debug, Default)]
struct UnreachableVoters(Mutex<HashSet<NodeId>>);

impl HttpTransport {
    /// `via` has other base URLs for voters whose address in the membership does not work from this node. Each connection
    /// for appends caches up to `delta_bytes` of pages at both its ends.
    pub fn new(
        secret: &ClusterSecret,
        via: HashMap<NodeId, String>,
        connector: Arc<dyn Connector>,
        delta_bytes: usize,
    ) -> Self {
        Self {
            client: PeerClient::new(secret, &connector, IDLE_CONNECTIONS_MAX),
            connector,
            secret: secret.clone(),
            via,
            delta_bytes,
            lost: Arc::default(),
        }
    }

    /// Returns the client whose keep-alive connections carry the votes.
    pub fn client(&self) -> PeerClient {
        self.client.clone()
    }

    /// Returns the base URL by which this node reaches the voter.
    fn base_url(&self, node: NodeId, member: &Member) -> String {
        let address = self.via.get(&node).unwrap_or(&member.address);
        address.trim_end_matches('/').to_owned()
    }

    /// Returns the headers that name the recipient.
    fn headers(node: NodeId, member: &Member) -> HeaderMap {
        let mut headers = HeaderMap::new();
        let meant = HeaderValue::try_from(node.to_string()).expect("hexadecimal digits");
        headers.insert(VOTER, meant);
        let incarnation = HeaderValue::try_from(member.incarnation.to_string());
        headers.insert(INCARNATION, incarnation.expect("hexadecimal digits"));
        headers
    }
}

impl Transport for HttpTransport {
    fn open(
        &self,
        node: NodeId,
        member: &Member,
        within: Duration,
    ) -> BoxFuture<'static, Result<Channel, TransportError>> {
        let (base_url, mut headers) = (self.base_url(node, member), Self::headers(node, member));
        headers.extend(self.secret.auth_header());
        let connector = Arc::clone(&self.connector);
        let lost = Arc::clone(&self.lost);
        let address = member.address.clone();
        let encoder = Encoder::within(self.delta_bytes);
        Box::pin(async move {
            let opened = timeout(
                within,
                append_socket::open(&*connector, &base_url, headers, encoder),
            )
            .await;
            let opened = opened.unwrap_or_else(|late| Err(late.to_string()));
            let opened = opened.map_err(|reason| TransportError {
                node,
                address,
                reason,
            });
            lost.note(node, opened.as_ref().err());
            opened
        })
    }

    fn call(
        &self,
        node: NodeId,
        member: &Member,
        request: Bytes,
        within: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let request = self
            .client
            .post(&self.base_url(node, member), RAFT_PATH, request);
        let request = request.for_member(node, member.incarnation).without_crc();
        let lost = Arc::clone(&self.lost);
        let address = member.address.clone();
        Box::pin(async move {
            let at_most = within.saturating_add(DRAIN_TIMEOUT);
            let sent = tokio::spawn(exchange(request, at_most));
            let answer = match timeout(within, sent).await {
                Ok(ended) => ended.unwrap_or_else(|panicked| Err(panicked.to_string())),
                Err(_late) => Err(format!("no answer within {within:?}")),
            };
            let answer = answer.map_err(|reason| TransportError {
                node,
                address,
                reason,
            });
            lost.note(node, answer.as_ref().err());
            answer
        })
    }
}

async fn exchange(request: PeerRequest, within: Duration) -> Result<Bytes, String> {
    match request.bytes(within, append_socket::ANSWER_BYTES_MAX).await {
        Err(refusal @ PeerHttpError::Refused(_)) => Err(format!("it answered {refusal}")),
        answer => answer.map_err(|error| error.to_string()),
    }
}

impl UnreachableVoters {
    fn note(&self, node: NodeId, error: Option<&TransportError>) {
        let mut lost = self.0.lock();
        match error {
            Some(error) if lost.insert(node) => tracing::warn!(%error, "a voter is lost"),
            None if lost.remove(&node) => tracing::info!(voter = %node, "a voter is back"),
            Some(_) | None => {}
        }
    }
}
