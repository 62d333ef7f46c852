//! The route that compares two states of a database, or a database with another one in its cell.

use axum::body::Body;
use serde::Deserialize;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_host::budget::Work;
use tidemark_protocol::d1::invalid_property;
use tidemark_protocol::difference::{CompareQuery, Comparison, LISTED_ROWS_MAX};
use tidemark_protocol::{DatabaseId, Failure, Operation};
use tidemark_router::forwarder::Effect;

use super::{count, memory, moment};
use crate::call::{Call, DatabaseCall, Reply};

#[derive(Deserialize)]
struct Parameters {
    from_database: Option<String>,
    from: Option<String>,
    to: Option<String>,
    table: Option<String>,
    rows: Option<String>,
}

pub(crate) async fn compare(call: Call<'_>, body: Body) -> Reply {
    let call = &DatabaseCall::read_open_ended(call, body).await?;
    let asked: Parameters = call.parameters()?;
    let query = &CompareQuery {
        from_database: asked.from_database,
        from: asked.from.map(|it| moment("from", &it)).transpose()?,
        to: asked.to.map(|it| moment("to", &it)).transpose()?,
        table: asked.table,
        rows: count("rows", asked.rows.as_deref(), LISTED_ROWS_MAX)?,
    };
    call.at_leader(Effect::Reads, |options| async move {
        let database = call.require_id(&options)?;
        let other = find_other(call, query, &options).await?.unwrap_or(database);
        let compare = Operation::Compare(database, other, query.clone());
        let comparison: Comparison = call.caller.ask(compare, &options).await?;
        let memory = memory::for_answer(call.gateway, database, Work::COMPARISON);
        memory::success(comparison, memory)
    })
    .await
}

/// Returns the database that has the first state, or `None` for the one in the path.
async fn find_other(
    call: &DatabaseCall<'_>,
    query: &CompareQuery,
    options: &RequestOptions,
) -> Result<Option<DatabaseId>, Failure> {
    let (name, what) = match &query.from_database {
        Some(name) => (name.clone(), format!("'{name}'")),
        None if query.from.is_some() => return Ok(None),
        None => {
            let parent = call.info(options).await?.and_then(|it| it.parent);
            let reason =
                "the database is no branch, so name the state or the database to compare it with";
            let parent = parent.ok_or_else(|| invalid_property("from", reason))?;
            (parent.to_string(), format!("the parent {parent}"))
        }
    };
    let found = options
        .within_deadline(call.caller.database(&name, options))
        .await?;
    let reason = format!(
        "{what} is no database in this database's cell. It may have been moved or deleted. A branch's own changes are those from its first state, 1.1"
    );
    let found = found.filter(|it| it.uuid != DatabaseId::CATALOGUE);
    Ok(Some(
        found
            .ok_or_else(|| invalid_property("from_database", reason))?
            .uuid,
    ))
}
