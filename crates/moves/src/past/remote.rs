//! History requests, from a voter to another cell's leader: `POST /tidemark/v1/cell/past`.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidemark_cells::{addressed_cell, term_if_leading};
use tidemark_directory::{Directory, not_leader, refusal, reply};
use tidemark_history::{REMOTE_PAGES_MAX, RemoteState};
use tidemark_host::{Deadline, Threads, on_thread};
use tidemark_net::{read_json, read_whole};
use tidemark_protocol::contract::{DEADLINE_MAX, LONG_WORK_MAX};
use tidemark_protocol::node::{HistoryEntry, HistoryQuery};
use tidemark_protocol::{
    DatabaseId, Epoch, Failure, LocalId, PAGE_SIZE, PageNo, Position, Seq, ShortBookmark,
    failure_texts,
};

use super::deleted::Deleted;
use super::members::{MEMBER_PATH, Members};
use super::stays::Records;
use super::{CellHistory, FoundState, Search, Stay};

pub(super) const PAST_PATH: &str = "/tidemark/v1/cell/past";
/// The timeout of a cheap request. It outlasts an election.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);
/// The timeout for one chunk of archive blocks. It expires before a change consumer assumes a lost connection.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout of a rebuild grows by a second for this many pages.
const PAGES_PER_SECOND_MIN: u32 = 2048;
const REQUEST_BYTES_MAX: usize = 64 << 10;
/// The size limit of a response whose length is not known beforehand.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// A history request. The response is the JSON of what [`CellHistory`] returns, unless noted otherwise.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum PastRequest {
    Records(DatabaseId),
    Deleted(Option<String>),
    Time(Stay, u64),
    Short(Stay, Epoch, Seq),
    Ancestry(Stay, Position, Position),
    Transactions {
        stay: Stay,
        until: Option<Position>,
        schema_only: bool,
        limit: usize,
    },
    Newest(DatabaseId),
    Size(FoundState),
    /// The answer has eight bytes for each page, little-endian.
    Hashes(FoundState),
    /// The answer has these pages, one after the other.
    Pages(FoundState, Vec<u32>),
    /// The answer has the blocks that follow the state, as they are stored, from this offset on.
    Blocks(FoundState, u64),
    /// If the leader's history lacks the answer, the leader asks the other members.
    AnyVoter(Box<PastRequest>),
}

impl PastRequest {
    pub(super) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("plain fields").into()
    }

    /// Returns a cheap request that fails if this request would. `None` if only a leader can answer this request.
    pub(super) fn probe(&self) -> Option<Self> {
        if let Self::Size(state) | Self::Hashes(state) | Self::Pages(state, _) = self {
            return Some(Self::Size(state.clone()));
        }
        let Self::Blocks(state, _) = self else {
            return None;
        };
        Some(Self::Blocks(state.clone(), u64::MAX))
    }

    async fn read(body: Body, deadline: Deadline) -> Result<Self, Failure> {
        let question = read_json(body, REQUEST_BYTES_MAX, deadline.remaining()).await;
        // Not a bad request: the client made no mistake, and must not conclude that the history is gone.
        question.map_err(|_| failure_texts::malformed_history_request())
    }
}

impl Search<'_> {
    /// Sends a request to the cell that has the history of `stay`.
    pub(super) async fn ask<A: DeserializeOwned>(
        &self,
        stay: &Stay,
        question: PastRequest,
    ) -> Result<A, Failure> {
        self.check_not_removed(stay)?;
        let (directory, deadline) = (self.history.directory(), self.deadline_for(&question));
        let answer = directory.call(stay.cell, PAST_PATH, &question, deadline);
        answer
            .await
            .map_err(|failure| with_cell_context(stay, &failure))
    }

    /// Returns a deadline that ends before the client's, so that the error can name the unreachable cell.
    pub(super) fn deadline_for(&self, question: &PastRequest) -> Deadline {
        let is_list = matches!(
            question,
            PastRequest::Transactions { .. } | PastRequest::Deleted(_)
        );
        let limit = if is_list {
            DEADLINE_MAX
        } else {
            self.lookup_timeout
        };
        Deadline::after(limit.min(self.deadline.remaining() / 4 * 3))
    }
}

/// Adds to a failure why another cell was asked.
fn with_cell_context(stay: &Stay, failure: &Failure) -> Failure {
    let Stay { uuid, cell, .. } = stay;
    let text = format!("that part of the history of database {uuid} is in cell {cell}: {failure}");
    match failure_texts::is_malformed_history_request(failure) {
        true => Failure::unavailable(text + ", or of a later version"),
        false => Failure::new(failure.kind, text),
    }
}

/// A state that another voter rebuilds and sends.
pub(super) struct RemotePastState {
    directory: Arc<Directory>,
    state: FoundState,
    probe_timeout: Duration,
    responder: Responder,
}

enum Responder {
    /// The leader of the state's cell answers.
    Leader,
    /// The cell's leader answers, or relays the answer of another member.
    AnyVoter,
    /// The state is in this cell's history, so the other members answer.
    Members(Members),
}

impl RemotePastState {
    pub(super) fn new(search: &Search<'_>, state: FoundState) -> Self {
        Self {
            directory: Arc::clone(search.history.directory()),
            probe_timeout: search.deadline_for(&PastRequest::Size(state.clone())).limit,
            state,
            responder: Responder::Leader,
        }
    }

    pub(super) fn at_any_voter(search: &Search<'_>, state: FoundState) -> Self {
        Self {
            responder: Responder::AnyVoter,
            ..Self::new(search, state)
        }
    }

    pub(super) fn at_members(search: &Search<'_>, state: FoundState, own: Failure) -> Self {
        Self {
            responder: Responder::Members(Members::new(search.history, own)),
            probe_timeout: LOOKUP_TIMEOUT,
            ..Self::new(search, state)
        }
    }

    /// Downloads a chunk of the archive blocks that follow the state.
    pub(super) async fn blocks(&self, offset: u64) -> Result<Bytes, Failure> {
        let question = PastRequest::Blocks(self.state.clone(), offset);
        if let (Responder::AnyVoter, 0, Some(probe)) = (&self.responder, offset, question.probe()) {
            // Probe first, so that an unreachable cell fails the change stream before its heartbeat signals "no change".
            self.download(probe, 0, self.probe_timeout).await?;
        }
        self.download(question, ANSWER_BYTES_MAX, CHUNK_TIMEOUT)
            .await
    }

    /// Sends a request, and returns the response body. No CRC is needed: the archive checks the hashes against the position, and each
    /// page against its hash. Blocks have their own CRCs.
    async fn download(
        &self,
        question: PastRequest,
        bytes_max: usize,
        limit: Duration,
    ) -> Result<Bytes, Failure> {
        let (stay, deadline) = (&self.state.stay, Deadline::after(limit));
        let body = match &self.responder {
            Responder::Leader => question.encode(),
            Responder::AnyVoter => PastRequest::AnyVoter(Box::new(question)).encode(),
            Responder::Members(members) => return members.ask(&question, limit).await,
        };
        let answer = self
            .directory
            .send(stay.cell, Method::POST, PAST_PATH, body, deadline);
        let answer = answer
            .await
            .map_err(|failure| with_cell_context(stay, &failure))?;
        let content = deadline.timeout(read_whole(answer.into_body(), bytes_max));
        content
            .await
            .ok()
            .and_then(Result::ok)
            .ok_or_else(|| self.truncated_response())
    }

    fn truncated_response(&self) -> Failure {
        let failure = Failure::unavailable("its answer broke off. Try again");
        with_cell_context(&self.state.stay, &failure)
    }
}

#[async_trait]
impl RemoteState for RemotePastState {
    fn key(&self) -> (LocalId, Position) {
        (self.state.stay.id, self.state.position)
    }

    async fn hashes(&self) -> Result<Vec<u64>, Failure> {
        // Request the size first, to fail fast if the cell is unreachable. The rebuild may then take long.
        let size = PastRequest::Size(self.state.clone());
        let size = self
            .download(size, ANSWER_BYTES_MAX, self.probe_timeout)
            .await?;
        let pages: u32 = serde_json::from_slice(&size).map_err(|_| self.truncated_response())?;
        let limit = DEADLINE_MAX + Duration::from_secs((pages / PAGES_PER_SECOND_MIN).into());
        let question = PastRequest::Hashes(self.state.clone());
        let table = self
            .download(question, pages as usize * size_of::<u64>(), limit)
            .await?;
        Ok(table
            .as_chunks()
            .0
            .iter()
            .copied()
            .map(u64::from_le_bytes)
            .collect())
    }

    async fn pages(&self, pages: &[PageNo]) -> Result<Bytes, Failure> {
        let question = PastRequest::Pages(
            self.state.clone(),
            pages.iter().map(|page| page.0).collect(),
        );
        self.download(question, pages.len() * PAGE_SIZE, DEADLINE_MAX)
            .await
    }
}

struct Server {
    history: Arc<dyn CellHistory>,
    threads: Arc<dyn Threads>,
}

/// Returns the route by which other cells read this voter's history.
pub fn cell_routes(history: Arc<dyn CellHistory>, threads: Arc<dyn Threads>) -> Router {
    let routes = Router::new().route(PAST_PATH, post(serve));
    routes.with_state(Arc::new(Server { history, threads }))
}

/// Returns the route by which the other members of its cell read this voter's history.
pub fn member_routes(history: Arc<dyn CellHistory>, threads: Arc<dyn Threads>) -> Router {
    let routes = Router::new().route(MEMBER_PATH, post(serve_member));
    routes.with_state(Arc::new(Server { history, threads }))
}

async fn serve(State(server): State<Arc<Server>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let (voter, directory) = (server.history.voter(), server.history.directory());
    // A voter that knows no other cell has lost its disk, or belongs to another cluster.
    if !directory.has_cells() {
        return not_leader(None);
    }
    let (term, deadline) = (*voter.term().borrow(), Deadline::after(LOOKUP_TIMEOUT));
    match term_if_leading(voter, directory, addressed_cell(&head.headers), term) {
        // A deposed leader would lack the newest deletions and moves.
        Ok(term) if voter.confirm(term, deadline).await => {}
        Ok(_) => return not_leader(voter.other_leader()),
        Err(refusal) => return *refusal,
    }
    let answer = async {
        server
            .answer(PastRequest::read(body, deadline).await?)
            .await
    };
    answer.await.unwrap_or_else(refusal)
}

async fn serve_member(State(server): State<Arc<Server>>, body: Body) -> Response {
    server.answer_member(body).await.unwrap_or_else(refusal)
}

impl Server {
    async fn answer_member(&self, body: Body) -> Result<Response, Failure> {
        let question = PastRequest::read(body, Deadline::after(LOOKUP_TIMEOUT)).await?;
        let applied = |state: &FoundState| self.history.applied(state.stay.id);
        // If this member is only behind, it will have the state soon, so its failure must be retryable.
        let behind = match question.probe() {
            Some(PastRequest::Size(it)) => applied(&it).filter(|at| !at.reached(&it.position)),
            Some(PastRequest::Blocks(it, _)) => applied(&it).filter(|at| it.position.reached(at)),
            _ => return Ok(not_leader(None)),
        };
        self.history.archive()?;
        self.answer(question).await.map_err(|failure| match behind {
            Some(at) => Failure::unavailable(format!("it is only at position {at}")),
            None => failure,
        })
    }

    async fn answer(&self, question: PastRequest) -> Result<Response, Failure> {
        let history = &*self.history;
        Ok(match question {
            PastRequest::Records(uuid) => reply(Records::read(history.voter(), uuid).await),
            PastRequest::Deleted(name) => {
                let deleted = history.deleted_here(name.as_deref()).await?;
                reply(Ok(Vec::from_iter(deleted.into_iter().map(Deleted))))
            }
            PastRequest::Time(stay, time_ms) => reply(history.position_at(&stay, time_ms).await),
            PastRequest::Short(stay, epoch, seq) => reply(
                history
                    .position_of(&stay, ShortBookmark { epoch, seq })
                    .await,
            ),
            PastRequest::Transactions {
                stay,
                until,
                schema_only,
                limit,
            } => {
                let query = HistoryQuery {
                    until: None,
                    schema_only,
                    limit,
                };
                let listed = history.transactions(&stay, until, query).await?;
                // The other cell can only reserve memory for the list once it has read it.
                if listed.iter().map(HistoryEntry::memory_bytes).sum::<usize>() > ANSWER_BYTES_MAX {
                    return Err(Failure::too_large(format!(
                        "the list of these transactions takes more than {ANSWER_BYTES_MAX} bytes: ask for fewer with limit or search"
                    )));
                }
                reply(Ok(listed))
            }
            PastRequest::Ancestry(stay, state, end) => {
                reply(Ok(history.went_through(&stay, state, end).await))
            }
            PastRequest::Newest(uuid) => {
                reply(history.newest(uuid, Deadline::after(LOOKUP_TIMEOUT)).await)
            }
            PastRequest::Size(state) => reply(Ok(history.size(&state).await?)),
            PastRequest::Blocks(state, offset) => {
                let piece =
                    history
                        .archive()?
                        .piece_of_blocks(state.stay.id, state.position, offset);
                let piece = piece
                    .await
                    .map_err(|error| history.explain_next(&state, error));
                piece?.into_response()
            }
            PastRequest::AnyVoter(question) => {
                match Box::pin(self.answer((*question).clone())).await {
                    Ok(answer) => answer,
                    Err(own) => Members::new(history, own)
                        .ask(&question, LONG_WORK_MAX)
                        .await?
                        .into_response(),
                }
            }
            PastRequest::Hashes(state) => {
                let state = history.rebuild(&state).await?;
                let hashes = state.pages().hashes().iter();
                Vec::from_iter(hashes.flat_map(|hash| hash.to_le_bytes())).into_response()
            }
            PastRequest::Pages(state, pages) => {
                let state = history.rebuild(&state).await?;
                let pages = Vec::from_iter(pages.into_iter().take(REMOTE_PAGES_MAX).map(PageNo));
                match on_thread(&*self.threads, move || state.pages().read_all(&pages)).await {
                    Some(Ok(content)) => content.into_response(),
                    Some(Err(error)) => refusal(Failure::internal(error.to_string())),
                    None => not_leader(None),
                }
            }
        })
    }
}
