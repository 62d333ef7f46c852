//! Suggests indexes for a query.

use axum::body::Body;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::statistics::is_cut;
use tidemark_protocol::d1::invalid_property;
use tidemark_protocol::index_advice::{IndexAdvice, IndexAdviceBody};
use tidemark_protocol::{Failure, Operation};
use tidemark_router::forwarder::Effect;

use crate::call::{Call, Reply};

/// The statement is planned hundreds of times, so it must be short.
const SQL_BYTES_MAX: usize = 16 << 10;

pub(crate) async fn suggest(call: Call<'_>, body: Body) -> Reply {
    let (gateway, caller, head) = (call.gateway, call.caller, call.head);
    let name = call.database()?;
    let options = RequestOptions::read(&head.headers)?;
    let body = gateway.read_body(head, body, &options).await?;
    let sql = &parse(&body.bytes)?;
    let route = gateway.route(caller, Some(name));
    let suggest = |options| async move {
        let suggest = Operation::SuggestIndexes(caller.require_id(name, &options)?, sql.clone());
        let advice: IndexAdvice = caller.ask(suggest, &options).await?;
        Ok(envelope::success(&advice, None))
    };
    route
        .at_leader(head, &body.bytes, Effect::Reads, &options, suggest)
        .await
}

fn parse(body: &[u8]) -> Result<String, Failure> {
    let IndexAdviceBody { sql } = IndexAdviceBody::parse(body)?;
    if sql.len() > SQL_BYTES_MAX {
        let reason = format!("has {} bytes; send at most {SQL_BYTES_MAX}", sql.len());
        return Err(invalid_property("sql", reason));
    }
    if is_cut(&sql) {
        let reason = "the statistics kept only the start of this query; send its whole text";
        return Err(invalid_property("sql", reason));
    }
    Ok(sql)
}
