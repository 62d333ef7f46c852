//! Sends a move's requests to the leader of another cell, and serves such requests.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use axum::extract::Request;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tidemark_catalogue::moves::MoveRow;
use tidemark_directory::{Directory, not_leader, refusal};
use tidemark_host::Deadline;
use tidemark_net::read_body;
use tidemark_protocol::{CellId, Failure};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::frame::{self, Body, Frames, KEEP_ALIVE_INTERVAL, Kind, READ_TIMEOUT, malformed};
use crate::incoming::PAGES_MAX;
use crate::message::{MoveReply, MoveRequest, RequestKind, from_frame, to_frame};
use crate::moves::{Leader, Moves, unavailable};
use crate::source::TargetState;

const PATH: &str = "/tidemark/v1/cell/moves";
const REQUEST_BYTES_MAX: usize = PAGES_MAX * 8 + (64 << 10);
/// The lowest bandwidth at which a request still arrives before its timeout.
const BYTES_PER_MS_MIN: u64 = 100;
/// The most frames of a response that are buffered.
const FRAMES_MAX: usize = 4;
/// The timeout for sending a frame to a cell that has stopped reading.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// The transport for requests to other cells.
#[async_trait]
pub(crate) trait Link: Debug + Send + Sync {
    async fn ask(&self, cell: CellId, question: Bytes) -> Result<Body, Failure>;
}

#[async_trait]
impl Link for Directory {
    async fn ask(&self, cell: CellId, question: Bytes) -> Result<Body, Failure> {
        let deadline = send_deadline(question.len());
        let answer = self
            .send(cell, Method::POST, PATH, question, deadline)
            .await?;
        let pieces = axum::body::Body::new(answer.into_body()).into_data_stream();
        let broken = move |_| unavailable(format!("the connection to cell {cell} broke"));
        Ok(pieces.map_err(broken).boxed())
    }
}

fn send_deadline(bytes: usize) -> Deadline {
    Deadline::after(READ_TIMEOUT + Duration::from_millis(bytes as u64 / BYTES_PER_MS_MIN))
}

/// The sink for the frames of a response.
pub(crate) struct Output(pub(crate) mpsc::Sender<Bytes>);

impl Output {
    pub(crate) async fn send(&self, frame: Bytes) -> Result<(), Failure> {
        let sent = self.0.send_timeout(frame, SEND_TIMEOUT).await;
        sent.map_err(|_| unavailable("the other cell does not take the answer"))
    }

    pub(crate) async fn answer(&self, answer: &MoveReply) -> Result<(), Failure> {
        self.send(to_frame(answer)).await
    }
}

impl Moves {
    /// Returns the route for other cells' requests about moves.
    pub fn routes(self: &Arc<Self>) -> Router {
        let moves = Arc::clone(self);
        let serve =
            move |request| async move { moves.serve(request).await.unwrap_or_else(refusal) };
        Router::new().route(PATH, post(serve))
    }

    async fn serve(self: Arc<Self>, request: Request) -> Result<Response, Failure> {
        let within = send_deadline(REQUEST_BYTES_MAX).limit;
        let body = read_body(request.into_body(), REQUEST_BYTES_MAX, within).await;
        let question = MoveRequest::decode(&body.map_err(malformed)?)?;
        Ok(match self.answer(question).await {
            Some(body) => axum::body::Body::from_stream(body).into_response(),
            None => not_leader(self.voter.other_leader()),
        })
    }

    /// Handles a request, and streams the response. Returns `None` unless this node leads the addressed cell.
    pub(crate) async fn answer(self: &Arc<Self>, question: MoveRequest) -> Option<Body> {
        let leader = self.leader()?;
        self.cells().ok().filter(|cells| cells.own == question.to)?;
        // Confirm the leadership: a partitioned leader must refuse, so that the other cell looks for its successor.
        leader.confirm().await.ok()?;
        let (frames, receiver) = mpsc::channel(FRAMES_MAX);
        // Spawn a task, because a move's decision must run to completion even if the connection breaks.
        tokio::spawn(async move {
            let output = Output(frames);
            let answered = leader.while_leading(leader.dispatch(question, &output));
            if let Some(Err(Failure {
                message: reason, ..
            })) = answered.await
            {
                // Ignore a send error: the other cell retries anyway.
                let _ = output.answer(&MoveReply::Failed { reason }).await;
            }
        });
        let frames = stream::unfold(receiver, |mut receiver| async move {
            let next = timeout(KEEP_ALIVE_INTERVAL, receiver.recv()).await;
            let frame = next.unwrap_or_else(|_| Some(frame::encode(Kind::Alive, &[])))?;
            Some((Ok(frame), receiver))
        });
        Some(frames.boxed())
    }

    /// Sends a request to the other cell. Returns its response, and the frames that follow it.
    pub(crate) async fn ask(&self, question: &MoveRequest) -> Result<(MoveReply, Frames), Failure> {
        let mut frames = Frames::new(self.link.ask(question.to, question.encode()).await?);
        Ok((from_frame(&frames.next().await?)?, frames))
    }

    /// Sends a request whose response has no pages.
    pub(crate) async fn send_control(
        &self,
        row: &MoveRow,
        ask: RequestKind,
    ) -> Result<MoveReply, Failure> {
        let question = MoveRequest {
            to: row.cell,
            attempt: row.target,
            ask,
            hashes: Vec::new(),
        };
        let (answer, frames) = self.ask(&question).await?;
        frames.end().await;
        Ok(answer)
    }
}

impl Leader {
    async fn dispatch(&self, question: MoveRequest, output: &Output) -> Result<(), Failure> {
        let (attempt, hashes) = (question.attempt, question.hashes);
        let answer = match question.ask {
            RequestKind::Offer { from, entry } => self.on_offer(attempt, from, &entry).await,
            RequestKind::State => self.read_outcome(attempt).await,
            RequestKind::Pages {
                base,
                wish,
                corrects_results,
                catalogue,
            } => {
                let target = TargetState {
                    corrects_results,
                    catalogue,
                };
                return self
                    .on_pages(attempt, base, hashes, wish, target, output)
                    .await;
            }
            RequestKind::Done {
                position,
                catalogue,
            } => self.on_done(attempt, position, catalogue).await,
        };
        let answer = self.voter.replacement_check().ok_unless_replaced(answer);
        output.answer(&answer.await?).await
    }
}
