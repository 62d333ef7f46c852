//! Finds the cell for a request whose database has moved away, or is still moving here.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidemark_catalogue::moves::{self, RowState};
use tidemark_host::Deadline;
use tidemark_protocol::{CellId, Failure};
use tokio::time::sleep_until;

use crate::moves::{Moves, Progress, Stage, unavailable};

/// How long a client's request waits at a move's target for the handover, before it is sent to the source. That covers requests that
/// the source has just redirected. It must be short: the handover may be waiting for this client's open transaction.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(40);

impl Moves {
    /// Returns this cell if it serves the database, or else the other cell of its last move. If the database was handed over to this
    /// cell, waits until it is open.
    pub fn locate<'a>(
        &'a self,
        name_or_id: &'a str,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Option<CellId>, Failure>> {
        Box::pin(async move {
            let Ok(cells) = self.cells() else {
                return Ok(None);
            };
            let (mut catalogue, mut progress) =
                (self.voter.catalogue_position(), self.progress.subscribe());
            let decision = Deadline::after(HANDOVER_TIMEOUT.min(deadline.remaining() / 2));
            let is_here = || {
                self.voter
                    .catalogue()
                    .is_some_and(|it| it.find(name_or_id).is_some())
            };
            while !is_here() {
                let Some(row) = moves::locate(&*self.voter, name_or_id).await? else {
                    return Ok(None);
                };
                let stage = self.progress_of(row.target).stage;
                let until = match (row.state, stage) {
                    (RowState::Copying, Stage::Given) => deadline,
                    (RowState::Copying, Stage::Finishing) if !decision.has_passed() => decision,
                    (RowState::Copying | RowState::Given, _) => {
                        return Ok(Some(if is_here() { cells.own } else { row.cell }));
                    }
                    _ if moves::is_gone(&*self.voter, row.target, name_or_id).await? => {
                        return Ok(None);
                    }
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
        })
    }
}
