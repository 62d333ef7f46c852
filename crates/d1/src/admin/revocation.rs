//! Lists and revokes signed tokens. Both need permission to administer all databases.

use axum::body::Body;
use serde::Deserialize;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_protocol::d1::parsed;
use tidemark_protocol::node::RevokedToken;
use tidemark_protocol::{Operation, Right};
use tidemark_router::forwarder::Effect;

use crate::call::{Call, Reply};

/// The part of a request that is checked, but not stored.
#[derive(Deserialize)]
struct Whole {
    token: Option<String>,
}

/// Lists the revoked tokens from this node's state, which may lag slightly behind the leader's.
pub(crate) async fn list(call: Call<'_>, _: Body) -> Reply {
    let now = call.gateway.environment.clock.unix_ms() / 1000;
    let mut tokens = call.caller.revoked()?;
    tokens.retain(|token| token.expires.is_none_or(|expires| expires > now));
    Ok(envelope::success(&tokens, None))
}

pub(crate) async fn revoke(call: Call<'_>, body: Body) -> Reply {
    let (gateway, caller, head) = (call.gateway, call.caller, call.head);
    caller.check_everywhere(Right::Administer)?;
    let options = RequestOptions::read(&head.headers)?;
    let body = gateway.read_body(head, body, &options).await?;
    let token = &RevokedToken::parse(&body.bytes)?;
    gateway.check_identifier(&token.id)?;
    if let Some(whole) = parsed::<Whole>(&body.bytes)?.token {
        gateway.check_revocable(&whole)?;
    }
    let revoke = |options| async move {
        let () = caller
            .change(Operation::Revoke(token.clone()), &options)
            .await?;
        Ok(envelope::success(token, None))
    };
    call.at_home(&body.bytes, Effect::Writes, &options, revoke)
        .await
}
