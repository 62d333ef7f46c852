//! With `node-certificates = required`, a node must present a certificate besides the cluster secret. So a stolen secret is not
//! enough to connect.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use tidemark_protocol::cell::{CELL_PATH, CellRefusal, CellRefusalCode};
use tokio::time::Instant;

use crate::{ConnectionInfo, PeerCertError};

/// The minimum interval between log lines about refused nodes, which may retry ten times a second.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// Restricts routes to clients that have presented a certificate from a CA that this node trusts.
pub fn require_certificate<S: Clone + Send + Sync + 'static>(routes: Router<S>) -> Router<S> {
    let logged = Arc::new(Mutex::new(None));
    routes.route_layer(middleware::from_fn(move |request: Request, next: Next| {
        let logged = Arc::clone(&logged);
        async move {
            let peer_info = request.extensions().get::<ConnectionInfo>();
            let certified =
                peer_info.map_or(Err(PeerCertError::Plain), ConnectionInfo::check_certificate);
            match certified {
                Ok(()) => next.run(request).await,
                Err(why) => {
                    log_refusal(&logged, peer_info, &why);
                    refuse(request.uri().path(), &why)
                }
            }
        }
    }))
}

fn log_refusal(
    logged: &Mutex<Option<Instant>>,
    peer_info: Option<&ConnectionInfo>,
    why: &PeerCertError,
) {
    let now = Instant::now();
    let mut logged = logged.lock();
    if logged.is_none_or(|logged| now - logged >= LOG_EVERY) {
        *logged = Some(now);
        let peer = peer_info.map(|peer_info| peer_info.peer().to_string());
        tracing::warn!(peer, %why, "a node was refused for its certificate");
    }
}

/// Refuses in the format that the client of this path expects.
fn refuse(path: &str, why: &PeerCertError) -> Response {
    let text = format!("node-certificates is set to 'required' here, and {why}");
    if !path.starts_with(CELL_PATH) {
        return (StatusCode::UNAUTHORIZED, text).into_response();
    }
    let refusal = CellRefusal::new(CellRefusalCode::Unauthenticated, text);
    (StatusCode::UNAUTHORIZED, axum::Json(refusal)).into_response()
}
