//! The HTTP routes for other cells and for replicas. The leader serves them, after verifying that it still leads. Followers serve
//! only the two evidence routes, with which a cell checks whether it was replaced.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Path, Query, Request, State};
use axum::http::HeaderMap;
use axum::response::Response;
use axum::routing::{get, post};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidemark_directory::{NAMES_PATH, SETTINGS_PATH, not_leader, refusal, reply};
use tidemark_host::Deadline;
use tidemark_net::unauthorized;
use tidemark_protocol::cluster::{CELL_MAP_PATH, ClusterMap, CommitScope};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{Failure, Node, Term, headers};
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::evidence::{COLLECTED_PATH, EVIDENCE_PATH};
use crate::failures::{refused, unavailable};
use crate::home_requests::HOME_PATH;
use crate::join::JOIN_PATH;

const REQUEST_BYTES_MAX: usize = 16 << 20;
/// The timeout for reading a request's body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for confirming leadership. The sender then tries another voter.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

type Shared = State<(Arc<Cluster>, Arc<dyn Node>)>;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Parameters {
    after: String,
    prefix: String,
    local: bool,
    deleted: bool,
    cells: bool,
}

impl Cluster {
    /// Returns the routes for settings, names and the home. `node` is this voter.
    pub fn routes(self: &Arc<Self>, node: Arc<dyn Node>) -> Router {
        Router::new()
            .route(SETTINGS_PATH, get(settings))
            .route(NAMES_PATH, get(names))
            .route(&format!("{NAMES_PATH}/{{name}}"), get(name))
            .route(CELL_MAP_PATH, get(map))
            .route(HOME_PATH, post(home))
            .route(JOIN_PATH, post(join))
            .route(EVIDENCE_PATH, post(evidence))
            .route(COLLECTED_PATH, post(collected))
            .with_state((Arc::clone(self), node))
    }

    /// Handles a JSON request, if it has the cluster secret and this node leads the cell that it is addressed to.
    pub(crate) async fn serve<Q, A, F>(
        &self,
        term_of: fn(&Self) -> Option<Term>,
        request: Request,
        work: impl FnOnce(Term, Q) -> F,
    ) -> Response
    where
        Q: DeserializeOwned,
        A: Serialize,
        F: Future<Output = Result<A, Failure>>,
    {
        let cell = addressed_cell(request.headers());
        match self.read_request(request).await {
            Ok(question) => {
                self.as_leader(term_of, cell, |term| work(term, question))
                    .await
            }
            Err(response) => *response,
        }
    }

    /// Checks a request's cluster secret, and parses its JSON body.
    pub(crate) async fn read_request<Q: DeserializeOwned>(
        &self,
        request: Request,
    ) -> Result<Q, Box<Response>> {
        let (head, body) = request.into_parts();
        if self.config.secret.admit(&head.headers).is_none() {
            return Err(unauthorized().into());
        }
        let Ok(Ok(body)) = timeout(BODY_TIMEOUT, to_bytes(body, REQUEST_BYTES_MAX)).await else {
            let text = "the request did not arrive whole";
            return Err(refusal(unavailable(text)).into());
        };
        serde_json::from_slice(&body).map_err(|error| {
            let text = format!("malformed request: {error}");
            refusal(refused(text)).into()
        })
    }

    /// Like [`Self::serve`], for a read that a replica may ask for too.
    async fn serve_read<A: Serialize>(
        &self,
        headers: &HeaderMap,
        read: impl Future<Output = Result<A, Failure>>,
    ) -> Response {
        if self.config.secret.admit_replica(headers).is_none() {
            return unauthorized();
        }
        self.as_leader(Self::serving, addressed_cell(headers), |_| read)
            .await
    }

    async fn as_leader<A: Serialize, F: Future<Output = Result<A, Failure>>>(
        &self,
        term_of: fn(&Self) -> Option<Term>,
        cell: Option<CellId>,
        work: impl FnOnce(Term) -> F,
    ) -> Response {
        let serving = || term_of(self);
        let elsewhere = || not_leader(self.voter.other_leader());
        let Some(term) = serving() else {
            return elsewhere();
        };
        if let Some(cell) = cell.filter(|cell| *cell != self.own()) {
            let cells = self.directory.cells();
            let voter = cells.and_then(|cells| cells.all.get(&cell)?.voters.first().cloned());
            return not_leader(voter.map(|voter| (voter.node, voter.url)));
        }
        if !self
            .voter
            .confirm(term, Deadline::after(CONFIRM_TIMEOUT))
            .await
        {
            return elsewhere();
        }
        match self.ok_unless_replaced(work(term).await).await {
            Err(_) if serving() != Some(term) => elsewhere(),
            result => reply(result),
        }
    }
}

fn addressed_cell(headers: &HeaderMap) -> Option<CellId> {
    headers.get(headers::CELL)?.to_str().ok()?.parse().ok()
}

/// Serves the cluster settings. Any cell does, because a new replica uses them to find its upstream's cell.
async fn settings(
    State((cluster, _)): Shared,
    Query(asked): Query<Parameters>,
    headers: HeaderMap,
) -> Response {
    if cluster.config.secret.admit_replica(&headers).is_none() {
        return unauthorized();
    }
    if !cluster.wait_for_settings(&asked.after).await {
        return not_leader(cluster.voter.other_leader());
    }
    cluster
        .as_leader(Cluster::serving, None, |_| async { cluster.settings() })
        .await
}

async fn names(
    State((cluster, _)): Shared,
    Query(asked): Query<Parameters>,
    headers: HeaderMap,
) -> Response {
    let page = cluster.names_after(&asked.prefix, &asked.after);
    cluster.serve_read(&headers, page).await
}

async fn name(
    State((cluster, node)): Shared,
    Path(name): Path<String>,
    Query(asked): Query<Parameters>,
    headers: HeaderMap,
) -> Response {
    let found = async {
        if asked.cells && !cluster.directory.has_cells() {
            let text = "the node at the home's address knows no other cell; if it has lost its disk, recover the home";
            return Err(unavailable(text));
        }
        match (asked.local, asked.deleted) {
            (true, _) => cluster.find_local(name.parse().ok()).await,
            (false, true) => cluster.locate_deleted(name.parse().ok()).await,
            (false, false) => cluster.whereabouts(&*node, &name).await,
        }
    };
    cluster.serve_read(&headers, found).await
}

async fn map(State((cluster, node)): Shared, headers: HeaderMap) -> Response {
    let map = async {
        let (status, commits) = (node.summary().await, node.commits(CommitScope::All).await);
        let map = ClusterMap::drawn(&status, commits, node.cluster(), None);
        Ok(map.with_children(&node.children()))
    };
    cluster.serve_read(&headers, map).await
}

async fn home(State((cluster, _)): Shared, request: Request) -> Response {
    let answer = |term, message| cluster.answer(term, message);
    cluster.serve(Cluster::leader_term, request, answer).await
}

async fn evidence(State((cluster, _)): Shared, request: Request) -> Response {
    match cluster.read_request(request).await {
        Ok(_) if cluster.position().is_err() => not_leader(None),
        Ok(inquiry) => reply(cluster.evidence(inquiry).await),
        Err(response) => *response,
    }
}

async fn collected(State((cluster, _)): Shared, request: Request) -> Response {
    match cluster.read_request(request).await {
        Ok(inquiry) => reply(cluster.evidence_against(&inquiry)),
        Err(response) => *response,
    }
}

async fn join(State((cluster, _)): Shared, request: Request) -> Response {
    let admit = |term, join| Arc::clone(&cluster).admit(term, join);
    cluster.serve(Cluster::serving, request, admit).await
}
