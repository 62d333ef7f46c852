//! Lists the replicas that have ever connected, or removes one from the list. Both need permission to administer all databases.

use axum::body::Body;
use bytes::Bytes;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_protocol::cluster::KnownReplica;
use tidemark_protocol::d1::invalid_property;
use tidemark_protocol::{NodeId, Operation, Right};
use tidemark_router::forwarder::Effect;

use crate::call::{Call, Reply};

pub(crate) async fn list(call: Call<'_>, _: Body) -> Reply {
    let caller = call.caller;
    caller.check_everywhere(Right::Administer)?;
    let options = RequestOptions::read(&call.head.headers)?;
    let list = |options| async move {
        let replicas: Vec<KnownReplica> = caller.ask(Operation::ListReplicas, &options).await?;
        Ok(envelope::success(&replicas, None))
    };
    call.at_home(&Bytes::new(), Effect::Reads, &options, list)
        .await
}

/// Removes a replica from the list. Idempotent: an unlisted replica is ignored.
pub(crate) async fn forget(call: Call<'_>, _: Body) -> Reply {
    let caller = call.caller;
    caller.check_everywhere(Right::Administer)?;
    let node = call.name()?;
    if NodeId::from_text(node).is_none() {
        return Err(invalid_property(
            "node",
            "a node's id has 16 hexadecimal digits",
        ));
    }
    let options = RequestOptions::read(&call.head.headers)?;
    let forget = |options| async move {
        let forget = Operation::ForgetReplica(node.to_ascii_lowercase());
        let rest: Vec<KnownReplica> = caller.change(forget, &options).await?;
        Ok(envelope::success(&rest, None))
    };
    call.at_home(&Bytes::new(), Effect::Writes, &options, forget)
        .await
}
