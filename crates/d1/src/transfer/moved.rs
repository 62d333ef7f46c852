//! Finds the import or export job that a client polls, even if the database has moved to another cell.
//!
//! Jobs do not move with their database, so the poll may reach a cell that lacks the job. That cell then polls the leaders of all
//! other cells. This is common, because a move waits for a running import and proceeds as soon as it ends.

use std::time::Duration;

use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::no_database;
use tidemark_gateway::sql_request::ProbeOutcome;
use tidemark_host::{BootInstant, Deadline};
use tidemark_protocol::Failure;
use tidemark_router::forwarder::Effect;

use super::routing::route_export;
use crate::call::DatabaseCall;
use crate::transfer_state::JobsOf;
use crate::transfer_state::jobs::JobStatus;

/// Marks a poll that only the jobs of the receiving cell may answer.
const OWN_JOBS: HeaderName = HeaderName::from_static("tidemark-own-jobs");
/// The timeout for polling the other cells, including their long-poll wait.
const POLL_TIMEOUT: Duration = Duration::from_secs(4);

/// Answers a poll for the job that began at bookmark `at`.
pub(super) async fn poll<K: PartialEq, R: Clone + Send>(
    call: &DatabaseCall<'_>,
    jobs: JobsOf<K, R>,
    at: &str,
    show: impl Fn(Option<JobStatus<R>>) -> Response + Sync,
) -> Result<Response, Failure> {
    let (transfers, options) = (&call.gateway.transfers, &call.options);
    let poll = |database| {
        let job = jobs(&mut transfers.state.lock()).named(database, at, BootInstant::now());
        transfers.poll(jobs, job, call.caller, options)
    };
    if call.head.headers.contains_key(OWN_JOBS) {
        let work = |_| async {
            let unknown = || no_database(&call.database);
            let listing = call.route().listing(options.deadline).await?;
            let database = listing.ok_or_else(unknown)?.entry.uuid;
            let status = poll(database).await?.ok_or_else(unknown)?;
            Ok(show(Some(status)))
        };
        let own = call.gateway.route(call.caller, None);
        return own
            .at_leader(call.head, call.body(), Effect::Reads, options, work)
            .await;
    }
    Ok(match route_export(call, Effect::Reads).await? {
        ProbeOutcome::Forwarded(response) => response,
        ProbeOutcome::Here(database, _) => match poll(database).await? {
            None => poll_other_cells(call).await.unwrap_or_else(|| show(None)),
            status => show(status),
        },
    })
}

async fn poll_other_cells(call: &DatabaseCall<'_>) -> Option<Response> {
    let cells = call.gateway.directory.cells()?;
    let mut head = call.head.clone();
    head.headers
        .insert(OWN_JOBS, HeaderValue::from_static("true"));
    let options = RequestOptions {
        forwarded: false,
        deadline: Deadline::after(POLL_TIMEOUT.min(call.options.deadline.remaining())),
        ..call.options
    };
    let is_replica = call.gateway.health.is_replica();
    let mut answers = FuturesUnordered::new();
    for cell in cells.living().filter(|it| is_replica || it.id != cells.own) {
        let here = |_| async { Err::<Response, _>(no_database(&call.database)) };
        let route = call.gateway.route_to(call.caller, cell.id);
        answers.push(route.at_leader(&head, call.body(), Effect::Reads, &options, here));
    }
    while let Some(answer) = answers.next().await {
        if let Ok(answer) = answer
            && answer.status().is_success()
        {
            return Some(answer);
        }
    }
    None
}
