//! Reports the usage of databases that this node has counted.

use axum::body::Body;
use serde::Deserialize;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::usage::Day;
use tidemark_protocol::d1::invalid_property;
use tidemark_protocol::{Failure, Right};

use super::long_answer::with_databases;
use crate::call::{Call, Reply};

#[derive(Deserialize)]
struct Parameters {
    since: Option<String>,
}

/// Reports what this node has counted on one day. The request is never forwarded.
pub(crate) async fn report(call: Call<'_>, _: Body) -> Reply {
    call.caller.check_everywhere(Right::Administer)?;
    let asked: Parameters = call.parameters()?;
    let since = asked.since.map(|text| {
        let reason = format!("'{text}' is not a day such as 2026-12-31");
        Day::parse(&text).ok_or_else(|| invalid_property("since", reason))
    });
    let (since, options) = (
        since.transpose()?,
        RequestOptions::read(&call.head.headers)?,
    );
    let counter = call.gateway.guard.usage.as_ref();
    let counter = counter.ok_or_else(|| Failure::bad_request("this node counts no usage"))?;
    let report = async {
        let unread = |error| {
            Failure::unavailable(format!(
                "this node's usage cannot be saved or read: {error}"
            ))
        };
        counter.report(since).await.map_err(unread)
    };
    let (mut usage, later) = options.within_deadline(report).await?;
    let first = std::mem::take(&mut usage.databases);
    Ok(with_databases(&usage, first, later))
}
