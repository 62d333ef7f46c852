//! Reports the status of this node and of the cluster.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Query;
use serde::{Deserialize, Serialize};
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_protocol::cluster::{CELL_MAP_PATH, CLUSTER_PATH};
use tidemark_protocol::node::{NodeStatus, RefusedSource};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{DatabaseId, Failure, Reads, Region, Right};
use tokio::time::timeout;

use super::map::put_neighbours_first;
use crate::api::D1Gateway;
use crate::call::{Call, Reply};

/// How long a node tries to catch up with a database's settings. `db edit` waits a little longer for each answer.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(8);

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
    let status = async {
        Ok(match reads {
            Some(_) => gateway.health.summary().await,
            None => caller.status().await,
        })
    };
    let status = Status {
        status: options.within_deadline(status).await?,
        refused: gateway.health.refused(),
        cell_id: gateway.directory.cells().map(|cells| cells.own),
        parent: gateway.health.parent(),
        reads,
        lags,
    };
    Ok(envelope::success(&status, None))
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
