//! Measures what each database costs this node, for administrators of all databases.

use std::cmp::Reverse;
use std::time::Duration;

use axum::body::Body;
use serde::Deserialize;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::parse_query;
use tidemark_host::budget::Holder;
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::load::{DatabaseLoad, LoadOrder, LoadReport};
use tidemark_protocol::{DatabaseId, Failure, Right};
use tokio::time::{Instant, sleep};

use crate::api::D1Gateway;
use crate::call::{Call, Reply};
use crate::databases::number;

const SECONDS_DEFAULT: u64 = 2;
const SECONDS_MAX: u64 = 20;
const LIMIT_DEFAULT: u64 = 20;
const LIMIT_MAX: u64 = 1000;

#[derive(Deserialize)]
struct LoadParams {
    seconds: Option<String>,
    #[serde(default)]
    order: LoadOrder,
    limit: Option<String>,
}

/// Measures the load for the requested time, then responds. The request is never forwarded.
pub(crate) async fn measure(call: Call<'_>, _: Body) -> Reply {
    let head = call.head;
    call.caller.check_everywhere(Right::Administer)?;
    let asked: LoadParams = parse_query(head.uri.query().unwrap_or_default())?;
    let seconds = number(
        "seconds",
        asked.seconds.as_deref(),
        SECONDS_DEFAULT,
        SECONDS_MAX,
    )?;
    let limit = number("limit", asked.limit.as_deref(), LIMIT_DEFAULT, LIMIT_MAX)?;
    let options = RequestOptions::read_within(DEADLINE_MAX, &head.headers)?;
    let report = report(call.gateway, Duration::from_secs(seconds));
    let mut report = options.within_deadline(report).await?;
    let databases = &mut report.databases;
    databases.sort_by_key(|it| Reverse(it.load.rank(asked.order)));
    databases.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
    Ok(envelope::success(&report, None))
}

/// Measures the load of each database for `time`. Omits internal databases, and any that left the node meanwhile.
async fn report(gateway: &D1Gateway, time: Duration) -> Result<LoadReport, Failure> {
    let budget = &gateway.environment.budget;
    let pool = &budget.load_measurements;
    let _place = pool.try_reserve(Holder::NODE, 1).ok_or_else(|| {
        let text = format!("{} others measure this node's load; try again", pool.size());
        Failure::overloaded(text).retry_after(time)
    })?;
    let (statements, requests) = (budget.sql_load.measure(), gateway.request_load.measure());
    let began = Instant::now();
    sleep(time).await;
    let (statements, mut loads) = (statements.end(), requests.end());
    let duration_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    for (local, of_statements) in statements {
        let load = loads.entry(gateway.names.uuid_of(local)).or_default();
        load.processor_us += of_statements.processor_us;
        load.rows_read += of_statements.rows_read;
        load.rows_written += of_statements.rows_written;
    }
    let named = |(uuid, load)| {
        let name = gateway.names.name(uuid)?;
        let is_visible = uuid != DatabaseId::CATALOGUE && gateway.names.resolve(&name).is_some();
        is_visible.then_some(DatabaseLoad { uuid, name, load })
    };
    let databases = Vec::from_iter(loads.into_iter().filter_map(named));
    Ok(LoadReport {
        duration_ms,
        total_count: databases.len(),
        databases,
    })
}
