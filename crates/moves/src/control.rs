//! Client requests to the cell that owns a database: start a move, report its status, or cancel it.

use std::sync::Arc;

use fail::fail_point;
use futures_util::future::BoxFuture;
use tidemark_catalogue::answers::AnswerRow;
use tidemark_catalogue::databases::require_owned;
use tidemark_catalogue::moves::steps::{self, LEAVING_MAX};
use tidemark_catalogue::moves::{self, MoveRow, RowState};
use tidemark_catalogue::settings::is_unmet;
use tidemark_host::Deadline;
use tidemark_protocol::node::Outcome;
use tidemark_protocol::placement::{Destination, MoveAction, MoveState, MoveStatus};
use tidemark_protocol::{
    CatalogueEntry, CellId, DatabaseId, Failure, FailureKind, LocalId, PAGE_SIZE, RequestId,
    Statement,
};
use tokio::time::timeout;

use crate::incoming::check_size;
use crate::moves::{Leader, Moves, POLL_INTERVAL, Stage, not_leading};

const CANCELLED: &str = "the move was cancelled";

impl Moves {
    /// Starts, reports on or cancels the move of the database with this UUID.
    pub async fn act(
        self: &Arc<Self>,
        uuid: DatabaseId,
        action: MoveAction,
        deadline: Deadline,
    ) -> Result<MoveStatus, Failure> {
        self.act_once(uuid, action, None, deadline).await
    }

    /// Like [`Self::act`], but stores the outcome under the request id for retries. Fails if that id is already stored.
    pub fn act_once(
        self: &Arc<Self>,
        uuid: DatabaseId,
        action: MoveAction,
        request: Option<RequestId>,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<MoveStatus, Failure>> {
        Box::pin(async move {
            self.cells()?;
            let leader = self.leader().ok_or_else(not_leading)?;
            let late = match action {
                MoveAction::Status => FailureKind::Deadline,
                MoveAction::Start(_) | MoveAction::Cancel => FailureKind::Unknown,
            };
            let acted = deadline
                .timeout(leader.act(uuid, action, request, deadline))
                .await;
            let limit = deadline.limit;
            acted.map_err(|_| {
                Failure::new(
                    late,
                    format!("the state of the move is not known after {limit:?}: ask again"),
                )
            })?
        })
    }
}

impl Leader {
    async fn act(
        &self,
        uuid: DatabaseId,
        action: MoveAction,
        request: Option<RequestId>,
        deadline: Deadline,
    ) -> Result<MoveStatus, Failure> {
        self.confirm().await?;
        let catalogue = self.voter.catalogue();
        let entry = catalogue.and_then(|it| it.find(&uuid.to_string()).cloned());
        let entry = entry.ok_or_else(|| Failure::no_database(uuid))?;
        let row = self.newest_attempt(&entry).await?;
        match action {
            MoveAction::Start(to) => {
                let leaving = row.filter(|row| row.state == RowState::Leaving);
                self.start(&entry, &to, leaving, request, deadline).await
            }
            MoveAction::Cancel => self.cancel(&entry, row, request).await,
            MoveAction::Status => self.status(&entry, row).await,
        }
    }

    /// Cancels the database's move if it has not been handed over or aborted yet. `row` is its newest move attempt.
    async fn cancel(
        &self,
        entry: &CatalogueEntry,
        mut row: Option<MoveRow>,
        request: Option<RequestId>,
    ) -> Result<MoveStatus, Failure> {
        let mut statements = Vec::new();
        if let Some(row) = row.as_mut().filter(|row| row.state == RowState::Leaving) {
            statements = moves::refuse(row.target, CANCELLED, self.now_ms());
            (row.state, row.reason) = (RowState::Refused, Some(CANCELLED.to_owned()));
        }
        let status = self.status(entry, row).await?;
        statements.extend(self.record(entry, request, &Outcome::MoveCancelled(status.clone())));
        if !statements.is_empty() {
            statements.insert(0, require_owned(entry.id));
            let written = self.write_refusal(statements).await;
            self.check_owned(entry, written).await?;
        }
        Ok(status)
    }

    /// Returns the statements that keep an answer for a retry.
    fn record(
        &self,
        entry: &CatalogueEntry,
        request: Option<RequestId>,
        outcome: &Outcome,
    ) -> Vec<Statement> {
        let row = request.map(|request| AnswerRow::new(request, entry, outcome, self.now_ms()));
        row.map_or_else(Vec::new, |row| {
            row.record(self.environment.clock.expiry_ms())
        })
    }

    /// If a write found the database deleted or moved away, fails so that the request goes to its new owner.
    async fn check_owned(
        &self,
        entry: &CatalogueEntry,
        written: Result<(), Failure>,
    ) -> Result<(), Failure> {
        match written {
            Err(failure) if is_unmet(&failure) => {
                self.refresh().await?;
                Err(Failure::no_database(entry.uuid))
            }
            written => written,
        }
    }

    /// Returns a database's newest move attempt. Fails if the database has left, so that the request goes to its new owner.
    async fn newest_attempt(&self, entry: &CatalogueEntry) -> Result<Option<MoveRow>, Failure> {
        let row = moves::newest_of_copy(&*self.voter, entry.id).await?;
        if row.as_ref().is_some_and(|row| row.state == RowState::Given) {
            self.refresh().await?;
            return Err(Failure::no_database(entry.uuid));
        }
        Ok(row)
    }

    async fn start(
        &self,
        entry: &CatalogueEntry,
        to: &Destination,
        leaving: Option<MoveRow>,
        request: Option<RequestId>,
        deadline: Deadline,
    ) -> Result<MoveStatus, Failure> {
        let cells = self.cells()?;
        let is_destination = |cell: CellId| match to.cell {
            Some(wanted) => cell == wanted,
            None => cells
                .all
                .get(&cell)
                .is_some_and(|it| Some(&it.region) == to.region.as_ref()),
        };
        let (row, is_new) = match leaving {
            Some(row) => (row, false),
            None if is_destination(cells.own) => {
                return self
                    .record_noop_start(entry, request, done(self.status(entry, None).await?))
                    .await;
            }
            None => {
                let jurisdiction = entry.jurisdiction.as_deref();
                let target = cells.choose(&entry.name, jurisdiction, to, None, &self.regions)?;
                let (row, is_new) = self.leave(entry, target.id, request).await?;
                if cells.lacks_backup(row.cell) {
                    tracing::warn!(
                        database = entry.name, cell = %row.cell,
                        "a database moves to a cell without a backup: start a voter of that cell with --backup URL"
                    );
                }
                (row, is_new)
            }
        };
        if !is_destination(row.cell) {
            let text = format!(
                "database '{}' is on its way to cell {}: wait for that move, or cancel it",
                entry.name, row.cell
            );
            return Err(Failure::bad_request(text));
        }
        // The attempt is durable already. Wait briefly, only so that the status can include the target's response.
        let wait = POLL_INTERVAL.min(deadline.remaining() / 2);
        let answered = timeout(wait, self.wait_for_offer_reply(row.target)).await;
        let status = self
            .status(entry, answered.ok().flatten().or(Some(row)))
            .await?;
        if !is_new {
            return self.record_noop_start(entry, request, status).await;
        }
        if let Some(request) = request {
            let outcome = Outcome::MoveStarted(status.clone());
            let amend = AnswerRow::new(request, entry, &outcome, self.now_ms()).amend();
            if let Err(error) = self.write(vec![amend]).await {
                tracing::debug!(%error, "a retry will hear only that the move was queued");
            }
        }
        Ok(status)
    }

    /// Handles a start request that needs no new move. Its response is still stored, so that a late retry starts none either.
    async fn record_noop_start(
        &self,
        entry: &CatalogueEntry,
        request: Option<RequestId>,
        status: MoveStatus,
    ) -> Result<MoveStatus, Failure> {
        let mut statements = self.record(entry, request, &Outcome::MoveStarted(status.clone()));
        if !statements.is_empty() {
            statements.insert(0, require_owned(entry.id));
            let written = self.write(statements).await;
            self.check_owned(entry, written).await?;
        }
        Ok(status)
    }

    /// Commits a move attempt, and returns its row and true. If another attempt came first, returns that row and false.
    async fn leave(
        &self,
        entry: &CatalogueEntry,
        to: CellId,
        request: Option<RequestId>,
    ) -> Result<(MoveRow, bool), Failure> {
        let pages = self.size(entry).await / PAGE_SIZE as u64;
        check_size(pages.try_into().unwrap_or(u32::MAX))?;
        // The new local id keeps the UUID's last four bytes, by which bookmarks identify the database.
        let mut id = self.environment.random.bytes16();
        id[12..].copy_from_slice(&entry.uuid.tag().to_be_bytes());
        let attempt = LocalId::from_bytes(id);
        let queued = MoveStatus {
            state: MoveState::Queued,
            to_cell: Some(to),
            to_region: self.cells()?.all.get(&to).map(|it| it.region.clone()),
            ..self.status(entry, None).await?
        };
        let mut statements = steps::leave(attempt, to, entry, self.now_ms());
        if request.is_some() {
            // The request is recorded only together with its attempt.
            statements.push(moves::require_attempt(attempt));
            statements.extend(self.record(entry, request, &Outcome::MoveStarted(queued)));
        }
        fail_point!("moves::before_leave");
        match self.write(statements).await {
            Err(failure) if is_unmet(&failure) => self.refresh().await?,
            written => written?,
        }
        fail_point!("moves::after_leave");
        if let Some(row) = self.row(attempt).await? {
            return Ok((row, true));
        }
        self.entry(entry.id)
            .ok_or_else(|| Failure::no_database(entry.uuid))?;
        let other = self.newest_attempt(entry).await?;
        let other = other.filter(|row| row.state == RowState::Leaving);
        other.map(|row| (row, false)).ok_or_else(|| {
            let text = format!("{LEAVING_MAX} databases wait to leave this cell, which is the most: try again later");
            Failure::overloaded(text).retry_after(POLL_INTERVAL)
        })
    }

    /// Returns the row once the target has answered the offer, or has failed to.
    async fn wait_for_offer_reply(&self, attempt: LocalId) -> Option<MoveRow> {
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

    /// Returns the database's size, or zero if it cannot be read now. Its move then waits, and reports why.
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
