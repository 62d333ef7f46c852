//! Signed tokens that are called back. What that needs is a right to the whole cluster.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use tidemark_protocol::Right;
use tidemark_protocol::node::RevokedToken;

use crate::ask::Ask;
use crate::envelope;
use crate::gateway::Gateway;
use crate::handover::settled;
use crate::metrics::Route;
use crate::primary::at_primary;

/// Those that this node knows of; a moment after the primary does.
pub(crate) async fn list(State(gateway): State<Arc<Gateway>>, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let work = async {
        gateway.node.check_everywhere(Right::Administer)?;
        let now = gateway.handles.clock.unix_ms() / 1000;
        let mut tokens = gateway.node.revoked();
        tokens.retain(|token| token.expires.is_none_or(|expires| expires > now));
        Ok(envelope::success(&tokens, None))
    };
    gateway.answer(Route::Tokens, &head, work).await
}

pub(crate) async fn revoke(State(gateway): State<Arc<Gateway>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let work = async {
        gateway.node.check_everywhere(Right::Administer)?;
        let ask = Ask::read(&head.headers)?;
        let body = gateway.gate.read(&head.headers, body, ask.expires).await?;
        let token = RevokedToken::parse(&body.bytes)?;
        if let Some(response) = at_primary(&gateway, &head, &body.bytes, &ask).await? {
            return Ok(response);
        }
        settled(ask.remaining()?, gateway.node.revoke(token.clone())).await?;
        Ok(envelope::success(&token, None))
    };
    gateway.answer(Route::Tokens, &head, work).await
}
