//! Lists the databases whose names match a pattern, for commands that must leave none out.
//!
//! D1's list is unsuitable. Its pages shift when databases come and go, any node may answer it from an old catalogue, and it omits
//! what the token may not see.

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request};
use axum::response::Response;
use bytes::Bytes;
use serde::Deserialize;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::metrics::Route;
use tidemark_protocol::d1::{invalid_property, malformed};
use tidemark_protocol::pattern::{MatchedDatabase, NamePattern};
use tidemark_protocol::{CellId, Operation};
use tidemark_router::forwarder::Effect;

use crate::api::Shared;

#[derive(Deserialize)]
pub(crate) struct Parameters {
    pattern: Option<String>,
    #[serde(default)]
    after: String,
}

pub(crate) async fn list(
    gateway: Shared,
    query: Result<Query<Parameters>, QueryRejection>,
    request: Request,
) -> Response {
    let (head, _) = request.into_parts();
    let caller = &gateway.caller(Route::List, &head);
    let work = async {
        let Query(asked) = query.map_err(|rejection| malformed(&rejection.body_text()))?;
        let pattern = asked.pattern.as_deref().unwrap_or("*").parse();
        let pattern: &NamePattern = &pattern.map_err(|error| invalid_property("pattern", error))?;
        let (options, after) = (RequestOptions::read(&head.headers)?, &asked.after);
        let list = |options| async move {
            let list = Operation::Match(pattern.clone(), after.clone());
            let matched: Vec<MatchedDatabase> = caller.ask(list, &options).await?;
            Ok(envelope::success(&matched, None))
        };
        let route = gateway.route_to(caller, CellId::HOME);
        route
            .at_leader(&head, &Bytes::new(), Effect::Reads, &options, list)
            .await
    };
    gateway.answer(caller, &head, work).await
}
