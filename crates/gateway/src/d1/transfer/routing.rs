//! Finds the node that answers a request about an import or an export.
//!
//! That is the node with the database's newest state. A trivial read at the leader finds it, and returns that state's
//! bookmark. Only an export can ask for an older state: see [`route_export`].

use axum::response::Response;
use tidemark_protocol::{Bookmark, DatabaseId, Failure, Freshness, OnMiss, ReadContract};
use tidemark_router::forwarder::Effect;

use crate::database_call::DatabaseCall;
use crate::http::options::RequestOptions;
use crate::sql_request::{Probed, probe};

/// This says whether this node or another one answers a request.
pub(super) enum Routed {
    /// This node answers, from this state.
    Here(DatabaseId, Bookmark),
    Forwarded(Response),
}

/// Forwards the request unless this node leads.
pub(super) async fn route_to_leader(
    call: &DatabaseCall<'_>,
    effect: Effect,
) -> Result<Routed, Failure> {
    route_by(ReadContract::Primary, call, effect).await
}

/// Like [`route_to_leader`], but keeps the export here for a client that takes any state: `first-unconstrained`, and
/// stale on a miss.
pub(super) async fn route_export(
    call: &DatabaseCall<'_>,
    effect: Effect,
) -> Result<Routed, Failure> {
    let options = &call.options;
    let takes_any = options.read == ReadContract::FirstUnconstrained
        && options.freshness == Freshness::Any
        && options.on_miss == OnMiss::Stale;
    if takes_any {
        return route_by(options.read, call, effect).await;
    }
    route_to_leader(call, effect).await
}

async fn route_by(
    read: ReadContract,
    call: &DatabaseCall<'_>,
    effect: Effect,
) -> Result<Routed, Failure> {
    let options = RequestOptions {
        read,
        ..call.options
    };
    let (gateway, head, body) = (call.gateway, call.head, call.body());
    match probe(
        gateway,
        call.caller,
        head,
        body,
        &call.database,
        effect,
        &options,
    )
    .await?
    {
        Probed::Forwarded(response) => Ok(Routed::Forwarded(response)),
        Probed::Here(database, bookmark) => Ok(Routed::Here(database, bookmark)),
    }
}
