//! Tells a request where a database is that this cell does not serve, or not yet.

use std::collections::BTreeMap;
use std::time::Duration;

use tidemark_cells::moves_table::{self, RowState};
use tidemark_cells::{statement, text};
use tidemark_host::Deadline;
use tidemark_protocol::{CellId, Failure, LocalId};
use tokio::time::sleep_until;

use crate::moves::{Moves, Progress, Stage, unavailable};

/// How long a request waits for the answer to *finish*. One that the source has sent on comes at about the same time as that
/// answer. Others must soon go to the source, which may be waiting for their open transaction.
const DECISION_WAIT: Duration = Duration::from_millis(40);

const OF_DATABASE: &str =
    "(uuid = ?1 OR name = ?1) AND state NOT IN ('leaving', 'refused', 'dropped')";

impl Moves {
    /// Returns this cell if it serves the database, or else the other cell of its last move. If the database was given to
    /// this leader, it waits until it is open.
    pub async fn locate(
        &self,
        name_or_id: &str,
        deadline: Deadline,
    ) -> Result<Option<CellId>, Failure> {
        let Ok(cells) = self.cells() else {
            return Ok(None);
        };
        let (mut catalogue, mut progress) =
            (self.voter.catalogue_position(), self.progress.subscribe());
        let decision = Deadline::after(DECISION_WAIT.min(deadline.remaining() / 2));
        let is_here = || {
            self.voter
                .catalogue()
                .is_some_and(|it| it.find(name_or_id).is_some())
        };
        while !is_here() {
            let Some(row) =
                moves_table::newest(&*self.voter, OF_DATABASE, text(name_or_id)).await?
            else {
                return Ok(None);
            };
            let stage = self.progress_of(row.target).stage;
            let until = match (row.state, stage) {
                (RowState::Copying, Stage::Given) => deadline,
                (RowState::Copying, Stage::Finishing) if !decision.has_passed() => decision,
                (RowState::Copying | RowState::Given, _) => {
                    return Ok(Some(if is_here() { cells.own } else { row.cell }));
                }
                _ if self.is_gone(row.target, name_or_id).await? => return Ok(None),
                // The catalogue in memory is behind the row.
                _ => deadline,
            };
            if deadline.has_passed() {
                return Err(unavailable(format!(
                    "database '{}' is moving from cell {} to cell {}, and needs a leader in both; nothing happened, try again",
                    row.name, row.cell, cells.own
                )));
            }
            let has_advanced = |all: &BTreeMap<_, Progress>| {
                all.get(&row.target).map_or(Stage::New, |it| it.stage) != stage
            };
            tokio::select! {
                biased;
                Ok(()) = catalogue.changed() => {}
                _ = progress.wait_for(has_advanced) => {}
                () = sleep_until(until.expires) => {}
            }
        }
        Ok(Some(cells.own))
    }

    /// Whether a database that arrived here was deleted without another move, or lost this name in a recovery.
    async fn is_gone(&self, local: LocalId, name_or_id: &str) -> Result<bool, Failure> {
        let sql = "SELECT 1 FROM databases WHERE uuid = ?1 AND ?2 IN (name, public_uuid) \
             UNION ALL SELECT 1 FROM moves WHERE source = ?1 AND +state = 'given' AND ?2 IN (name, uuid)";
        let is_listed = statement(sql, [text(local), text(name_or_id)]);
        let rows = self.voter.read(LocalId::CATALOGUE, is_listed);
        Ok(rows.await?.is_empty())
    }
}
