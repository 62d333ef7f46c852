//! Closes a cell to new databases, and moves its existing databases away.
//!
//! `tidemark cells drain` sends repeated requests (rounds), each of which starts a few ordinary moves. Only the cell's state and
//! those moves are stored, so a drain can be interrupted, repeated or undone at any time.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tidemark_catalogue::moves::{self, RowState};
use tidemark_host::Deadline;
use tidemark_protocol::placement::{CellId, CellState, Destination, MoveAction};
use tidemark_protocol::{CatalogueEntry, Failure, FailureKind, Term};

use crate::failures::refused;
use crate::operations::Operations;
use crate::steps::{Drain, Step};
use crate::waits::HOME_TIMEOUT;

/// The most moves that a drain runs concurrently.
const MOVING_MAX: usize = 32;
/// The most databases that one response lists as unable to move.
const PROBLEMS_MAX: usize = 100;

/// The state of a drain after one round of moves.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DrainProgress {
    /// The last rowid in the cell's `moves` table before this drain. Aborted moves with a higher rowid are not retried.
    pub after: u64,
    pub databases: usize,
    /// Whether another round may get further.
    pub continues: bool,
    /// The reason why databases cannot leave, or why their moves make no progress, by name.
    pub problems: BTreeMap<String, String>,
}

impl DrainProgress {
    fn note(&mut self, name: &str, problem: Option<String>) {
        let problem = problem.filter(|_| self.problems.len() < PROBLEMS_MAX);
        self.problems
            .extend(problem.map(|it| (name.to_owned(), it)));
    }
}

impl Operations {
    /// Runs the home cell's part of one round of a drain.
    pub(crate) async fn drain(&self, term: Term, drain: Drain) -> Result<DrainProgress, Failure> {
        self.check_rejoined()?;
        let cell = self.entry_of(drain.cell)?.id;
        if drain.after.is_none() {
            let _turn = self.lock_operations().await?;
            let cells = self.cluster.cells()?;
            let mut open = cells
                .living()
                .filter(|it| it.id != cell && it.state == CellState::Open);
            if !open.any(|it| drain.to.as_ref().is_none_or(|to| it.region == *to)) {
                let place = drain.to.map(|to| format!(" in {to}")).unwrap_or_default();
                return Err(refused(format!(
                    "cell {cell} cannot be drained, because no other cell{place} is open"
                )));
            }
            self.cluster
                .set_state(term, cell, CellState::Draining)
                .await?;
            self.send_settings(cell).await?;
        } else if self.entry_of(cell)?.state != CellState::Draining {
            return Err(refused(format!("the drain of cell {cell} was undone")));
        }
        self.ask(cell, Step::MoveAway(drain)).await
    }

    /// Undoes a drain, at the home. Databases that have left stay where they are.
    pub(crate) async fn reopen(&self, term: Term, cell: CellId) -> Result<(), Failure> {
        self.check_rejoined()?;
        let _turn = self.lock_operations().await?;
        self.cluster.set_state(term, cell, CellState::Open).await?;
        self.send_settings(cell).await?;
        self.ask(cell, Step::CancelMoves).await
    }

    /// Runs one round of a drain in the cell that is being drained.
    pub(crate) async fn move_away(&self, drain: &Drain) -> Result<DrainProgress, Failure> {
        self.check_rejoined()?;
        let voter = &*self.cluster.voter;
        let after = drain.after.unwrap_or(moves::last_rowid(voter).await?);
        let change = self.cluster.change()?;
        let unfinished = moves::unfinished(voter).await?;
        let refusals = moves::refused_after(voter, after).await?;
        let mut progress = DrainProgress {
            after,
            continues: !unfinished.is_empty(),
            ..DrainProgress::default()
        };
        // The local ids for which no move is begun, with the reasons of those that are stuck.
        let mut skipped: BTreeMap<_, _> = refusals
            .into_iter()
            .map(|row| (row.source, row.reason))
            .collect();
        let mut room = MOVING_MAX;
        for row in &unfinished {
            let mut problem = Some(format!("its move waits for cell {}", row.cell));
            if row.state == RowState::Leaving {
                let status =
                    self.databases
                        .act(row.uuid, MoveAction::Status, Deadline::after(HOME_TIMEOUT));
                problem = status.await.ok().and_then(|it| it.reason).or(problem);
                skipped.insert(row.source, None);
                room = room.saturating_sub(1);
            }
            progress.note(&row.name, problem);
        }
        while room > 0 {
            let mut next = Vec::new();
            for entry in self.cluster.catalogue()?.finished() {
                match skipped.get(&entry.id) {
                    _ if next.len() == room => break,
                    Some(reason) => progress.note(&entry.name, reason.clone()),
                    None => match self.target_for(entry, drain) {
                        Ok(to) => next.push((entry.clone(), MoveAction::Start(to))),
                        Err(failure) => progress.note(&entry.name, Some(failure.message)),
                    },
                }
            }
            if next.is_empty() {
                break;
            }
            let begun = next.iter().map(|(entry, start)| {
                self.databases
                    .act(entry.uuid, start.clone(), Deadline::after(HOME_TIMEOUT))
            });
            let begun = join_all(begun).await;
            for ((entry, _), begun) in next.iter().zip(begun) {
                let failure = begun.err().filter(|it| it.kind != FailureKind::NoDatabase);
                if failure.as_ref().is_none_or(|it| it.kind.retryable()) {
                    (room, progress.continues) = (room - 1, true);
                }
                skipped.insert(entry.id, None);
                progress.note(&entry.name, failure.map(|it| it.message));
            }
        }
        let catalogue = self.cluster.catalogue()?;
        progress.databases = catalogue.len() - catalogue.invisible().count();
        // A database that got its name from the home before the drain may still appear.
        progress.continues |=
            catalogue.unfinished().next().is_some() || self.cluster.change()? != change;
        Ok(progress)
    }

    fn target_for(&self, entry: &CatalogueEntry, drain: &Drain) -> Result<Destination, Failure> {
        let cells = self.cluster.cells()?;
        let hint = entry
            .primary_location_hint
            .as_ref()
            .and_then(|it| it.parse().ok());
        let wanted = Destination {
            region: drain.to.clone().or(hint),
            cell: None,
        };
        let own = cells.all.get(&cells.own).filter(|_| drain.to.is_none());
        let (jurisdiction, regions) = (entry.jurisdiction.as_deref(), self.databases.regions());
        let chosen = cells.choose(
            &entry.name,
            jurisdiction,
            &wanted,
            own.map(|it| &it.region),
            regions,
        )?;
        Ok(Destination {
            region: None,
            cell: Some(chosen.id),
        })
    }

    pub(crate) async fn cancel_moves(&self, term: Term) -> Result<(), Failure> {
        let cluster = &self.cluster;
        for row in moves::leaving(&*cluster.voter).await? {
            let refuse = moves::refuse(row.target, "the drain was undone", cluster.clock.unix_ms());
            cluster.write_catalogue(term, refuse).await?;
        }
        Ok(())
    }
}
