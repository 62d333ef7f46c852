//! Removes a cell from the cluster permanently.
//!
//! The cell must be empty and draining, so that it accepts no new databases. A move that it accepted earlier may still be in flight,
//! and is recorded at its source cell. So the other cells are checked for unfinished moves first, and then the cell itself.

use std::collections::BTreeSet;

use tidemark_catalogue::moves;
use tidemark_catalogue::settings::{LOST, set_cell, set_setting};
use tidemark_host::Deadline;
use tidemark_protocol::placement::{CellEntry, CellId, CellState};
use tidemark_protocol::{Failure, Term};

use crate::failures::refused;
use crate::operations::Operations;
use crate::rejoin::LOST_EPOCH;
use crate::steps::Step;
use crate::waits::HOME_TIMEOUT;

/// The most database names that an error message lists.
const NAMES_MAX: usize = 10;

impl Operations {
    /// Removes an empty cell, at the home.
    pub(crate) async fn remove(
        &self,
        term: Term,
        cell: CellId,
        forget_history: bool,
    ) -> Result<(), Failure> {
        self.check_rejoined()?;
        let _turn = self.lock_operations().await?;
        let refuse = |why: &str| Err(refused(format!("cell {cell} cannot be removed: {why}")));
        let entry = self.removable_entry(cell)?;
        match entry.state {
            CellState::Open => return refuse(&format!("run `tidemark cells drain {cell}` first")),
            CellState::Removed => {}
            CellState::Draining => {
                let cells = self.cluster.cells()?;
                let others: Vec<_> = cells
                    .living()
                    .map(|it| it.id)
                    .filter(|id| *id != cell)
                    .collect();
                self.send_settings(cell).await?;
                let mut obstacles: Vec<String> = Vec::new();
                for asked in others.into_iter().chain([cell]) {
                    self.describe(asked).await?;
                    obstacles.append(
                        &mut self
                            .ask(
                                asked,
                                Step::Obstacles {
                                    cell,
                                    forget_history,
                                },
                            )
                            .await?,
                    );
                }
                if !obstacles.is_empty() {
                    return refuse(&obstacles.join("; "));
                }
                self.databases.take_over_replicas(entry.id).await?;
            }
        }
        self.cluster.set_state(term, cell, CellState::Removed).await
    }

    /// Removes a lost cell; runs at the home cell. The other cells treat it as if it had been recovered empty.
    pub(crate) async fn remove_lost(
        &self,
        term: Term,
        cell: CellId,
    ) -> Result<Vec<String>, Failure> {
        let _turn = self.lock_operations().await?;
        let entry = self.removable_entry(cell)?;
        if entry.state != CellState::Removed {
            if self.describe(cell).await.is_ok() {
                return Err(refused(format!(
                    "cell {cell} answers, so it is not lost: drain it, and remove it without --lost"
                )));
            }
            let _changing = self.cluster.lock_cells(term).await?;
            let entry = CellEntry {
                state: CellState::Removed,
                ..entry
            };
            let mut statements = vec![set_cell(&entry), set_setting(LOST, cell, cell)];
            statements.extend(self.databases.record_lost_replicas(&entry));
            self.cluster.write_catalogue(term, statements).await?;
        }
        self.reconcile(term, self.gather(term, BTreeSet::new()).await?)
            .await?;
        self.cluster
            .registry()
            .report_of(term, cell, LOST_EPOCH)
            .await
    }

    fn removable_entry(&self, cell: CellId) -> Result<CellEntry, Failure> {
        match cell {
            CellId::HOME => Err(refused("cell 0 is the home, which cannot be removed")),
            _ => self.entry_of(cell),
        }
    }

    /// Returns the reasons, as seen from this cell, why `cell` cannot be removed.
    pub(crate) async fn obstacles(
        &self,
        term: Term,
        cell: CellId,
        forget_history: bool,
    ) -> Result<Vec<String>, Failure> {
        self.check_rejoined()?;
        let (cluster, own) = (&self.cluster, self.cluster.own());
        cluster.await_writes(term).await?;
        let mut moves = moves::unfinished(&*cluster.voter).await?;
        // A move whose target already serves the database does not block the removal of its source cell.
        moves.retain(|row| own == cell || (row.cell == cell && row.state != moves::RowState::Open));
        let moving = list_names(moves.iter().map(|row| row.name.as_str()));
        let mut obstacles =
            Vec::from_iter(moving.map(|it| format!("cell {own} has yet to finish moving {it}")));
        if own != cell {
            return Ok(obstacles);
        }
        let held = list_names(cluster.catalogue()?.entries().map(|it| it.final_name()));
        obstacles.extend(held.map(|it| format!("it still has {it}")));
        cluster.flush_outbox(Deadline::after(HOME_TIMEOUT)).await?;
        if !forget_history {
            let kept_ms = u64::try_from(cluster.config.history.as_millis()).unwrap_or(u64::MAX);
            let mut gone = cluster.cell.deletions().await?;
            gone.retain(|it| it.deleted_ms.saturating_add(kept_ms) > cluster.clock.expiry_ms());
            let names = list_names(gone.iter().map(|it| it.entry.final_name()));
            obstacles.extend(names.map(|it| {
                format!("it has history of {it}: wait until that is older than --history, or give it up with --forget-history")
            }));
        }
        Ok(obstacles)
    }
}

fn list_names<'a>(names: impl Iterator<Item = &'a str>) -> Option<String> {
    let all: BTreeSet<_> = names.collect();
    let named: Vec<_> = all
        .iter()
        .take(NAMES_MAX)
        .map(|name| format!("'{name}'"))
        .collect();
    match all.len() - named.len() {
        _ if all.is_empty() => None,
        0 => Some(named.join(", ")),
        more => Some(format!("{} and {more} more", named.join(", "))),
    }
}
