//! Requests to one node, for tools that operate a cluster.

use std::time::Duration;

use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, RETRY_AFTER};
use reqwest::{Method, RequestBuilder, Response, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tidemark_protocol::NodeId;
use tidemark_protocol::cell::{
    CellRefusal, REMOVE_PATH, RemoveAnswer, RemoveRequest, TRANSFER_PATH, TransferAnswer,
    TransferRequest,
};
use tidemark_protocol::cluster::{CLUSTER_PATH, ClusterMap, KnownReplica, REPLICAS_PATH};
use tidemark_protocol::erasure::{Erasure, REMAINS_PATH, Remains};
use tidemark_protocol::headers::{BROKEN_LINKS, LEADER};
use tidemark_protocol::load::{LOAD_PATH, LoadOrder, LoadReport};
use tidemark_protocol::node::RevokedToken;
use tidemark_protocol::usage::{USAGE_PATH, UsageOfDay};

use crate::client::Client;
use crate::error::Error;
use crate::transport::is_outcome_unknown;

const REVOKED_PATH: &str = "/tidemark/v1/tokens/revoked";

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// A client of one node, for health checks, administration, imports and exports.
///
/// Unlike a [`Client`], it sends each request once, and never to another node. The caller decides what to retry.
///
/// ```no_run
/// # async fn example() -> Result<(), tidemark_client::NodeError> {
/// let builder = tidemark_client::Client::builder("http://127.0.0.1:8787").token("secret");
/// let node = builder.build_for_node(std::time::Duration::from_secs(5))?;
/// node.ready().await?;
/// println!("{} tokens are revoked", node.revoked_tokens().await?.len());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct NodeClient {
    pub(crate) client: Client,
    pub(crate) url: String,
    pub(crate) timeout: Duration,
}

/// The reason why a request of a [`NodeClient`] failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The request was not sent, because it is invalid or is a retry that comes too late.
    #[error(transparent)]
    Invalid(#[from] Error),
    /// No response arrived. The request may have taken effect, unless no connection was made.
    #[error(transparent)]
    Unanswered(Cause),
    /// The response was truncated. The request may have taken effect.
    #[error(transparent)]
    Broken(Cause),
    /// The answer has a status outside 2xx.
    #[error(transparent)]
    Rejected(Box<Rejection>),
    /// The answer has a status of 2xx, but not the expected JSON.
    #[error(transparent)]
    Malformed(serde_json::Error),
    /// The local file of a download cannot be written.
    #[error(transparent)]
    File(std::io::Error),
}

impl NodeError {
    /// Whether the request may have taken effect.
    pub fn may_have_happened(&self) -> bool {
        match self {
            Self::Invalid(error) => error.may_have_happened(),
            Self::File(_) => false,
            Self::Unanswered(cause) => !cause
                .downcast_ref::<reqwest::Error>()
                .is_some_and(|error| error.is_connect() || error.is_builder()),
            Self::Rejected(answer) => is_outcome_unknown(answer.status, &answer.headers),
            Self::Broken(_) | Self::Malformed(_) => true,
        }
    }
}

/// An answer with a status outside 2xx. It is displayed as the node's first message, or else as its status and text.
#[derive(Debug, thiserror::Error)]
pub struct Rejection {
    status: StatusCode,
    pub(crate) headers: HeaderMap,
    text: String,
}

/// Selects entries of the audit trail.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditQuery {
    /// The maximum number of entries. The newest are returned.
    pub limit: usize,
    /// Only entries about this database are returned, given by name or UUID.
    pub database: Option<String>,
    /// Only entries from this time on are returned, in milliseconds since 1970.
    pub since_ms: Option<u64>,
}

impl NodeClient {
    /// Returns the node's base URL.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Succeeds if the node's process is alive.
    pub async fn health(&self) -> Result<(), NodeError> {
        send(self.request(Method::GET, "/health")).await.map(drop)
    }

    /// Succeeds if the node can serve requests.
    pub async fn ready(&self) -> Result<(), NodeError> {
        send(self.request(Method::GET, "/ready")).await.map(drop)
    }

    /// Like [`Self::ready`], and returns the node's description of the broken links in its cell, if there are any.
    pub async fn ready_with_broken_links(&self) -> Result<Option<String>, NodeError> {
        let answer = send(self.request(Method::GET, "/ready")).await?;
        let links = answer.headers().get(BROKEN_LINKS);
        Ok(links.and_then(|it| it.to_str().ok()).map(str::to_owned))
    }

    /// Returns the cells and nodes of the cluster.
    pub async fn cluster_map(&self) -> Result<ClusterMap, NodeError> {
        result(self.request(Method::GET, CLUSTER_PATH)).await
    }

    /// Returns entries of this node's audit trail, as any type that serde can read from their JSON.
    pub async fn audit_trail<E: DeserializeOwned>(
        &self,
        query: &AuditQuery,
    ) -> Result<Vec<E>, NodeError> {
        let request = self.request(Method::GET, "/tidemark/v1/audit").build();
        let mut request = request.map_err(|error| NodeError::Unanswered(error.into()))?;
        request
            .url_mut()
            .query_pairs_mut()
            .append_pair("limit", &query.limit.to_string())
            .extend_pairs(query.database.iter().map(|name| ("database", name)))
            .extend_pairs(query.since_ms.map(|ms| ("since", ms.to_string())));
        result(RequestBuilder::from_parts(
            self.client.http().clone(),
            request,
        ))
        .await
    }

    /// Measures each database's load on this node for 1 to 20 seconds, and returns the top `limit` databases.
    pub async fn measure_load(
        &self,
        seconds: u8,
        order: LoadOrder,
        limit: u16,
    ) -> Result<LoadReport, NodeError> {
        let path = format!("{LOAD_PATH}?seconds={seconds}&order={order}&limit={limit}");
        result(self.request(Method::GET, &path)).await
    }

    /// Makes all nodes of the cluster refuse a signed token from now on.
    pub async fn revoke_token(&self, token: &RevokedToken) -> Result<RevokedToken, NodeError> {
        result(self.post(REVOKED_PATH, token)).await
    }

    /// Returns the node's usage counters for the first day with usage on or after `since`, a date such as `2026-12-31`.
    pub async fn usage(&self, since: Option<&str>) -> Result<UsageOfDay, NodeError> {
        let query = since.map(|day| format!("?since={day}")).unwrap_or_default();
        result(self.request(Method::GET, &format!("{USAGE_PATH}{query}"))).await
    }

    /// Makes the node remove its remaining data of an erased database. Returns what is left on the node and in its backup.
    pub async fn remove_remains(&self, erasure: &Erasure) -> Result<Remains, NodeError> {
        result(self.post(REMAINS_PATH, erasure)).await
    }

    /// Returns the replicas that have ever connected to the cluster, including disconnected ones.
    pub async fn known_replicas(&self) -> Result<Vec<KnownReplica>, NodeError> {
        result(self.request(Method::GET, REPLICAS_PATH)).await
    }

    /// Unregisters a replica that has left permanently. Returns the remaining replicas.
    pub async fn forget_replica(&self, node: NodeId) -> Result<Vec<KnownReplica>, NodeError> {
        result(self.request(Method::DELETE, &format!("{REPLICAS_PATH}/{node}"))).await
    }

    /// Returns the revoked tokens that have not expired.
    pub async fn revoked_tokens(&self) -> Result<Vec<RevokedToken>, NodeError> {
        result(self.request(Method::GET, REVOKED_PATH)).await
    }

    /// Removes a member from the cell. The node must be the leader, and the token must be the cluster secret.
    pub async fn remove_member(&self, request: &RemoveRequest) -> Result<RemoveAnswer, NodeError> {
        json(self.post(REMOVE_PATH, request)).await
    }

    /// Makes another voter the leader. The node must be the leader, and the token must be the cluster secret.
    pub async fn transfer_leadership(
        &self,
        request: &TransferRequest,
    ) -> Result<TransferAnswer, NodeError> {
        json(self.post(TRANSFER_PATH, request)).await
    }

    /// Gets a result that only the `tidemark` program uses.
    #[doc(hidden)]
    pub async fn get_result<A: DeserializeOwned>(&self, path: &str) -> Result<A, NodeError> {
        result(self.request(Method::GET, path)).await
    }

    /// Posts to a route that only the `tidemark` program uses.
    #[doc(hidden)]
    pub async fn post_json<A: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<A, NodeError> {
        json(self.post(path, body)).await
    }

    pub(crate) fn post(&self, path: &str, body: &impl Serialize) -> RequestBuilder {
        let body = serde_json::to_vec(body).expect("plain fields");
        let request = self.request(Method::POST, path);
        request.header(CONTENT_TYPE, "application/json").body(body)
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let url = format!("{}{path}", self.url);
        let request = self
            .client
            .http()
            .request(method, url)
            .timeout(self.timeout);
        match self.client.authorization() {
            Some(token) => request.header(AUTHORIZATION, token),
            None => request,
        }
    }
}

/// Sends a request, and returns the answer if it is a success.
pub(crate) async fn send(request: RequestBuilder) -> Result<Response, NodeError> {
    let response = request.send().await;
    let response = response.map_err(|error| NodeError::Unanswered(error.into()))?;
    if response.status().is_success() {
        return Ok(response);
    }
    Err(NodeError::Rejected(Box::new(Rejection {
        status: response.status(),
        headers: response.headers().clone(),
        text: response.text().await.unwrap_or_default(),
    })))
}

async fn json<T: DeserializeOwned>(request: RequestBuilder) -> Result<T, NodeError> {
    let body = send(request).await?.bytes().await;
    let body = body.map_err(|error| NodeError::Broken(error.into()))?;
    serde_json::from_slice(&body).map_err(NodeError::Malformed)
}

/// Sends a request, and returns the result in the answer's envelope.
pub(crate) async fn result<T: DeserializeOwned>(request: RequestBuilder) -> Result<T, NodeError> {
    let envelope: crate::transport::Success<T> = json(request).await?;
    Ok(envelope.result)
}

impl Rejection {
    /// Returns the HTTP status.
    pub fn status(&self) -> u16 {
        self.status.as_u16()
    }

    /// Returns the status with its reason, such as `503 Service Unavailable`.
    pub fn status_line(&self) -> String {
        self.status.to_string()
    }

    /// Returns the body, which is empty if it could not be read.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the node's error messages. The answer of a proxy has none.
    pub fn messages(&self) -> Vec<String> {
        let body: serde_json::Value = serde_json::from_str(&self.text).unwrap_or_default();
        let errors = body["errors"].as_array().into_iter().flatten();
        errors
            .filter_map(|error| Some(error["message"].as_str()?.to_owned()))
            .collect()
    }

    /// Whether the node is overloaded or has no leader, or asks to be tried again later.
    pub fn is_temporary(&self) -> bool {
        matches!(self.status(), 429 | 503) || self.headers.contains_key(RETRY_AFTER)
    }

    /// Returns why the cell refused a change of its members or its leader.
    pub fn cell_refusal(&self) -> Option<CellRefusal> {
        serde_json::from_str(&self.text).ok()
    }

    /// Returns the description of the broken links in the cell, if a node that is not ready names any.
    pub fn broken_links(&self) -> Option<&str> {
        self.headers.get(BROKEN_LINKS)?.to_str().ok()
    }

    /// Returns the base URL of the leader, if the node names one.
    pub fn leader(&self) -> Option<&str> {
        self.headers.get(LEADER)?.to_str().ok()
    }
}

impl std::fmt::Display for Rejection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.messages().first() {
            Some(message) => f.write_str(message),
            None => write!(f, "{}: {:.200}", self.status, self.text),
        }
    }
}
