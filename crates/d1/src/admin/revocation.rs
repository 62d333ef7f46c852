//! Lists and revokes signed tokens. Both need permission to administer all databases.

use axum::extract::Request;
use axum::response::Response;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::metrics::Route;
use tidemark_protocol::node::RevokedToken;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{Operation, Right};
use tidemark_router::forwarder::Effect;

use crate::api::Shared;

/// Lists the revoked tokens from this node's state, which may lag slightly behind the leader's.
pub(crate) async fn list(gateway: Shared, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let caller = &gateway.caller(Route::Tokens, &head);
    let work = async {
        let now = gateway.environment.clock.unix_ms() / 1000;
        let mut tokens = caller.revoked()?;
        tokens.retain(|token| token.expires.is_none_or(|expires| expires > now));
        Ok(envelope::success(&tokens, None))
    };
    gateway.answer(caller, &head, work).await
}

pub(crate) async fn revoke(gateway: Shared, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let caller = &gateway.caller(Route::Tokens, &head);
    let work = async {
        caller.check_everywhere(Right::Administer)?;
        let options = RequestOptions::read(&head.headers)?;
        let body = gateway.read_body(&head, body, &options).await?;
        let token = &RevokedToken::parse(&body.bytes)?;
        gateway.check_identifier(&token.id)?;
        let revoke = |options| async move {
            let () = caller
                .change(Operation::Revoke(token.clone()), &options)
                .await?;
            Ok(envelope::success(token, None))
        };
        let home = gateway.route_to(caller, CellId::HOME);
        home.at_leader(&head, &body.bytes, Effect::Writes, &options, revoke)
            .await
    };
    gateway.answer(caller, &head, work).await
}
