//! The target's side of a move: it requests pages from the source, and commits them. Only the source decides the outcome.

use std::time::Duration;

use fail::fail_point;
use tidemark_catalogue::moved_requests::MovedRequests;
use tidemark_catalogue::moves::steps::{self, MovedMetadata};
use tidemark_catalogue::moves::{self, MoveRow, RowState};
use tidemark_consensus::unreadable_requests;
use tidemark_engine::genesis_position;
use tidemark_host::Deadline;
use tidemark_host::budget::Permit;
use tidemark_protocol::placement::CellState;
use tidemark_protocol::{
    CatalogueEntry, CellId, Failure, FailureKind, LocalId, Position, RequestId, Statement,
    Transaction,
};
use tokio::time::sleep;

use crate::frame::{Frames, Kind};
use crate::incoming::ReceivedPages;
use crate::message::{MoveReply, MoveRequest, NextStep, RequestKind, from_frame};
use crate::moves::{Leader, POLL_INTERVAL, Stage, new_backoff, unavailable};
use crate::sabotage;

/// After a copy round of at most this size, request the handover: more rounds would not shorten the pause of writes.
const SMALL_ROUND_BYTES: usize = 128 << 10;
/// How often the source may decline the handover because too much is left to copy, before the move is cancelled.
const HANDOVER_TRIES_MAX: u32 = 10;
/// How long the commit of one copy round is retried, before the move is cancelled.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(60);

impl Leader {
    /// Accepts or refuses the source's offer of a database (step 1).
    pub(crate) async fn on_offer(
        &self,
        attempt: LocalId,
        from: CellId,
        entry: &CatalogueEntry,
    ) -> Result<MoveReply, Failure> {
        let own = self.cells()?.own;
        let refused = |why: &str| {
            let reason = format!("cell {own} does not take database '{}': {why}", entry.name);
            Ok(MoveReply::Refused { reason })
        };
        match self.row(attempt).await? {
            Some(row) if row.state == RowState::Dropped => {
                return refused(&row.reason.unwrap_or_default());
            }
            Some(_) => {
                let problem = self.progress_of(attempt).problem;
                return Ok(MoveReply::Accepted { problem });
            }
            None => {}
        }
        if self
            .state_of(own)
            .is_some_and(|state| state != CellState::Open)
        {
            return refused("it is closed to new databases");
        }
        if self
            .voter
            .catalogue()
            .is_some_and(|it| it.find(&entry.name).is_some())
        {
            return refused("it has a database of that name");
        }
        let statements = steps::accept(attempt, from, entry, self.now_ms());
        fail_point!("moves::before_accept");
        let written = match &entry.jurisdiction {
            Some(name) => self.copies.write_within(self.term, name, statements).await,
            None => self.write(statements).await,
        };
        fail_point!("moves::after_accept");
        match written {
            Err(failure) if failure.kind == FailureKind::BadRequest => refused(&failure.message),
            written => written.map(|()| MoveReply::Accepted { problem: None }),
        }
    }

    /// Commits one round's pages. Retries while the Raft log is unavailable, so that they need not be downloaded again.
    async fn commit(&self, record: Transaction, is_last: bool) -> Result<(), Failure> {
        let (deadline, mut backoff) = (Deadline::after(COMMIT_TIMEOUT), new_backoff());
        loop {
            let refusal = match self.copies.commit(self.term, record.clone(), is_last).await {
                Err(failure) if failure.kind == FailureKind::Unavailable => failure,
                outcome => return outcome,
            };
            let text = format!(
                "the target's log does not take the pages: {refusal}. Check that all its voters run"
            );
            if deadline.has_passed() {
                return Err(Failure::too_large(text));
            }
            self.update_progress(record.header().database, |progress| {
                progress.problem = Some(text)
            });
            sleep(backoff.pause()).await;
        }
    }

    /// Makes the arrived database visible (step 6). `requests` are the statements that record the ids of the last writes.
    async fn open(
        &self,
        row: &MoveRow,
        at: Position,
        metadata: &MovedMetadata,
        requests: Vec<Statement>,
    ) -> Result<(), Failure> {
        let mut statements = steps::open(row, at, metadata, &*self.environment.clock);
        statements.extend(requests);
        if let Some(range) = metadata.generations {
            statements.extend(range.record(&row.name, self.catalogue_position()?));
        }
        // Use the move's id as the request id, so that this runs once. A second run would reset embedded replicas' generations.
        let request = Some(RequestId::from_bytes(row.target.to_bytes()));
        fail_point!("moves::before_open");
        self.voter
            .write(self.term, LocalId::CATALOGUE, statements, request)
            .await?;
        fail_point!("moves::after_open");
        self.metrics.arrived.inc();
        tracing::info!(database = %row.uuid, name = row.name, from = %row.cell, %at, "a database has arrived");
        Ok(())
    }

    /// Notifies the source that it can delete its copy, and marks the move as done (step 7).
    pub(crate) async fn send_done(&self, row: &MoveRow) -> Result<(), Failure> {
        let has_source = self.state_of(row.cell) != Some(CellState::Removed);
        if let Some(position) = row.position.filter(|_| has_source) {
            let catalogue = Some(self.catalogue_position()?);
            let answer = self
                .send_control(
                    row,
                    RequestKind::Done {
                        position,
                        catalogue,
                    },
                )
                .await?;
            if answer != MoveReply::Deleted {
                return Err(answer.into_failure());
            }
        }
        fail_point!("moves::before_done");
        self.write(steps::done(row.target)).await
    }

    async fn drop_copy(&self, row: &MoveRow, reason: &str) -> Result<(), Failure> {
        let statements = moves::drop_copy(row.target, reason, self.now_ms());
        fail_point!("moves::before_drop");
        self.write(statements).await?;
        fail_point!("moves::after_drop");
        tracing::info!(database = %row.uuid, name = row.name, reason, "a move has ended without effect");
        Ok(())
    }
}

/// The target leader's in-memory state for one incoming move. A new leader starts with a fresh one.
pub(crate) struct IncomingMove<'a> {
    leader: &'a Leader,
    permit: Option<Permit>,
    incoming: Option<ReceivedPages>,
    wish: NextStep,
    last_round_bytes: usize,
    handover_tries: u32,
    /// The catalogue has the ids of the writes up to this state.
    recorded: Position,
}

impl<'a> IncomingMove<'a> {
    pub(crate) fn new(leader: &'a Leader) -> Self {
        Self {
            leader,
            permit: None,
            incoming: None,
            wish: NextStep::More,
            last_round_bytes: usize::MAX,
            handover_tries: 0,
            recorded: genesis_position(),
        }
    }

    /// Sends one request to the source, and acts on its response.
    pub(crate) async fn step(&mut self, row: &MoveRow) -> Result<(), Failure> {
        if self.permit.is_none() {
            self.wait_for_permit(row).await?;
        }
        let Err(failure) = self.copy_round(row).await else {
            return Ok(());
        };
        // Release the permit: an unreachable source must not block the moves from other cells.
        self.permit = None;
        if failure.kind == FailureKind::TooLarge {
            let reason = failure.message.clone();
            (self.wish, self.incoming) = (NextStep::Cancel { reason }, None);
        }
        Err(failure)
    }

    /// Waits for a permit, which limits concurrent moves. Returns without one after an abort, or a handover, which blocks writes.
    async fn wait_for_permit(&mut self, row: &MoveRow) -> Result<(), Failure> {
        let leader = self.leader;
        let decided = async {
            while leader.send_control(row, RequestKind::State).await? == MoveReply::Undecided {
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        let moves = &leader.environment.budget.moves;
        tokio::select! {
            biased;
            permit = moves.reserve(1) => self.permit = Some(permit),
            decided = decided => return decided,
        }
        Ok(())
    }

    /// Fetches and commits one round of pages. After the handover, also opens the database (steps 2, 3 and 6).
    async fn copy_round(&mut self, row: &MoveRow) -> Result<(), Failure> {
        let (leader, attempt) = (self.leader, row.target);
        let question = self.next_request(row).await?;
        if self.wish == NextStep::Finish {
            leader.update_progress(attempt, |progress| {
                progress.stage = progress.stage.max(Stage::Finishing)
            });
        }
        let (answer, frames) = leader.ask(&question).await?;
        if self.wish == NextStep::Finish && sabotage::drops_copy_early() {
            return leader.drop_copy(row, "the source did not answer").await;
        }
        let (stage, given) = match answer {
            MoveReply::Undecided if self.permit.is_none() => return Ok(()),
            MoveReply::Undecided => {
                // The source declined the handover. Switch to `More` before reading the pages. Otherwise, after a broken connection,
                // they would be committed in the final round, which blocks writes.
                if self.wish == NextStep::Finish {
                    (self.wish, self.handover_tries) = (NextStep::More, self.handover_tries + 1);
                }
                (Stage::Copying, None)
            }
            MoveReply::Given(metadata) => (Stage::Given, Some(metadata)),
            MoveReply::Refused { reason } => return leader.drop_copy(row, &reason).await,
            other
            @ (MoveReply::Accepted { .. } | MoveReply::Deleted | MoveReply::Failed { .. }) => {
                return Err(other.into_failure());
            }
        };
        leader.update_progress(attempt, |progress| progress.stage = stage);
        let (at, bytes) = self.commit_pages(attempt, frames).await?;
        leader.update_progress(attempt, |progress| progress.problem = None);
        let requests = MovedRequests {
            target: attempt,
            position: at,
            at_ms: leader.now_ms(),
            requests: (leader.copies.requests(attempt).await?)
                .ids_between(self.recorded, at)
                .map_err(unreadable_requests)?,
        };
        if let Some(metadata) = given {
            return leader.open(row, at, &metadata, requests.record()).await;
        }
        self.choose_next_step(bytes);
        // Record these ids now, so that the final commit, which blocks writers, has only the last round's.
        if !requests.requests.is_empty() {
            leader.write(requests.record()).await?;
        }
        self.recorded = at;
        Ok(())
    }

    async fn next_request(&mut self, row: &MoveRow) -> Result<MoveRequest, Failure> {
        let incoming = self.take_incoming(row.target).await?;
        let ReceivedPages { base, hashes, .. } = self.incoming.insert(incoming);
        Ok(MoveRequest {
            to: row.cell,
            attempt: row.target,
            ask: RequestKind::Pages {
                base: *base,
                wish: self.wish.clone(),
                corrects_results: !self.leader.copies.has_older_writers(),
                catalogue: Some(self.leader.catalogue_position()?),
            },
            hashes: hashes.clone(),
        })
    }

    async fn take_incoming(&mut self, attempt: LocalId) -> Result<ReceivedPages, Failure> {
        if let Some(incoming) = self.incoming.take() {
            return Ok(incoming);
        }
        let copies = &self.leader.copies;
        let (copy, directory) = (copies.open(attempt).await?, copies.directory(attempt));
        self.leader
            .blocking(move || ReceivedPages::new(&copy, directory))
            .await?
    }

    /// Receives the pages and the requests, and commits them. Returns the position of the copy, and the size of the record.
    async fn commit_pages(
        &mut self,
        attempt: LocalId,
        mut frames: Frames,
    ) -> Result<(Position, usize), Failure> {
        let leader = self.leader;
        let requests = loop {
            let message = match frames.next().await? {
                (Kind::Image, message) => message,
                (Kind::Requests, requests) => break requests,
                other => return Err(from_frame::<MoveReply>(&other)?.into_failure()),
            };
            let mut incoming = self.take_incoming(attempt).await?;
            let take = move || incoming.take(&message).map(|()| incoming);
            self.incoming = Some(leader.blocking(take).await??);
        };
        frames.end().await;
        let (incoming, now_ms) = (self.take_incoming(attempt).await?, leader.now_ms());
        let (mut next, mut bytes) = (incoming.base, 0);
        if let Some(record) = leader
            .blocking(move || incoming.finish(&requests, now_ms))
            .await??
        {
            (next, bytes) = (record.header().next, record.encoded().len());
            fail_point!("moves::before_pages");
            leader
                .commit(record, !matches!(self.wish, NextStep::More))
                .await?;
            fail_point!("moves::after_pages");
        }
        // The commit has no effect if an earlier one with an unknown outcome was applied first, so verify the position.
        if leader.copies.open(attempt).await?.position() != Some(next) {
            return Err(unavailable(format!("the copy has not reached {next}")));
        }
        Ok((next, bytes))
    }

    fn choose_next_step(&mut self, round_bytes: usize) {
        let before = std::mem::replace(&mut self.last_round_bytes, round_bytes);
        self.wish = if self.handover_tries >= HANDOVER_TRIES_MAX {
            let reason = "the database changes faster than the target copies it: move it when it is less busy";
            NextStep::Cancel {
                reason: reason.to_owned(),
            }
        } else if round_bytes <= SMALL_ROUND_BYTES || round_bytes > before - before / 4 {
            NextStep::Finish
        } else {
            NextStep::More
        };
    }
}
