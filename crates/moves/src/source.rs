//! The source's side of a move: it offers the database, serves the target's requests, and decides on the handover.

use std::sync::OnceLock;
use std::time::Duration;

use fail::fail_point;
use tidemark_catalogue::answers;
use tidemark_catalogue::moves::steps::{self, MovedMetadata};
use tidemark_catalogue::moves::{self, MoveRow, RowState};
use tidemark_catalogue::registry::GenerationRange;
use tidemark_cells::note_seen;
use tidemark_consensus::unreadable_requests;
use tidemark_protocol::placement::CellState;
use tidemark_protocol::{Failure, FailureKind, LocalId, PAGE_SIZE, Position, Seq, Statement};
use tidemark_replication::ImageSender;
use tidemark_replication::stream::SourceMessage;
use tokio::time::{Instant, sleep, timeout};

use crate::copies::{HeldDatabase, unreadable};
use crate::frame::{self, Kind};
use crate::incoming::PAGES_MAX;
use crate::link::Output;
use crate::message::{MoveReply, NextStep, RequestKind};
use crate::moves::{Leader, POLL_INTERVAL, Stage, new_backoff, not_leading, unavailable};
use crate::sabotage;

/// The most bytes of pages and requests that the target may lack at the handover. Writers wait until it has them.
pub(crate) const LAST_ROUND_BYTES_MAX: usize = 8 << 20;
/// The timeout for pausing the database's writer. It is longer than an open transaction may block other writes.
const PAUSE_WRITES_TIMEOUT: Duration = Duration::from_secs(60);

/// What a target says of its cell in a [request for pages](RequestKind::Pages).
#[derive(Clone, Copy)]
pub(crate) struct TargetState {
    pub(crate) corrects_results: bool,
    pub(crate) catalogue: Option<Position>,
}

impl Leader {
    /// Offers the database to the target (step 1). Repeated while the move is undecided, to poll the target's problems.
    pub(crate) async fn offer(&self, row: &MoveRow) -> Result<(), Failure> {
        let Some(entry) = self.entry(row.source).filter(|it| it.is_visible()) else {
            return self.refuse(row.target, steps::DELETED).await;
        };
        if self.state_of(row.cell) == Some(CellState::Removed) {
            let reason = format!("cell {} was removed", row.cell);
            return self.refuse(row.target, &reason).await;
        }
        let from = self.cells()?.own;
        match self
            .send_control(
                row,
                RequestKind::Offer {
                    from,
                    entry: entry.into(),
                },
            )
            .await?
        {
            MoveReply::Accepted { problem } => self.update_progress(row.target, |progress| {
                progress.stage = progress.stage.max(Stage::Accepted);
                progress.problem = problem;
            }),
            MoveReply::Refused { reason } => return self.refuse(row.target, &reason).await,
            other @ (MoveReply::Undecided
            | MoveReply::Given(_)
            | MoveReply::Deleted
            | MoveReply::Failed { .. }) => {
                return Err(other.into_failure());
            }
        }
        sleep(POLL_INTERVAL).await;
        Ok(())
    }

    /// Aborts a move, so that this cell keeps the database. Does nothing if it is already handed over or aborted.
    pub(crate) async fn refuse(&self, attempt: LocalId, reason: &str) -> Result<(), Failure> {
        self.write_refusal(moves::refuse(attempt, reason, self.now_ms()))
            .await
    }

    pub(crate) async fn write_refusal(&self, statements: Vec<Statement>) -> Result<(), Failure> {
        fail_point!("moves::before_refuse");
        self.write(statements).await?;
        fail_point!("moves::after_refuse");
        Ok(())
    }

    /// Returns the committed state of a move attempt, as a response for the target.
    pub(crate) async fn read_outcome(&self, attempt: LocalId) -> Result<MoveReply, Failure> {
        let row = self.row(attempt).await?;
        // Confirm the leadership: a newer leader may have an attempt that this node lacks.
        self.confirm().await?;
        match row {
            Some(row) if row.state == RowState::Leaving => Ok(MoveReply::Undecided),
            Some(row) if row.state == RowState::Given => {
                if self.entry(row.source).is_some_and(|it| it.is_visible()) {
                    // Refresh before reporting the handover: this node serves the database as long as its in-memory catalogue lists it.
                    self.refresh().await?;
                }
                self.metadata(&row).await.map(MoveReply::Given)
            }
            // Refusing an unknown attempt is safe, because an attempt is offered only after its row is committed.
            row => {
                let unknown = || "the source has no record of the move".to_owned();
                let reason = row.and_then(|row| row.reason).unwrap_or_else(unknown);
                Ok(MoveReply::Refused { reason })
            }
        }
    }

    async fn metadata(&self, row: &MoveRow) -> Result<MovedMetadata, Failure> {
        let answers = answers::of_name(
            &*self.voter,
            LocalId::CATALOGUE,
            &row.name,
            answers::NAME_BYTES_MAX,
        )
        .await?;
        let catalogue = self.voter.catalogue().ok_or_else(not_leading)?;
        let entry = catalogue.get(row.source);
        let entry = entry.ok_or_else(|| {
            unavailable("the source has deleted its copy, because the move was done")
        })?;
        Ok(MovedMetadata {
            replicated: entry.replicated,
            size_limit: entry.size_limit,
            attributes: entry.attributes.clone().into(),
            answers,
            epoch_ends: catalogue.epoch_ends(row.source),
            generations: GenerationRange::of(
                &catalogue,
                &row.name,
                self.catalogue_position()?.epoch,
            ),
        })
    }

    /// Handles the target's request for pages (steps 2 to 5). Its copy is at `base`, with the page hashes `theirs`.
    pub(crate) async fn on_pages(
        &self,
        attempt: LocalId,
        base: Position,
        theirs: Vec<u64>,
        wish: NextStep,
        target: TargetState,
        output: &Output,
    ) -> Result<(), Failure> {
        let Some(row) = self.row(attempt).await? else {
            return output.answer(&self.read_outcome(attempt).await?).await;
        };
        let mut held = None;
        if row.state == RowState::Leaving {
            if let NextStep::Cancel { reason } = &wish {
                self.refuse(attempt, reason).await?;
            } else if let Some(reason) = self
                .reason_to_abort(&row, base, target.corrects_results)
                .await?
            {
                self.refuse(attempt, &reason).await?;
            } else if wish == NextStep::Finish {
                held = self.hand_over(&row, base, &theirs, target, output).await?;
            }
        }
        let verdict = self.read_outcome(attempt).await?;
        output.answer(&verdict).await?;
        // Release the paused writes only now. They are redirected to the target, which would send them back until it has the response.
        drop(held);
        if matches!(verdict, MoveReply::Refused { .. }) {
            return Ok(());
        }
        let is_last = verdict != MoveReply::Undecided;
        self.send_pages(&row, base, theirs, is_last, output).await
    }

    /// Returns why an undecided attempt cannot succeed.
    async fn reason_to_abort(
        &self,
        row: &MoveRow,
        base: Position,
        corrects_results: bool,
    ) -> Result<Option<String>, Failure> {
        let (Some(entry), cell) = (self.entry(row.source), row.cell) else {
            return Ok(Some(steps::DELETED.to_owned()));
        };
        if let Some(name) = &entry.jurisdiction {
            let cells = self.cells()?;
            if !cells
                .all
                .get(&cell)
                .is_some_and(|it| it.allows(Some(name), &self.regions))
            {
                return Ok(Some(format!(
                    "cell {cell} has a voter outside jurisdiction '{name}'"
                )));
            }
        }
        if !corrects_results && self.stores_corrected_results(row.source).await? {
            return Ok(Some(format!(
                "a release before 0.4.0 could damage this database's indexes, and a voter of cell {cell} runs one or has not \
                 answered: upgrade or start that voter, and ask for the move again"
            )));
        }
        // After a recovery, the target's copy may have requests of lost writes, or be in a later epoch than the source.
        let now = self.copies.open(row.source).await?.position();
        let is_recovered = base.seq != Seq::ZERO && now.is_some_and(|now| now.epoch != base.epoch);
        Ok(is_recovered
            .then(|| "one of the cells was recovered during the move: ask for it again".to_owned()))
    }

    async fn stores_corrected_results(&self, database: LocalId) -> Result<bool, Failure> {
        let copy = self.copies.open(database).await?;
        let read = move || copy.snapshot()?.stores_corrected_results();
        self.blocking(read).await?.map_err(unreadable)
    }

    /// Pauses writes, commits the handover and returns the guard (steps 3 and 4). Returns `None` if the target lacks too much.
    async fn hand_over(
        &self,
        row: &MoveRow,
        base: Position,
        theirs: &[u64],
        target: TargetState,
        output: &Output,
    ) -> Result<Option<HeldDatabase>, Failure> {
        let busy = || unavailable("a long write, such as an import, has yet to end");
        let held = tokio::select! {
            biased;
            // Give up if the target disconnects: a handover now would leave the database without an owner for a while.
            _ = timeout(PAUSE_WRITES_TIMEOUT, output.0.closed()) => return Err(busy()),
            held = self.copies.hold(self.term, row.source) => held?,
        };
        let same = held
            .hashes
            .iter()
            .zip(theirs)
            .filter(|(a, b)| a == b)
            .count();
        let requests = self
            .copies
            .requests(row.source)
            .await?
            .bytes_between(base, held.position)
            .map_err(unreadable_requests)?;
        if (held.hashes.len() - same) * PAGE_SIZE + requests > LAST_ROUND_BYTES_MAX {
            return Ok(None);
        }
        if held.hashes.len() > PAGES_MAX {
            // The database is too large to move. The target cancels the move when it receives the page count.
            return Ok(None);
        }
        if !target.corrects_results && self.stores_corrected_results(row.source).await? {
            // An index was created just before the pause. The target's next request aborts the move.
            return Ok(None);
        }
        if sabotage::answers_early() || sabotage::releases_in_doubt() {
            return self
                .sabotaged_handover(row, held, base, theirs, output)
                .await
                .map(|()| None);
        }
        let since = Instant::now();
        let decided = self.commit_handover(row, &held, target).await;
        self.metrics
            .hold_seconds
            .observe(since.elapsed().as_secs_f64());
        decided.map(|()| Some(held))
    }

    /// Commits the handover (step 4). Returns only when the outcome is known, and the catalogue in memory has it.
    async fn commit_handover(
        &self,
        row: &MoveRow,
        held: &HeldDatabase,
        target: TargetState,
    ) -> Result<(), Failure> {
        let (mut backoff, mut may_be_proposed) = (new_backoff(), false);
        held.hold.set_in_doubt(true);
        fail_point!("moves::before_give");
        let decided = loop {
            let mut statements = steps::give(row, held.position, self.now_ms());
            // From now on, a target that starts on a disk from before this move must not serve.
            statements.extend(target.catalogue.map(|at| note_seen(row.cell, at)));
            match self.write(statements).await {
                Err(error) if may_be_proposed || error.kind == FailureKind::Unknown => {
                    tracing::warn!(database = %row.uuid, %error, "writes wait for the decision of a move");
                    may_be_proposed = true;
                    sleep(backoff.pause()).await;
                }
                decided => break decided,
            }
        };
        fail_point!("moves::after_give");
        held.hold.set_in_doubt(false);
        decided
    }

    /// For [`sabotage`]: sends the last pages, and continues to serve for a while.
    async fn sabotaged_handover(
        &self,
        row: &MoveRow,
        held: HeldDatabase,
        base: Position,
        theirs: &[u64],
        output: &Output,
    ) -> Result<(), Failure> {
        output
            .answer(&MoveReply::Given(self.metadata(row).await?))
            .await?;
        self.send_pages(row, base, theirs.to_vec(), true, output)
            .await?;
        let _hold = (!sabotage::releases_in_doubt()).then_some(held.hold);
        sleep(POLL_INTERVAL).await;
        self.write(steps::give(row, held.position, self.now_ms()))
            .await
    }

    /// Sends the pages that differ from the target's copy, and then the request ids and responses of the writes since `base`.
    async fn send_pages(
        &self,
        row: &MoveRow,
        base: Position,
        theirs: Vec<u64>,
        is_last: bool,
        output: &Output,
    ) -> Result<(), Failure> {
        self.update_progress(row.target, |progress| {
            progress.stage = Stage::Copying;
            progress.bytes = (theirs.len() * PAGE_SIZE) as u64;
        });
        let position = &OnceLock::new();
        // Reopen the copy for each batch of pages, so that a slow target delays no deletion or repair.
        let copy = || self.copies.open(row.source);
        let sink = |messages: Vec<SourceMessage>| async move {
            for message in &messages {
                output
                    .send(frame::encode(Kind::Image, &message.encode()))
                    .await?;
                if let SourceMessage::ImageBegin { position: at, .. } = message {
                    position.get_or_init(|| *at);
                } else if let SourceMessage::Pages { pages, .. } = message {
                    self.metrics.sent_bytes.inc_by(pages.bytes() as u64);
                    self.update_progress(row.target, |progress| {
                        progress.bytes += pages.bytes() as u64
                    });
                }
            }
            let has_ended = matches!(messages.last(), Some(SourceMessage::ImageEnd { .. }));
            if !has_ended
                && !is_last
                && self.read_outcome(row.target).await? != MoveReply::Undecided
            {
                return Err(unavailable("the move was decided meanwhile"));
            }
            Ok(())
        };
        let sender = ImageSender::new(self.term, theirs, !is_last);
        sender.send(&*self.environment.threads, copy, sink).await?;
        let next = *position.get().expect("a whole image has a beginning");
        if cfg!(debug_assertions)
            && is_last
            && !sabotage::releases_in_doubt()
            && !sabotage::answers_early()
            && let Ok(Some(now)) = self.row(row.target).await
            && let Some(given) = now.position.filter(|given| given.epoch == next.epoch)
        {
            assert_eq!(next, given, "a database was written after it was given");
        }
        // Read the request table after the pages, so that it covers every write that they contain.
        let table = self.copies.requests(row.source).await?;
        let from = if sabotage::omits_requests() {
            next
        } else {
            base
        };
        let encode = move || {
            table
                .encode_between(from, next)
                .map(|it| frame::encode(Kind::Requests, &it))
        };
        output
            .send(self.blocking(encode).await?.map_err(unreadable_requests)?)
            .await
    }

    /// Deletes the source's copy, now that the target serves the database (step 7).
    pub(crate) async fn on_done(
        &self,
        attempt: LocalId,
        opened: Position,
        catalogue: Option<Position>,
    ) -> Result<MoveReply, Failure> {
        let row = self.row(attempt).await?;
        if let Some(row) = row.filter(|row| row.state == RowState::Given)
            && self.entry(row.source).is_some()
        {
            let mut statements = self.copies.record_removal(row.source).await?;
            statements.extend(steps::delete_given(&row, opened));
            statements.extend(catalogue.map(|at| note_seen(row.cell, at)));
            fail_point!("moves::before_delete");
            self.write(statements).await?;
            fail_point!("moves::after_delete");
            tracing::info!(database = %row.uuid, name = row.name, to = %row.cell, "a database has left");
        }
        self.confirm().await?;
        Ok(MoveReply::Deleted)
    }
}
