//! Turns another node's error response into a [`Failure`].

use std::time::Duration;

use axum::body::to_bytes;
use axum::http::header::RETRY_AFTER;
use axum::response::Response;
use futures_util::future::BoxFuture;
use serde::de::IgnoredAny;
use tidemark_protocol::changes::StreamError;
use tidemark_protocol::d1::Envelope;
use tidemark_protocol::{Failure, headers};

use crate::http::header;

const REFUSAL_BYTES_MAX: usize = 64 << 10;

/// Reads another node's refusal.
pub fn refusal(response: Response) -> BoxFuture<'static, Failure> {
    Box::pin(async move {
        let (head, body) = response.into_parts();
        let body = to_bytes(body, REFUSAL_BYTES_MAX).await.unwrap_or_default();
        let envelope = serde_json::from_slice::<Envelope<IgnoredAny>>(&body);
        let Some(error) = envelope.ok().and_then(|mut it| it.errors.pop()) else {
            return broken();
        };
        let kind = header::text(&head.headers, headers::FAILURE);
        let mut failure = Failure::from(StreamError {
            status: head.status.as_u16(),
            code: error.code,
            kind: kind.unwrap_or_default().to_owned(),
            message: error.message,
        });
        failure.retry_after = header::parsed(&head.headers, RETRY_AFTER).map(Duration::from_secs);
        failure
    })
}

pub fn broken() -> Failure {
    Failure::unavailable("the connection to the leader broke")
}
