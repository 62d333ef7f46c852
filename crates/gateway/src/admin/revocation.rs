//! Lists and revokes signed tokens. Both need the right to administer all databases.

use axum::extract::Request;
use axum::response::Response;
use tidemark_protocol::Right;
use tidemark_protocol::node::RevokedToken;
use tidemark_protocol::placement::CellId;

use crate::gateway::Shared;
use crate::http::envelope;
use crate::http::options::RequestOptions;
use crate::metrics::Route;
use crate::route::forwarder::Effect;
use crate::route::outcome::await_outcome;

/// Lists the revoked tokens that this node knows of. It learns of them a moment after the leader.
pub(crate) async fn list(gateway: Shared, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let work = async {
        gateway.node.check_everywhere(Right::Administer)?;
        let now = gateway.environment.clock.unix_ms() / 1000;
        let mut tokens = gateway.node.revoked();
        tokens.retain(|token| token.expires.is_none_or(|expires| expires > now));
        Ok(envelope::success(&tokens, None))
    };
    gateway.answer(Route::Tokens, &head, work).await
}

pub(crate) async fn revoke(gateway: Shared, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let work = async {
        gateway.node.check_everywhere(Right::Administer)?;
        let options = RequestOptions::read(&head.headers)?;
        let body = gateway.read_body(&head, body, &options).await?;
        let token = RevokedToken::parse(&body.bytes)?;
        let revoke = |_| async {
            await_outcome(options.remaining()?, gateway.node.revoke(token.clone())).await?;
            Ok(envelope::success(&token, None))
        };
        let home = gateway.route_to(CellId::HOME);
        home.at_leader(&head, &body.bytes, Effect::Writes, &options, revoke)
            .await
    };
    gateway.answer(Route::Tokens, &head, work).await
}
