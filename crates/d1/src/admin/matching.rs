//! Lists the databases whose names match a pattern, for commands that must leave none out.
//!
//! D1's list is unsuitable. Its pages shift when databases come and go, any node may answer it from an old catalogue, and it omits
//! what the token may not see.

use axum::body::Body;
use bytes::Bytes;
use serde::Deserialize;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_protocol::Operation;
use tidemark_protocol::d1::invalid_property;
use tidemark_protocol::pattern::{MatchedDatabase, NamePattern};
use tidemark_router::forwarder::Effect;

use crate::call::{Call, Reply};

#[derive(Deserialize)]
struct Parameters {
    pattern: Option<String>,
    #[serde(default)]
    after: String,
}

pub(crate) async fn list(call: Call<'_>, _: Body) -> Reply {
    let asked: Parameters = call.parameters()?;
    let pattern = asked.pattern.as_deref().unwrap_or("*").parse();
    let pattern: &NamePattern = &pattern.map_err(|error| invalid_property("pattern", error))?;
    let (options, after) = (RequestOptions::read(&call.head.headers)?, &asked.after);
    let list = |options| async move {
        let list = Operation::Match(pattern.clone(), after.clone());
        let matched: Vec<MatchedDatabase> = call.caller.ask(list, &options).await?;
        Ok(envelope::success(&matched, None))
    };
    call.at_home(&Bytes::new(), Effect::Reads, &options, list)
        .await
}
