//! Erases databases, and reports what is left of them.

use axum::body::Body;
use bytes::Bytes;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::d1::{invalid_property, parsed};
use tidemark_protocol::erasure::{EraseBody, Erasure, Remains};
use tidemark_protocol::{DatabaseId, Operation, Right};
use tidemark_router::forwarder::Effect;

use crate::api::D1Gateway;
use crate::call::{Call, Reply};

/// Reports whether a database is erased, and which branches it has.
pub(crate) async fn find(call: Call<'_>, _: Body) -> Reply {
    let caller = call.caller;
    caller.check_everywhere(Right::Administer)?;
    let options = RequestOptions::read(&call.head.headers)?;
    let database = call.database()?;
    let find = |options| async move {
        let erasure: Erasure = caller
            .ask(Operation::FindErasure(database.to_owned()), &options)
            .await?;
        Ok(envelope::success(&erasure, None))
    };
    call.at_home(&Bytes::new(), Effect::Reads, &options, find)
        .await
}

/// Erases a database. A retry completes an interrupted erasure, so no request id is needed.
pub(crate) async fn erase(call: Call<'_>, body: Body) -> Reply {
    let (gateway, caller, head) = (call.gateway, call.caller, call.head);
    caller.check_everywhere(Right::Administer)?;
    let uuid: DatabaseId = call.database()?.parse().map_err(|_| {
        let reason = "an erasure takes a UUID, because a name may pass to another database: GET this path to find it";
        invalid_property("database", reason)
    })?;
    let options = RequestOptions::read_within(DEADLINE_MAX, &head.headers)?;
    let body = gateway.read_body(head, body, &options).await?;
    let asked: EraseBody = match body.bytes.trim_ascii() {
        [] => EraseBody::default(),
        json => parsed(json)?,
    };
    let erase = |options| async move {
        let erasure: Erasure = caller
            .change(Operation::Erase(uuid, asked.branches), &options)
            .await?;
        remove_files(gateway, &erasure);
        Ok(envelope::success(&erasure, None))
    };
    call.at_home(&body.bytes, Effect::Writes, &options, erase)
        .await
}

/// Removes this node's leftover data of erased databases, and reports what remains. The request is never forwarded.
pub(crate) async fn remove_remains(call: Call<'_>, body: Body) -> Reply {
    let (gateway, caller, head) = (call.gateway, call.caller, call.head);
    caller.check_everywhere(Right::Administer)?;
    let options = RequestOptions::read(&head.headers)?;
    let body = gateway.read_body(head, body, &options).await?;
    let erasure: Erasure = parsed(&body.bytes)?;
    if !erasure.is_erased {
        return Err(invalid_property("is_erased", "erase the database first"));
    }
    remove_files(gateway, &erasure);
    let mut remains: Remains = caller
        .ask(Operation::RemoveRemains(erasure), &options)
        .await?;
    remains.node = gateway.node.to_string();
    Ok(envelope::success(&remains, None))
}

/// Removes this node's uploads and finished exports of erased databases, without waiting for their links to expire.
fn remove_files(gateway: &D1Gateway, erasure: &Erasure) {
    let links = &mut gateway.transfers.state.lock().links;
    erasure
        .erased
        .iter()
        .for_each(|database| links.forget(database.uuid));
}
