//! HTTP between the nodes of a cell: the client that sends the cluster secret, and the answer to a request without it.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{Method, Request, Response as Answered, StatusCode, request};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body_util::Full;
use tidemark_host::Connector;
use tidemark_protocol::with_causes;

use crate::{Answer, ClusterSecret, HttpClient, HttpError, HttpOptions};

/// Time for a connection to come about: two round trips with TLS, and much to spare.
const CONNECT_WAIT: Duration = Duration::from_secs(1);
/// Shorter than a server waits for the next request on a kept connection.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// Sends requests with the cluster secret to other nodes of the cell.
#[derive(Clone, Debug)]
pub struct PeerClient {
    client: HttpClient<Full<Bytes>>,
    secret: ClusterSecret,
}

impl PeerClient {
    /// With this cluster secret; `idle_count_max` connections are kept per node.
    pub fn new(
        secret: &ClusterSecret,
        connector: &Arc<dyn Connector>,
        idle_count_max: usize,
    ) -> Self {
        let options = HttpOptions {
            connect_wait: CONNECT_WAIT,
            idle_max: IDLE_MAX,
            idle_count_max,
        };
        Self {
            client: HttpClient::new(Arc::clone(connector), options),
            secret: secret.clone(),
        }
    }

    /// A request to a node, without a body yet.
    pub fn request(&self, method: Method, url: &str) -> request::Builder {
        let mut request = Request::builder().method(method).uri(url);
        // An invalid URL has no headers. Its error surfaces when the body is added.
        if let Some(headers) = request.headers_mut() {
            headers.extend(self.secret.shown());
        }
        request
    }

    /// Sends it; returns when the head of the answer is there. The caller bounds the time.
    pub async fn send(
        &self,
        request: request::Builder,
        body: Bytes,
    ) -> Result<Answer, PeerHttpError> {
        let request = request.body(Full::new(body))?;
        Ok(self.client.send(request).await?)
    }

    /// Sends it; returns the whole answer.
    pub async fn exchange(
        &self,
        request: request::Builder,
        body: Bytes,
        within: Duration,
        bytes_max: usize,
    ) -> Result<Answered<Bytes>, PeerHttpError> {
        let request = request.body(Full::new(body))?;
        Ok(self.client.exchange(request, within, bytes_max).await?)
    }
}

#[derive(Debug, thiserror::Error)]
pub enum PeerHttpError {
    /// The node's address is not a valid URL.
    #[error("{}", with_causes(.0))]
    Url(#[from] axum::http::Error),
    /// The node was not reached, or the connection broke.
    #[error("{}", with_causes(.0))]
    Http(#[from] HttpError),
}

/// The answer to a request without the cluster secret.
pub fn unauthorized() -> Response {
    let text = "the cluster secret is missing or wrong";
    (StatusCode::UNAUTHORIZED, text).into_response()
}
