//! Lists the replicas that have ever connected, or removes one from the list. Both need permission to administer all databases.

use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::{self, NamePath};
use tidemark_gateway::metrics::Route;
use tidemark_protocol::cluster::KnownReplica;
use tidemark_protocol::d1::invalid_property;
use tidemark_protocol::{CellId, NodeId, Operation, Right};
use tidemark_router::forwarder::Effect;

use crate::api::Shared;

pub(crate) async fn list(gateway: Shared, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let caller = &gateway.caller(Route::Status, &head);
    let work = async {
        caller.check_everywhere(Right::Administer)?;
        let options = RequestOptions::read(&head.headers)?;
        let list = |options| async move {
            let replicas: Vec<KnownReplica> = caller.ask(Operation::ListReplicas, &options).await?;
            Ok(envelope::success(&replicas, None))
        };
        let home = gateway.route_to(caller, CellId::HOME);
        home.at_leader(&head, &Bytes::new(), Effect::Reads, &options, list)
            .await
    };
    gateway.answer(caller, &head, work).await
}

/// Removes a replica from the list. Idempotent: an unlisted replica is ignored.
pub(crate) async fn forget(gateway: Shared, path: NamePath, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let caller = &gateway.caller(Route::Delete, &head);
    let work = async {
        caller.check_everywhere(Right::Administer)?;
        let node: String = paths::variables(path)?;
        if NodeId::from_text(&node).is_none() {
            return Err(invalid_property(
                "node",
                "a node's id has 16 hexadecimal digits",
            ));
        }
        let (node, options) = (&node, RequestOptions::read(&head.headers)?);
        let forget = |options| async move {
            let forget = Operation::ForgetReplica(node.to_ascii_lowercase());
            let rest: Vec<KnownReplica> = caller.change(forget, &options).await?;
            Ok(envelope::success(&rest, None))
        };
        let home = gateway.route_to(caller, CellId::HOME);
        home.at_leader(&head, &Bytes::new(), Effect::Writes, &options, forget)
            .await
    };
    gateway.answer(caller, &head, work).await
}
