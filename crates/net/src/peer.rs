//! The client for requests to other nodes. Each carries the cluster secret and a CRC.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{Method, Request, Response as HttpResponse, request};
use bytes::Bytes;
use http_body_util::Full;
use serde::de::DeserializeOwned;
use tidemark_host::Connector;
use tidemark_protocol::crc::CrcError;
use tidemark_protocol::headers::{INCARNATION, VOTER};
use tidemark_protocol::{Incarnation, NodeId, with_causes};

use crate::crc::{check_crc, with_crc};
use crate::{Answer, ClusterSecret, HttpClient, HttpError, HttpOptions};

/// The connect timeout between voters. It allows two round trips with TLS, plus a wide margin.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The connect timeout between regions, where connecting may take a few round trips around the world.
pub const REGION_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The idle timeout of pooled connections. It is shorter than the server's.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends requests with the cluster secret to other nodes of the cell.
#[derive(Clone, Debug)]
pub struct PeerClient {
    client: HttpClient<Full<Bytes>>,
    secret: ClusterSecret,
}

impl PeerClient {
    /// Creates a client that sends `secret`, and keeps up to `idle_count_max` idle connections per node.
    pub fn new(
        secret: &ClusterSecret,
        connector: &Arc<dyn Connector>,
        idle_count_max: usize,
    ) -> Self {
        Self::with_connect_timeout(secret, connector, idle_count_max, CONNECT_TIMEOUT)
    }

    pub fn with_connect_timeout(
        secret: &ClusterSecret,
        connector: &Arc<dyn Connector>,
        idle_count_max: usize,
        connect_wait: Duration,
    ) -> Self {
        let options = HttpOptions {
            connect_wait,
            idle_max: IDLE_TIMEOUT,
            idle_count_max,
        };
        Self {
            client: HttpClient::new(Arc::clone(connector), options),
            secret: secret.clone(),
        }
    }

    pub fn secret(&self) -> &ClusterSecret {
        &self.secret
    }

    /// Begins a request to the node whose base URL is `url`.
    pub fn request(&self, method: Method, url: &str, path: &str, body: Bytes) -> PeerRequest {
        let url = format!("{}{path}", url.trim_end_matches('/'));
        let mut head = Request::builder().method(method).uri(url);
        // An invalid URL has no headers. Its error surfaces when the request is sent.
        if let Some(headers) = head.headers_mut() {
            headers.extend(self.secret.auth_header());
        }
        PeerRequest {
            client: self.client.clone(),
            head,
            body,
            has_crc: true,
        }
    }

    pub fn get(&self, url: &str, path: &str) -> PeerRequest {
        self.request(Method::GET, url, path, Bytes::new())
    }

    pub fn post(&self, url: &str, path: &str, body: impl Into<Bytes>) -> PeerRequest {
        self.request(Method::POST, url, path, body.into())
    }
}

/// A request to another node. The response's CRC is checked too, unless the response is streamed.
#[derive(Debug)]
#[must_use]
pub struct PeerRequest {
    client: HttpClient<Full<Bytes>>,
    head: request::Builder,
    body: Bytes,
    has_crc: bool,
}

impl PeerRequest {
    pub fn header(mut self, name: &str, value: impl Display) -> Self {
        self.head = self.head.header(name, value.to_string());
        self
    }

    /// Addresses the request to one cell member. Any other node at that address refuses it.
    pub fn for_member(self, node: NodeId, incarnation: Incarnation) -> Self {
        self.header(VOTER, node).header(INCARNATION, incarnation)
    }

    /// Leaves the CRC out, for a message that has its own.
    pub fn without_crc(mut self) -> Self {
        self.has_crc = false;
        self
    }

    /// Returns the JSON of a successful answer.
    pub async fn call<A: DeserializeOwned>(
        self,
        within: Duration,
        bytes_max: usize,
    ) -> Result<A, PeerHttpError> {
        Ok(serde_json::from_slice(
            &self.bytes(within, bytes_max).await?,
        )?)
    }

    /// Returns the body of a successful answer.
    pub async fn bytes(self, within: Duration, bytes_max: usize) -> Result<Bytes, PeerHttpError> {
        let answer = self.exchange(within, bytes_max).await?;
        match answer.status().is_success() {
            true => Ok(answer.into_body()),
            false => Err(PeerHttpError::Refused(answer.into())),
        }
    }

    /// Returns the whole answer, whatever its status is.
    pub async fn exchange(
        self,
        within: Duration,
        bytes_max: usize,
    ) -> Result<HttpResponse<Bytes>, PeerHttpError> {
        let request = finish(self.head, self.body, self.has_crc)?;
        let answer = self.client.exchange(request, within, bytes_max).await?;
        if self.has_crc {
            check_crc(&answer)?;
        }
        Ok(answer)
    }

    /// Sends the request, and returns once the response headers arrive. The caller must apply a timeout.
    pub async fn send(self) -> Result<Answer, PeerHttpError> {
        let request = finish(self.head, self.body, self.has_crc)?;
        Ok(self.client.send(request).await?)
    }
}

fn finish(
    head: request::Builder,
    body: Bytes,
    has_crc: bool,
) -> axum::http::Result<Request<Full<Bytes>>> {
    let head = if has_crc { with_crc(head, &body) } else { head };
    head.body(Full::new(body))
}

/// The reason why a request to another node failed.
#[derive(Debug, thiserror::Error)]
pub enum PeerHttpError {
    /// The node's address is not a valid URL.
    #[error("{}", with_causes(.0))]
    Url(#[from] axum::http::Error),
    /// The node was not reached, or the connection broke.
    #[error("{}", with_causes(.0))]
    Http(#[from] HttpError),
    #[error(transparent)]
    Damaged(#[from] CrcError),
    #[error("{}: {}", .0.status(), String::from_utf8_lossy(.0.body()))]
    Refused(Box<HttpResponse<Bytes>>),
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
}
