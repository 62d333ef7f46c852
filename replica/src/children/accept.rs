//! The route at which a parent accepts a child.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::extract::ws::WebSocketUpgrade;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use tidemark_net::{AuthorizedPeer, Sender, admit_only};
use tidemark_protocol::headers::{CELL, HOLDS, STREAM};
use tidemark_protocol::{Feature, LocalId};
use tidemark_replication::stream::{
    CHILDREN_MAX, HeldState, Introduction, Lineage, Parent, STREAM_PATH,
};
use tidemark_replication::{Feed, Shipper, ShipperConfig};
use tokio::time::timeout;

use super::source::{ParentSource, linger};
use crate::Replica;
use crate::cell_stream::CellStream;
use crate::config::{CONNECT_TIMEOUT, FAILOVER_TIMEOUT};
use crate::outbox::Outbox;
use crate::state::ReplicaState;

/// How long a connecting child waits for this node to reach the leader. Long enough that an election does not drive children away.
const LEADER_TIMEOUT: Duration = FAILOVER_TIMEOUT;
const _: () = assert!(LEADER_TIMEOUT.as_millis() < CONNECT_TIMEOUT.as_millis());

type Refusal = (StatusCode, String);

impl Replica {
    /// Returns the route for children. It exposes all data to any caller with a secret, or to all callers if this node has none.
    pub fn routes(&self) -> Router {
        let routes = Router::new().route(STREAM_PATH, get(stream));
        let routes = routes.with_state(Arc::clone(&self.state));
        admit_only(Sender::AnyNode, &self.state.config.cluster_secret, routes)
    }
}

async fn stream(
    State(state): State<Arc<ReplicaState>>,
    Extension(admitted): Extension<AuthorizedPeer>,
    headers: HeaderMap,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Response {
    match upgrade {
        Ok(upgrade) => accept(&state, admitted, &headers, upgrade)
            .await
            .into_response(),
        Err(rejection) => rejection.into_response(),
    }
}

async fn accept(
    state: &Arc<ReplicaState>,
    admitted: AuthorizedPeer,
    headers: &HeaderMap,
    upgrade: WebSocketUpgrade,
) -> Result<Response, Refusal> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let conflict = |text: &str| (StatusCode::CONFLICT, text.to_owned());
    let is_child = Feature::Parents.is_in(text(STREAM).unwrap_or_default());
    let cell = text(CELL)
        .and_then(|cell| cell.parse().ok())
        .filter(|_| is_child);
    let cell = cell.ok_or_else(|| {
        conflict("this node is a replica: name it as a parent, and voters as the upstream")
    })?;
    if !state.config.parents.is_empty() {
        return Err(conflict(
            "this replica has parents itself, so it feeds no other: name one that follows the leaders",
        ));
    }
    let no_leader = || {
        let text = format!("this replica does not hear from a leader of cell {cell}");
        (StatusCode::SERVICE_UNAVAILABLE, text)
    };
    let stream = state.stream(cell).ok_or_else(no_leader)?;
    let children = &state.resources.children;
    if children.of(&stream).len() >= CHILDREN_MAX {
        let text = format!("this replica already has {CHILDREN_MAX} children: add a parent");
        return Err((StatusCode::TOO_MANY_REQUESTS, text));
    }
    let feed = children.feed(&stream);
    let Ok(outbox) = timeout(LEADER_TIMEOUT, catch_up(state, &stream, &feed)).await else {
        // Keep the stream connecting: a distant leader may take longer, and is then ready for the child's retry.
        linger(state, stream);
        return Err(no_leader());
    };
    let leader = outbox.source.as_ref();
    let leader = leader.ok_or_else(|| {
        conflict("the leader's version is too old for parents: upgrade the voters")
    })?;
    let holds = text(HOLDS).and_then(|holds| HeldState::parse(holds.as_bytes()));
    let introduction = Introduction {
        catalogue: holds.map_or(Lineage::Unknown, |holds| {
            feed.lineage(LocalId::CATALOGUE, holds.catalogue)
        }),
        parent: Some(Parent {
            leader: leader.node,
            has_catalogue: stream.holds_catalogue,
        }),
        ..leader.introduction
    };
    let config = ShipperConfig {
        node: state.config.node,
        region: leader.region.clone(),
        regions: state.config.regions.clone(),
        heartbeat: leader.heartbeat,
    };
    let source = ParentSource::new(state, stream, &feed, introduction.term, Arc::clone(&outbox));
    let (threads, metrics) = (
        Arc::clone(&state.resources.threads),
        children.metrics.clone(),
    );
    let shipper = Shipper::of_parent(
        config,
        Box::new(source),
        feed,
        threads,
        outbox.end_token(),
        metrics,
    );
    Ok(Arc::new(shipper).upgrade(introduction, admitted, headers, upgrade))
}

/// Waits until this node has received everything committed before the child connected. Returns the connection to the leader.
///
/// This keeps a child from switching to a partitioned parent. It also shows that a child's newer catalogue is not due to this node's lag.
async fn catch_up(state: &ReplicaState, stream: &CellStream, feed: &Arc<Feed>) -> Arc<Outbox> {
    let catalogue = state
        .catalogue_copy
        .as_ref()
        .filter(|_| stream.holds_catalogue);
    let mut is_first = true;
    loop {
        stream
            .probes
            .wait_for_new_probe(std::mem::take(&mut is_first))
            .await;
        if catalogue.is_none_or(|copy| copy.relay_to(feed))
            && let Some(outbox) = stream.outbox().clone()
        {
            return outbox;
        }
    }
}
