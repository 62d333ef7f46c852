//! What a client asks of the owner of a database: to start a move, to report on it, or to cancel it.

use std::sync::Arc;

use fail::fail_point;
use tidemark_cells::moves_table::{self, MoveRow, RowState};
use tidemark_cells::text;
use tidemark_host::Deadline;
use tidemark_protocol::placement::{Destination, MoveAction, MoveState, MoveStatus};
use tidemark_protocol::{CatalogueEntry, CellId, DatabaseId, Failure, FailureKind, PAGE_SIZE};
use tokio::time::timeout;

use crate::incoming::check_size;
use crate::moves::{ASK_EVERY, Leader, Moves, Stage, not_leading};
use crate::statements::{self, LEAVING_MAX};

impl Moves {
    /// Starts, reports on or cancels the move of the database with this UUID.
    pub async fn act(
        self: &Arc<Self>,
        uuid: DatabaseId,
        action: MoveAction,
        deadline: Deadline,
    ) -> Result<MoveStatus, Failure> {
        self.cells()?;
        let leader = self.leader().ok_or_else(not_leading)?;
        let late = match action {
            MoveAction::Status => FailureKind::Deadline,
            MoveAction::Start(_) | MoveAction::Cancel => FailureKind::Unknown,
        };
        let acted = deadline.timeout(leader.act(uuid, action, deadline)).await;
        let limit = deadline.limit;
        acted.map_err(|_| {
            Failure::new(
                late,
                format!("the state of the move is not known after {limit:?}: ask again"),
            )
        })?
    }
}

impl Leader {
    async fn act(
        &self,
        uuid: DatabaseId,
        action: MoveAction,
        deadline: Deadline,
    ) -> Result<MoveStatus, Failure> {
        self.confirm().await?;
        let catalogue = self.voter.catalogue();
        let entry = catalogue.and_then(|it| it.find(&uuid.to_string()).cloned());
        let entry = entry.ok_or_else(|| no_database(uuid))?;
        let mut row = self.newest(&entry).await?;
        let leaving = row.clone().filter(|row| row.state == RowState::Leaving);
        match (action, leaving) {
            (MoveAction::Start(to), leaving) => {
                return self.start(&entry, &to, leaving, deadline).await;
            }
            (MoveAction::Cancel, Some(leaving)) => {
                self.refuse(leaving.target, "the move was cancelled")
                    .await?;
                row = self.newest(&entry).await?;
            }
            (MoveAction::Cancel, None) | (MoveAction::Status, _) => {}
        }
        self.status(&entry, row).await
    }

    /// Returns the newest attempt of a database. Fails if that has given it away, so that its new owner is asked.
    async fn newest(&self, entry: &CatalogueEntry) -> Result<Option<MoveRow>, Failure> {
        let row =
            moves_table::newest(&*self.voter, "source = ?1 OR target = ?1", text(entry.id)).await?;
        if row.as_ref().is_some_and(|row| row.state == RowState::Given) {
            self.refresh().await?;
            return Err(no_database(entry.uuid));
        }
        Ok(row)
    }

    async fn start(
        &self,
        entry: &CatalogueEntry,
        to: &Destination,
        leaving: Option<MoveRow>,
        deadline: Deadline,
    ) -> Result<MoveStatus, Failure> {
        let cells = self.cells()?;
        let will_do = |cell: CellId| match to.cell {
            Some(wanted) => cell == wanted,
            None => cells
                .all
                .get(&cell)
                .is_some_and(|it| Some(&it.region) == to.region.as_ref()),
        };
        let row = match leaving {
            Some(row) => row,
            None if will_do(cells.own) => {
                let status = self.status(entry, None).await?;
                return Ok(done(status));
            }
            None => {
                let jurisdiction = entry.jurisdiction.as_deref();
                let target = cells.choose(&entry.name, jurisdiction, to, None, &self.regions)?;
                let row = self.leave(entry, target.id).await?;
                if cells.lacks_backup(row.cell) {
                    tracing::warn!(
                        database = entry.name, cell = %row.cell,
                        "a database moves to a cell without a backup: start a voter of that cell with --archive URL"
                    );
                }
                row
            }
        };
        if !will_do(row.cell) {
            let text = format!(
                "database '{}' is on its way to cell {}: wait for that move, or cancel it",
                entry.name, row.cell
            );
            return Err(Failure::new(FailureKind::BadRequest, text));
        }
        // The attempt is durable. The wait only lets the answer say what the target made of it.
        let wait = ASK_EVERY.min(deadline.remaining() / 2);
        let answered = timeout(wait, self.first_answer(row.target)).await;
        self.status(entry, answered.ok().flatten().or(Some(row)))
            .await
    }

    /// Commits an attempt. Returns its row, or that of another one which came first.
    async fn leave(&self, entry: &CatalogueEntry, to: CellId) -> Result<MoveRow, Failure> {
        let pages = self.size(entry).await / PAGE_SIZE as u64;
        check_size(pages.try_into().unwrap_or(u32::MAX))?;
        // A bookmark names the last four bytes of its database.
        let mut id = self.environment.random.bytes16();
        id[12..].copy_from_slice(&entry.uuid.tag().to_be_bytes());
        let attempt = DatabaseId::from_bytes(id);
        fail_point!("moves::before_leave");
        self.write(statements::leave(attempt, to, entry, self.now_ms()))
            .await?;
        fail_point!("moves::after_leave");
        if let Some(row) = self.row(attempt).await? {
            return Ok(row);
        }
        self.entry(entry.id)
            .ok_or_else(|| no_database(entry.uuid))?;
        let other = self.newest(entry).await?;
        other.filter(|row| row.state == RowState::Leaving).ok_or_else(|| {
            let text = format!("{LEAVING_MAX} databases wait to leave this cell, which is the most: try again later");
            Failure::new(FailureKind::Overloaded, text).retry_after(ASK_EVERY)
        })
    }

    /// Returns the row once the target has answered the offer, or has failed to.
    async fn first_answer(&self, attempt: DatabaseId) -> Option<MoveRow> {
        let mut changes = self.progress.subscribe();
        loop {
            let progress = self.progress_of(attempt);
            let row = self.row(attempt).await.ok()??;
            if row.state != RowState::Leaving
                || progress.stage != Stage::New
                || progress.problem.is_some()
            {
                return Some(row);
            }
            changes.changed().await.ok()?;
        }
    }

    async fn status(
        &self,
        entry: &CatalogueEntry,
        row: Option<MoveRow>,
    ) -> Result<MoveStatus, Failure> {
        let cells = self.cells()?;
        let region = |cell| cells.all.get(&cell).map(|it| it.region.clone());
        let status = MoveStatus {
            state: MoveState::None,
            cell: cells.own,
            region: region(cells.own).ok_or_else(not_leading)?,
            to_cell: None,
            to_region: None,
            copied_bytes: 0,
            total_bytes: self.size(entry).await,
            reason: None,
        };
        let Some(row) = row else { return Ok(status) };
        let progress = self.progress_of(row.target);
        let (state, bytes, reason) = match row.state {
            RowState::Leaving if progress.stage < Stage::Copying => {
                (MoveState::Queued, 0, progress.problem)
            }
            RowState::Leaving | RowState::Given | RowState::Copying => {
                (MoveState::Copying, progress.bytes, progress.problem)
            }
            RowState::Refused | RowState::Dropped => (MoveState::Refused, 0, row.reason),
            RowState::Open | RowState::Done => return Ok(done(status)),
        };
        Ok(MoveStatus {
            state,
            to_cell: Some(row.cell),
            to_region: region(row.cell),
            copied_bytes: bytes.min(status.total_bytes),
            reason,
            ..status
        })
    }

    /// Returns zero for a database that cannot be read now. Its move waits, and reports why.
    async fn size(&self, entry: &CatalogueEntry) -> u64 {
        let copy = self.copies.open(entry.id).await;
        copy.map_or(0, |copy| copy.file_size())
    }
}

fn done(status: MoveStatus) -> MoveStatus {
    MoveStatus {
        state: MoveState::Done,
        to_cell: Some(status.cell),
        to_region: Some(status.region.clone()),
        copied_bytes: status.total_bytes,
        ..status
    }
}

fn no_database(uuid: DatabaseId) -> Failure {
    Failure::new(
        FailureKind::NoDatabase,
        format!("The database {uuid} could not be found"),
    )
}
