//! The refusal of a node that runs a release before 0.5.0.
//!
//! Nodes exchange no version, so these signs tell it:
//!
//! - A leader opens its socket for appends without the header `tidemark-late-commits`, or posts an append as a single message.
//! - A replica asks for a stream without the word `restrictions`.

use std::time::{Duration, Instant};

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;

/// The least time between two refusals in the log. A leader tries again with each heartbeat.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Logs the refusal, and returns it as the answer. `role` is what the other node is, such as "leader".
pub fn refuse_older_node(role: &str) -> Response {
    static LOGGED: Mutex<Option<Instant>> = Mutex::new(None);
    let text = format!(
        "a {role} of a release before 0.5.0 is refused: upgrade all nodes to 0.5.0 first, and only \
         then to this release. See docs/run/upgrade.md"
    );
    let mut logged = LOGGED.lock();
    if logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
        *logged = Some(Instant::now());
        tracing::error!("{text}");
    }
    (StatusCode::CONFLICT, text).into_response()
}
