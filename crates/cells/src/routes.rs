//! The HTTP routes for other cells and for replicas. The leader serves them, after verifying that it still leads. Followers serve
//! only the two evidence routes, with which a cell checks whether it was replaced.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Query, Request, State};
use axum::http::HeaderMap;
use axum::response::Response;
use axum::routing::{get, post};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidemark_directory::{Directory, NAMES_PATH, SETTINGS_PATH, not_leader, refusal, reply};
use tidemark_host::Deadline;
use tidemark_net::{BodyError, read_json};
use tidemark_protocol::cluster::{CELL_MAP_PATH, ClusterMap, CommitScope};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{Failure, Node, Term, headers};

use crate::cluster::Cluster;
use crate::evidence::{COLLECTED_PATH, EVIDENCE_PATH};
use crate::failures::{refused, unavailable};
use crate::home_requests::HOME_PATH;
use crate::join::JOIN_PATH;
use crate::voter::Voter;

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
    /// Returns the routes for settings and names, which replicas need too. `node` is this voter.
    pub fn read_routes(self: &Arc<Self>, node: Arc<dyn Node>) -> Router {
        Router::new()
            .route(SETTINGS_PATH, get(settings))
            .route(NAMES_PATH, get(names))
            .route(&format!("{NAMES_PATH}/{{name}}"), get(name))
            .route(CELL_MAP_PATH, get(map))
            .with_state((Arc::clone(self), node))
    }

    /// Returns the routes for the voters of other cells.
    pub fn voter_routes(self: &Arc<Self>) -> Router {
        Router::new()
            .route(HOME_PATH, post(home))
            .route(JOIN_PATH, post(join))
            .route(EVIDENCE_PATH, post(evidence))
            .route(COLLECTED_PATH, post(collected))
            .with_state(Arc::clone(self))
    }

    /// Handles a JSON request, if this node leads the cell that it is addressed to.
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
        match read_request(request.into_body()).await {
            Ok(question) => {
                self.as_leader(term_of, cell, |term| work(term, question))
                    .await
            }
            Err(response) => *response,
        }
    }

    /// Like [`Self::serve`], for a read that a replica may ask for too.
    async fn serve_read<A: Serialize>(
        &self,
        headers: &HeaderMap,
        read: impl Future<Output = Result<A, Failure>>,
    ) -> Response {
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
        let term = match term_if_leading(&*self.voter, &self.directory, cell, serving()) {
            Ok(term) => term,
            Err(refusal) => return *refusal,
        };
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

/// Returns `term`, in which this voter leads. Refuses a request if there is none, or if it is addressed to another cell.
pub fn term_if_leading(
    voter: &dyn Voter,
    directory: &Directory,
    addressed: Option<CellId>,
    term: Option<Term>,
) -> Result<Term, Box<Response>> {
    // The address now belongs to a voter of another cell.
    if let Some(cell) = addressed.filter(|cell| *cell != directory.own()) {
        let cells = directory.cells();
        let voter = cells.and_then(|cells| cells.all.get(&cell)?.voters.first().cloned());
        return Err(not_leader(voter.map(|voter| (voter.node, voter.url))).into());
    }
    term.ok_or_else(|| not_leader(voter.other_leader()).into())
}

pub(crate) async fn read_request<Q: DeserializeOwned>(body: Body) -> Result<Q, Box<Response>> {
    let request = read_json(body, REQUEST_BYTES_MAX, BODY_TIMEOUT).await;
    request.map_err(|error| match error {
        BodyError::Malformed(_) => refusal(refused(format!("malformed request: {error}"))).into(),
        BodyError::Late(_) | BodyError::Broken(_) => {
            refusal(unavailable("the request did not arrive whole")).into()
        }
    })
}

/// Returns the cell for which another node's request is meant.
pub fn addressed_cell(headers: &HeaderMap) -> Option<CellId> {
    headers.get(headers::CELL)?.to_str().ok()?.parse().ok()
}

/// Serves the cluster settings. Any cell does, because a new replica uses them to find its upstream's cell.
async fn settings(State((cluster, _)): Shared, Query(asked): Query<Parameters>) -> Response {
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

async fn home(State(cluster): State<Arc<Cluster>>, request: Request) -> Response {
    let answer = |term, message| cluster.answer(term, message);
    cluster.serve(Cluster::leader_term, request, answer).await
}

async fn evidence(State(cluster): State<Arc<Cluster>>, body: Body) -> Response {
    match read_request(body).await {
        Ok(_) if cluster.position().is_err() => not_leader(None),
        Ok(inquiry) => reply(cluster.evidence(inquiry).await),
        Err(response) => *response,
    }
}

async fn collected(State(cluster): State<Arc<Cluster>>, body: Body) -> Response {
    match read_request(body).await {
        Ok(inquiry) => reply(cluster.evidence_against(&inquiry)),
        Err(response) => *response,
    }
}

async fn join(State(cluster): State<Arc<Cluster>>, request: Request) -> Response {
    let admit = |term, join| Arc::clone(&cluster).admit(term, join);
    cluster.serve(Cluster::serving, request, admit).await
}
