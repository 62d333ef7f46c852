//! The limiter as axum middleware.

use axum::extract::{Request, State};
use axum::http::header::RETRY_AFTER;
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::{Limiter, Verdict};

/// Header with a caller's key.
pub const API_KEY: &str = "x-api-key";
/// Header that says how many more requests would be served now.
pub const LEFT: &str = "x-ratelimit-remaining";

/// Serves admitted requests, and rejects the others with 429 and `Retry-After`.
///
/// ```no_run
/// # use axum::{Router, middleware, routing::get};
/// # fn example(limiter: rate_limiter::Limiter) -> Router {
/// Router::new()
///     .route("/", get(async || "served"))
///     .layer(middleware::from_fn_with_state(limiter, rate_limiter::limit))
/// # }
/// ```
///
/// It fails closed on an error or timeout, so that an outage does not lift the limit. To fail open, change the `Err` arm.
pub async fn limit(State(limiter): State<Limiter>, request: Request, next: Next) -> Response {
    let key = request.headers().get(API_KEY);
    let Some(key) = key.and_then(|key| key.to_str().ok()) else {
        return (StatusCode::UNAUTHORIZED, "who asks?").into_response();
    };
    match limiter.take(key).await {
        Ok(Verdict::Admitted { left, .. }) => {
            let mut response = next.run(request).await;
            response.headers_mut().insert(LEFT, HeaderValue::from(left));
            response
        }
        Ok(Verdict::Refused { retry_after }) => {
            // `Retry-After` takes whole seconds. Round up, because an earlier retry would be rejected.
            let seconds = retry_after.as_millis().div_ceil(1000).max(1);
            let headers = [(RETRY_AFTER, seconds.to_string())];
            (StatusCode::TOO_MANY_REQUESTS, headers, "too many requests").into_response()
        }
        Err(error) => {
            let text = format!("no verdict: {error}");
            (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
        }
    }
}
