//! Stops a cell that was removed, was recovered on other nodes, or runs on old copies of its disks.
//!
//! 1. Every voter requests the other cells' records about its cell ([`rounds`], [`inquiries`]).
//! 2. The leader compares the answers with its catalogue. It answers clients only after that ([`crate::ReplacementCheck`]), and
//!    its own work does not write the catalogue sooner: an old catalogue could reach the position that the others have seen.
//! 3. If they show that the cell was replaced, the leader commits that. Each voter reads it, and never serves again.
//!
//! Followers ask too, so a new leader has the answers already, and an election waits for no other cell. A voter that reaches no other
//! cell asks the voters of its own cell for the answers that they received.

mod inquiries;
mod rounds;

use futures_util::future::BoxFuture;
use tidemark_catalogue::no_op;
use tidemark_catalogue::settings::{self, REPORTED, set_cell, set_setting};
use tidemark_host::Deadline;
use tidemark_protocol::placement::{CellEntry, CellId, CellState};
use tidemark_protocol::{Epoch, Failure, Position, Statement, Term};

use crate::cluster::Cluster;
use crate::evidence::EvidenceSet;
use crate::failures::{not_serving, outdated, removed, replaced};
use crate::waits::{HOME_TIMEOUT, repeat};

/// The key prefix of the setting that stores why this cell's data was found to be stale. The epoch follows the prefix.
const OUTDATED: &str = "outdated/";
/// The key prefix of the settings that store another cell's catalogue position during the last move to it.
const SEEN: &str = "seen/";

/// Returns the statement that records another cell's catalogue position, to detect if that cell restarts from an old disk.
pub fn note_seen(cell: CellId, catalogue: Position) -> Statement {
    set_setting(SEEN, cell, serde_json::json!(catalogue))
}

impl Cluster {
    /// Remembers a catalogue position of another cell, unless this process has seen a later one.
    pub(crate) fn remember_seen(&self, cell: CellId, position: Position) {
        let mut seen = self.seen.lock();
        if !seen.get(&cell).is_some_and(|it| it.reached(&position)) {
            seen.insert(cell, position);
        }
    }

    /// Returns the newest catalogue position of another cell that this process has seen, or that is stored.
    async fn newest_seen(&self, cell: CellId) -> Result<Option<Position>, Failure> {
        let recorded = settings::read::<Position>(&*self.voter, format!("{SEEN}{cell}")).await?;
        let mut all = Vec::from_iter(recorded);
        all.extend(self.seen.lock().get(&cell));
        Ok(all.into_iter().max_by_key(|it| (it.epoch, it.seq)))
    }

    /// Fails if this voter has found that its cell is removed, replaced or stale.
    pub fn check_in_cluster(&self) -> Result<(), Failure> {
        self.check.failure().map_or(Ok(()), Err)
    }

    /// Waits for the other cells' answers, and returns whether they let a leader write the catalogue before it serves.
    pub async fn may_write_early(&self) -> bool {
        if !self.check.passes(None).await {
            return false;
        }
        let answers = self.collected.borrow().clone();
        matches!(self.why_outdated(&answers).await, Ok(None))
    }

    /// Reads from the catalogue whether this cell must not serve. A leader does so before it serves.
    pub fn read_replaced(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            let (own, epoch) = (self.own(), self.position()?.epoch);
            if self.config.is_rehearsal {
                return Ok(());
            }
            if self.directory.is_removed(own) {
                self.check.fail(removed(own));
            } else if self.later_epoch(own, epoch).await?.is_some() {
                let reason =
                    settings::read_text(&*self.voter, format!("{OUTDATED}{epoch}")).await?;
                self.check.fail(match reason {
                    Some(reason) => outdated(own, &reason),
                    None => replaced(own),
                });
            }
            Ok(())
        })
    }

    /// Checks the newest catalogue for whether this cell must stop serving, and then waits for its next change.
    pub(crate) async fn watch_replaced(&self) -> Result<(), Failure> {
        let mut changes = self.voter.catalogue_position();
        if changes.borrow().is_some() {
            self.read_replaced().await?;
        }
        changes.changed().await.map_err(|_| not_serving())
    }

    /// Keeps querying the other cells and comparing their evidence. Restarts after each pause of the process.
    pub(crate) async fn run_replacement_check(&self) {
        loop {
            self.check.begin();
            self.collected.send_replace(EvidenceSet::default());
            tokio::select! {
                biased;
                () = self.check.wait_for_pause() => {}
                () = self.poll_cells() => {}
                () = repeat("compare this cell with what the others know of it", || self.compare()) => {}
            }
        }
    }

    /// Compares the other cells' evidence with the catalogue, and then waits for new evidence or a new term.
    async fn compare(&self) -> Result<(), Failure> {
        let (mut changes, mut terms) = (self.collected.subscribe(), self.voter.term());
        let (answers, term) = (changes.borrow().clone(), *terms.borrow());
        let mut record = self.stop_statements(&answers).await?;
        if let Some(term) = term
            && record.is_none()
            && self.why_outdated(&answers).await?.is_some()
        {
            // Check again with the newest catalogue: a deposed leader's is stale too, and the one in memory may lag.
            self.confirm(term, Deadline::after(HOME_TIMEOUT)).await?;
            self.voter.write_for_check(term, vec![no_op()]).await?;
            let reason = self.why_outdated(&answers).await?;
            record = reason.map(|it| self.mark_outdated(&it)).transpose()?;
        }
        if let Some(statements) = record {
            self.check.begin();
            if let Some(term) = term {
                self.voter.write_for_check(term, statements).await?;
            }
        } else if answers.is_first_round_over {
            self.check.pass(term);
        }
        let changed = tokio::select! {
            biased;
            changed = changes.changed() => changed,
            changed = terms.changed() => changed,
        };
        changed.map_err(|_| not_serving())
    }

    /// Returns the statements that stop this cell, if another cell reports it as removed or recovered elsewhere.
    async fn stop_statements(
        &self,
        answers: &EvidenceSet,
    ) -> Result<Option<Vec<Statement>>, Failure> {
        let (own, epoch) = (self.own(), self.position()?.epoch);
        for evidence in answers.all() {
            let successor = evidence.epoch.filter(|known| *known > epoch);
            if (evidence.is_removed || successor.is_some()) && self.is_current(evidence).await? {
                // Removing a lost cell also sets a later epoch, so the removal takes precedence.
                return Ok(Some(match successor.filter(|_| !evidence.is_removed) {
                    Some(successor) => vec![self.mark_replaced(successor)],
                    None => vec![set_cell(&CellEntry {
                        state: CellState::Removed,
                        ..self.cells()?.all.get(&own).ok_or_else(not_serving)?.clone()
                    })],
                }));
            }
        }
        Ok(None)
    }

    /// Describes the evidence, if any, that this voter's catalogue lacks something that its cell has committed.
    async fn why_outdated(&self, answers: &EvidenceSet) -> Result<Option<String>, Failure> {
        for evidence in answers.all() {
            let reason = evidence.missing_from(&*self.catalogue()?, self.position()?);
            if reason.is_some() && self.is_current(evidence).await? {
                return Ok(reason);
            }
        }
        Ok(None)
    }

    /// Returns the statement that records that this cell was replaced by a recovered one, which runs in `epoch`.
    pub(crate) fn mark_replaced(&self, epoch: Epoch) -> Statement {
        settings::set_value(format!("{REPORTED}{}", self.own()), epoch.0.into())
    }

    /// Returns the statements that mark this cell's disks as stale. The mark holds until the cell is recovered.
    fn mark_outdated(&self, reason: &str) -> Result<Vec<Statement>, Failure> {
        let epoch = self.position()?.epoch;
        Ok(vec![
            set_setting(OUTDATED, epoch, reason),
            self.mark_replaced(Epoch(epoch.0.saturating_add(1))),
        ])
    }

    /// Stops a stale home cell: it got a request from `cell`, but its catalogue is from before any cell joined.
    async fn stop_stale_home(&self, term: Term, cell: CellId) -> Result<(), Failure> {
        self.confirm(term, Deadline::after(HOME_TIMEOUT)).await?;
        self.await_writes(term).await?;
        if self.catalogue()?.cells().is_none() {
            let statements = self.mark_outdated(&format!("cell {cell} has joined since"))?;
            self.write_catalogue(term, statements).await?;
        }
        self.read_replaced().await
    }

    /// Returns the epoch of a recovery of `cell` after `epoch`, if this cell knows of one.
    pub(crate) async fn later_epoch(
        &self,
        cell: CellId,
        epoch: Epoch,
    ) -> Result<Option<Epoch>, Failure> {
        settings::later_epoch(&*self.voter, cell, epoch).await
    }
}
