//! Routes import and export requests to the database's leader.
//!
//! Routing runs a trivial read, which also yields the bookmark of the newest state. An export that accepts stale data can run locally
//! instead: see [`route_export`].

use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::sql_request::{ProbeOutcome, probe};
use tidemark_protocol::lease::NOT_UNDER_LEASE;
use tidemark_protocol::{Failure, Freshness, OnMiss, ReadContract};
use tidemark_router::forwarder::Effect;

use crate::call::DatabaseCall;

/// Forwards the request unless this node leads.
pub(super) async fn route_to_leader(
    call: &DatabaseCall<'_>,
    effect: Effect,
) -> Result<ProbeOutcome, Failure> {
    route_by(ReadContract::Primary, NOT_UNDER_LEASE, call, effect).await
}

/// Like [`route_to_leader`], but exports locally if the client accepts any state (`first-unconstrained` with `OnMiss::Stale`).
pub(super) async fn route_export(
    call: &DatabaseCall<'_>,
    effect: Effect,
) -> Result<ProbeOutcome, Failure> {
    let options = &call.options;
    let takes_any = options.read == ReadContract::FirstUnconstrained
        && options.freshness == Freshness::Any
        && options.on_miss == OnMiss::Stale;
    if takes_any {
        return route_by(options.read, options.on_miss, call, effect).await;
    }
    route_to_leader(call, effect).await
}

async fn route_by(
    read: ReadContract,
    on_miss: OnMiss,
    call: &DatabaseCall<'_>,
    effect: Effect,
) -> Result<ProbeOutcome, Failure> {
    let options = RequestOptions {
        read,
        on_miss,
        ..call.options
    };
    let (gateway, head, body) = (call.gateway, call.head, call.body());
    let (caller, database) = (call.caller, &call.database);
    probe(gateway, caller, head, body, database, effect, &options).await
}
