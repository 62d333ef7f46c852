//! Questions about the past, from one cell's leader to another's: `POST /tidemark/v1/cell/past`.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidemark_directory::{Directory, not_leader, refusal, reply};
use tidemark_history::{REMOTE_PAGES_MAX, RemoteState};
use tidemark_host::{Deadline, Threads, on_thread};
use tidemark_net::{ClusterSecret, read_whole, unauthorized};
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::node::HistoryQuery;
use tidemark_protocol::{
    DatabaseId, Epoch, Failure, FailureKind, PAGE_SIZE, PageNo, Position, Seq, ShortBookmark,
    headers,
};

use super::deleted::Deleted;
use super::stays::Records;
use super::{CellHistory, FoundState, Search, Stay};

pub(super) const PAST_PATH: &str = "/tidemark/v1/cell/past";
/// The time for a question that takes little work. It outlasts an election.
const LOOKUP_WAIT: Duration = Duration::from_secs(8);
/// A rebuild gets a second more for this many pages.
const PAGES_PER_SECOND_MIN: u32 = 2048;
const QUESTION_BYTES_MAX: usize = 64 << 10;

/// Each answer is the JSON of what the [`CellHistory`] returns, except for the last two.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Question {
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
    Size(FoundState),
    /// The answer has eight bytes for each page, little-endian.
    Hashes(FoundState),
    /// The answer has these pages, one after the other.
    Pages(FoundState, Vec<u32>),
}

impl Search<'_> {
    /// Asks the cell of a stay.
    pub(super) async fn ask<A: DeserializeOwned>(
        &self,
        stay: &Stay,
        question: Question,
    ) -> Result<A, Failure> {
        self.check_not_removed(stay)?;
        let (directory, deadline) = (self.history.directory(), self.deadline_for(&question));
        let answer = directory.call(stay.cell, PAST_PATH, &question, deadline);
        answer.await.map_err(|failure| in_cell(stay, &failure))
    }

    /// It ends before the request's deadline, so that the client learns which cell is away.
    pub(super) fn deadline_for(&self, question: &Question) -> Deadline {
        let is_list = matches!(
            question,
            Question::Transactions { .. } | Question::Deleted(_)
        );
        let limit = if is_list { DEADLINE_MAX } else { LOOKUP_WAIT };
        Deadline::after(limit.min(self.deadline.remaining() / 4 * 3))
    }
}

/// Adds to a failure why another cell was asked.
fn in_cell(stay: &Stay, failure: &Failure) -> Failure {
    let Stay { uuid, cell, .. } = stay;
    let text = format!("that part of the history of database {uuid} is in cell {cell}: {failure}");
    Failure::new(failure.kind, text)
}

/// A state that another cell rebuilds and sends.
pub(super) struct StateElsewhere {
    directory: Arc<Directory>,
    state: FoundState,
    first_wait: Duration,
}

impl StateElsewhere {
    pub(super) fn new(search: &Search<'_>, state: FoundState) -> Self {
        Self {
            directory: Arc::clone(search.history.directory()),
            first_wait: search.deadline_for(&Question::Size(state.clone())).limit,
            state,
        }
    }

    /// It needs no CRC: the archive checks the hashes against the position, and each page against its hash.
    async fn download(
        &self,
        question: Question,
        bytes_max: usize,
        limit: Duration,
    ) -> Result<Bytes, Failure> {
        let (stay, deadline) = (&self.state.stay, Deadline::after(limit));
        let body = serde_json::to_vec(&question).expect("plain fields").into();
        let answer = self
            .directory
            .send(stay.cell, Method::POST, PAST_PATH, body, deadline);
        let answer = answer.await.map_err(|failure| in_cell(stay, &failure))?;
        let content = deadline.timeout(read_whole(answer.into_body(), bytes_max));
        content.await.ok().and_then(Result::ok).ok_or_else(|| {
            in_cell(
                stay,
                &Failure::new(FailureKind::Unavailable, "its answer broke off. Try again"),
            )
        })
    }
}

#[async_trait]
impl RemoteState for StateElsewhere {
    fn key(&self) -> (DatabaseId, Position) {
        (self.state.stay.id, self.state.position)
    }

    async fn hashes(&self) -> Result<Vec<u64>, Failure> {
        // This fails soon if the cell is away. The rebuild may then take long.
        let (stay, size) = (&self.state.stay, Question::Size(self.state.clone()));
        let pages = self.directory.call(
            stay.cell,
            PAST_PATH,
            &size,
            Deadline::after(self.first_wait),
        );
        let pages: u32 = pages.await.map_err(|failure| in_cell(stay, &failure))?;
        let limit = DEADLINE_MAX + Duration::from_secs((pages / PAGES_PER_SECOND_MIN).into());
        let question = Question::Hashes(self.state.clone());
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
        let question = Question::Pages(
            self.state.clone(),
            pages.iter().map(|page| page.0).collect(),
        );
        self.download(question, pages.len() * PAGE_SIZE, DEADLINE_MAX)
            .await
    }
}

struct Server {
    history: Arc<dyn CellHistory>,
    secret: ClusterSecret,
    threads: Arc<dyn Threads>,
}

/// Returns the route by which other cells read this one's history.
pub fn routes(
    history: Arc<dyn CellHistory>,
    secret: ClusterSecret,
    threads: Arc<dyn Threads>,
) -> Router {
    let server = Arc::new(Server {
        history,
        secret,
        threads,
    });
    Router::new()
        .route(PAST_PATH, post(serve))
        .with_state(server)
}

async fn serve(State(server): State<Arc<Server>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    if server.secret.admit(&head.headers).is_none() {
        return unauthorized();
    }
    let meant = head
        .headers
        .get(headers::CELL)
        .and_then(|cell| cell.to_str().ok()?.parse().ok());
    if server
        .history
        .directory()
        .cells()
        .is_none_or(|cells| Some(cells.own) != meant)
    {
        // The address now belongs to a voter of another cell.
        return not_leader(None);
    }
    let (voter, deadline) = (server.history.voter(), Deadline::after(LOOKUP_WAIT));
    let term = *voter.term().borrow();
    match term {
        // A deposed leader would lack the newest deletions and moves.
        Some(term) if voter.confirm(term, deadline).await => {}
        Some(_) | None => return not_leader(voter.other_leader()),
    }
    let body = deadline.timeout(to_bytes(body, QUESTION_BYTES_MAX)).await;
    match body
        .ok()
        .and_then(|body| serde_json::from_slice(&body.ok()?).ok())
    {
        Some(question) => server.answer(question).await.unwrap_or_else(refusal),
        None => refusal(Failure::new(
            FailureKind::BadRequest,
            "the question about the past is malformed",
        )),
    }
}

impl Server {
    async fn answer(&self, question: Question) -> Result<Response, Failure> {
        let history = &*self.history;
        Ok(match question {
            Question::Records(uuid) => reply(Records::read(history.voter(), uuid).await),
            Question::Deleted(name) => {
                let deleted = history.deleted_here(name.as_deref()).await?;
                reply(Ok(Vec::from_iter(deleted.into_iter().map(Deleted))))
            }
            Question::Time(stay, time_ms) => reply(history.position_at(&stay, time_ms).await),
            Question::Short(stay, epoch, seq) => reply(
                history
                    .position_of(&stay, ShortBookmark { epoch, seq })
                    .await,
            ),
            Question::Transactions {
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
                reply(history.transactions(&stay, until, query).await)
            }
            Question::Ancestry(stay, state, end) => {
                reply(Ok(history.went_through(&stay, state, end).await))
            }
            Question::Size(state) => reply(history.size(&state).await),
            Question::Hashes(state) => {
                let state = history.rebuild(&state).await?;
                let hashes = state.pages().hashes().iter();
                Vec::from_iter(hashes.flat_map(|hash| hash.to_le_bytes())).into_response()
            }
            Question::Pages(state, pages) => {
                let state = history.rebuild(&state).await?;
                let pages = Vec::from_iter(pages.into_iter().take(REMOTE_PAGES_MAX).map(PageNo));
                match on_thread(&*self.threads, move || state.pages().read_all(&pages)).await {
                    Some(Ok(content)) => content.into_response(),
                    Some(Err(error)) => {
                        refusal(Failure::new(FailureKind::Internal, error.to_string()))
                    }
                    None => not_leader(None),
                }
            }
        })
    }
}
