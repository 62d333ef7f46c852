//! Reports the status of this node and of the cluster.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Query;
use futures_util::stream;
use serde::{Deserialize, Serialize};
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_protocol::cluster::{CELL_MAP_PATH, CLUSTER_PATH};
use tidemark_protocol::d1::invalid_property;
use tidemark_protocol::node::{NodeStatus, RefusedSource};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{DatabaseId, Failure, LocalId, Reads, Region, Right};
use tokio::time::timeout;

use super::long_answer::with_databases;
use super::map::put_neighbours_first;
use crate::api::D1Gateway;
use crate::call::{Call, Reply};

/// How long a node tries to catch up with a database's settings. `db edit` waits a little longer for each answer.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(8);
/// The most databases on one page of the status.
const PAGE_MAX: usize = 10_000;

/// Adds fields to [`NodeStatus`]. Adding them there would break client code that lists all of its fields.
#[derive(Serialize)]
struct Status {
    #[serde(flatten)]
    status: NodeStatus,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    refused: Vec<RefusedSource>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cell_id: Option<CellId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    parent: Option<String>,
    /// The setting that this node applies to the database in `reads_of`. See [`applied_reads`].
    #[serde(skip_serializing_if = "Option::is_none")]
    reads: Option<Option<Reads>>,
    /// This node may still go through earlier values of that setting.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    lags: bool,
    /// The value of `after` for the next page. It is absent on the last.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<LocalId>,
}

/// The values are kept as text, so that an invalid one gets our own error message.
#[derive(Deserialize)]
struct PageQuery {
    limit: Option<String>,
    after: Option<String>,
}

#[derive(Deserialize)]
struct StatusQuery {
    reads_of: DatabaseId,
    /// The name of that database. A node that lags may have a deleted database under it.
    name: Option<String>,
    /// The cell of that database, if there are several.
    cell: Option<u32>,
}

#[derive(Deserialize)]
struct MapQuery {
    near: Region,
}

/// Returns this node's status. The request is never forwarded.
pub(crate) async fn status(call: Call<'_>, _: Body) -> Reply {
    let (gateway, caller, head) = (call.gateway, call.caller, call.head);
    let options = RequestOptions::read(&head.headers)?;
    let (mut reads, mut lags) = (None, false);
    if let Ok(Query(query)) = Query::<StatusQuery>::try_from_uri(&head.uri) {
        let applied;
        (applied, lags) = applied_reads(gateway, caller, &query).await?;
        reads = Some(applied);
    }
    let (limit, after) = read_page(call)?;
    let wanted = if reads.is_some() {
        0
    } else {
        limit.unwrap_or(PAGE_MAX)
    };
    let status = async {
        // One more shows whether there is a next page.
        let page = caller.statuses(after, wanted + wanted.min(1)).await;
        Ok((gateway.health.summary().await, page))
    };
    let (mut status, mut page) = options.within_deadline(status).await?;
    let is_last = page.len() <= wanted;
    page.truncate(wanted);
    let next = page.last().filter(|_| !is_last).map(|(place, _)| *place);
    status.databases = page.into_iter().map(|(_, status)| status).collect();
    let mut status = Status {
        status,
        refused: gateway.health.refused(),
        cell_id: gateway.directory.cells().map(|cells| cells.own),
        parent: gateway.health.parent(),
        reads,
        lags,
        next,
    };
    let Some(after) = status.next.take_if(|_| limit.is_none()) else {
        return Ok(envelope::success(&status, None));
    };
    // Each page is read when the answer reaches it, so a million databases take little memory.
    let state = (Arc::clone(gateway), caller.detach(), Some(after));
    let later = stream::unfold(state, async |(gateway, detached, after)| {
        let caller = gateway.guard.attach(detached);
        let page = caller.statuses(Some(after?), PAGE_MAX).await;
        let after = page.get(PAGE_MAX - 1).map(|(place, _)| *place);
        let page = page.into_iter().map(|(_, status)| status).collect();
        Some((Ok(page), (Arc::clone(&gateway), caller.detach(), after)))
    });
    let first = std::mem::take(&mut status.status.databases);
    Ok(with_databases(&status, first, later))
}

fn read_page(call: Call<'_>) -> Result<(Option<usize>, Option<LocalId>), Failure> {
    let PageQuery { limit, after } = call.parameters()?;
    let limit = limit.map(|text| {
        let reason = || format!("'{text}' is not a number from 0 to {PAGE_MAX}");
        let limit = text.parse().ok().filter(|limit| *limit <= PAGE_MAX);
        limit.ok_or_else(|| invalid_property("limit", reason()))
    });
    let after = after.map(|text| {
        let reason = |_| format!("'{text}' is not the `next` of an earlier page");
        text.parse()
            .map_err(|error| invalid_property("after", reason(error)))
    });
    Ok((limit.transpose()?, after.transpose()?))
}

/// Returns the setting `reads` that this node applies to a database from now on, and whether the node lags. `None` means that it
/// forwards all reads of the database.
async fn applied_reads(
    gateway: &D1Gateway,
    caller: &Caller<'_>,
    query: &StatusQuery,
) -> Result<(Option<Reads>, bool), Failure> {
    let (names, name) = (&gateway.names, query.name.as_deref());
    let by_uuid = || names.resolve(&query.reads_of.to_string());
    let known = || name.and_then(|name| names.resolve(name)).or_else(by_uuid);
    caller.check(known().unwrap_or(query.reads_of), Right::Administer)?;
    let is_own = (gateway.directory.cells()).is_none_or(|cells| query.cell == Some(cells.own.0));
    let catching_up = names.catch_up(query.reads_of, name, is_own);
    let caught_up = timeout(CATCH_UP_TIMEOUT, catching_up).await;
    let lags = !matches!(caught_up, Ok(Ok(())))
        || (by_uuid().is_none() && is_own && names.has_catalogue());
    Ok(match lags {
        // The earlier values may include `session`, and commands of 0.4.0 look only at the setting.
        true => (Some(Reads::Session), true),
        false => (known().map(|it| names.reads(it)), false),
    })
}

/// Returns the leader's map of the cluster, or this node's if the leader does not answer.
pub(crate) async fn cluster(call: Call<'_>, _: Body) -> Reply {
    let (gateway, caller, head) = (call.gateway, call.caller, call.head);
    let query = Query::<MapQuery>::try_from_uri(&head.uri);
    let near = query.map_or_else(|_| gateway.region.clone(), |query| query.0.near);
    // Pass on the client's region, so that the leader sorts the map for it.
    let uri = format!("{CLUSTER_PATH}?near={near}").parse();
    let mut forwarded = head.clone();
    forwarded.uri = uri.expect("the name of a region needs no escaping");
    let options = RequestOptions::read(&head.headers)?;
    // Try the leader first. If that fails for any reason, build the map from this node's own state.
    if !options.forwarded
        && let Ok(Some(response)) = gateway
            .route(caller, None)
            .forward_read(&forwarded, &options)
            .await
        && response.status().is_success()
    {
        return Ok(response);
    }
    let map = async { Ok(caller.map(gateway.url.as_deref()).await) };
    let mut map = options.within_deadline(map).await?;
    if let Some(cells) = gateway.directory.cells() {
        let ask = |cell, deadline| {
            let directory = Arc::clone(&gateway.directory);
            async move { directory.get(cell, CELL_MAP_PATH, deadline).await }
        };
        let left = options.deadline.remaining();
        let commits = gateway.maps.join(&mut map, &cells, left, ask).await;
        // The other cells' counts cover all their databases, so add them only if the caller may see all.
        if caller.sees_all() {
            map.commits += commits;
        }
    }
    put_neighbours_first(&mut map, &near);
    Ok(envelope::success(&map, None))
}
