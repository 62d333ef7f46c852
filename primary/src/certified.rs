//! Where the operator wants it, nodes are let in by a certificate beside the cluster secret: whoever has got hold of the one
//! does not have the other.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use tidemark_net::{Uncertified, Way};
use tidemark_protocol::cell::{CELL_PATH, CellRefusal, CellRefusalCode};
use tokio::time::Instant;

/// Time between two lines about nodes that were refused: some ask ten times a second.
const TELL_EVERY: Duration = Duration::from_secs(10);

/// Has these routes answer those alone who have shown a certificate of this node's authorities.
pub(crate) fn only<S: Clone + Send + Sync + 'static>(routes: Router<S>) -> Router<S> {
    let told = Arc::new(Mutex::new(None));
    routes.route_layer(middleware::from_fn(move |request: Request, next: Next| {
        let told = Arc::clone(&told);
        async move {
            let way = request.extensions().get::<Way>();
            let certified = way.map_or(Err(Uncertified::Plain), Way::certified);
            match certified {
                Ok(()) => next.run(request).await,
                Err(why) => {
                    tell(&told, way, &why);
                    refuse(request.uri().path(), &why)
                }
            }
        }
    }))
}

fn tell(told: &Mutex<Option<Instant>>, way: Option<&Way>, why: &Uncertified) {
    let now = Instant::now();
    let mut told = told.lock();
    if told.is_none_or(|told| now - told >= TELL_EVERY) {
        *told = Some(now);
        let peer = way.map(|way| way.peer().to_string());
        tracing::warn!(peer, %why, "a node was refused for its certificate");
    }
}

/// In the form that whoever asks there understands.
fn refuse(path: &str, why: &Uncertified) -> Response {
    let text = format!("node-certificates is set to 'required' here, and {why}");
    if !path.starts_with(CELL_PATH) {
        return (StatusCode::UNAUTHORIZED, text).into_response();
    }
    let refusal = CellRefusal::new(CellRefusalCode::Unauthenticated, text);
    let body = serde_json::to_vec(&refusal).expect("plain fields");
    let json = [(CONTENT_TYPE, "application/json")];
    (StatusCode::UNAUTHORIZED, json, body).into_response()
}
