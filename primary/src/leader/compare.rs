//! Compares two states of the cell's databases, also to preview a restore.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tidemark_history::PastState;
use tidemark_host::Deadline;
use tidemark_moves::past::FoundState;
use tidemark_protocol::difference::{CompareQuery, Comparison};
use tidemark_protocol::node::{Moment, Preview};
use tidemark_protocol::{Bookmark, Call, DatabaseId, Failure, Position};
use tidemark_watch::{CompareError, ComparedState, Detail, differences};

use super::Leader;
use super::restore::progress_callback;
use crate::failures::{read_failure, within};
use crate::history::present_position;
use crate::pipeline::DatabaseHandle;
use crate::stall_timeout::{step_deadline, with_stall_timeout};

/// A database, and which of its states to compare.
struct Side {
    handle: Arc<DatabaseHandle>,
    /// `None` means the present, which may move on until it is read.
    past: Option<FoundState>,
    /// The position when the state was found.
    position: Position,
}

impl Leader<'_> {
    /// Compares the present state with a past one, to show what a restore would change.
    pub(crate) async fn preview(
        &self,
        uuid: DatabaseId,
        to: Moment,
        call: Call,
    ) -> Result<Preview, Failure> {
        let query = CompareQuery {
            from: Some(to),
            ..CompareQuery::default()
        };
        let compared = self.compare(uuid, uuid, query, call).await?;
        Ok(Preview {
            past: compared.from_bookmark,
            present: compared.to_bookmark,
            changes: compared.differences.into(),
        })
    }

    /// Finds what leads from a state of the database `other` to one of `uuid`.
    pub(crate) async fn compare(
        &self,
        uuid: DatabaseId,
        other: DatabaseId,
        query: CompareQuery,
        call: Call,
    ) -> Result<Comparison, Failure> {
        let deadline = Deadline::of(&call);
        let from = self.find_side(other, query.from, call).await?;
        let to = self.find_side(uuid, query.to, call).await?;
        let catalogue = self.catalogue.require()?;
        let entry = catalogue.get(from.handle.id());
        let from_database = entry
            .ok_or_else(|| Failure::no_database(other))?
            .name
            .clone();
        let (positions, differences) = if uuid == other && from.position == to.position {
            ([from.position, to.position], Vec::new())
        } else {
            let permit = self.databases.begin_export()?;
            let sides = [
                self.open_side(&from, deadline).await?,
                self.open_side(&to, deadline).await?,
            ];
            // Dropping this future drops the progress counter, which cancels the SQL thread's work.
            let progress = Arc::new(AtomicU64::new(0));
            let advance = progress_callback(&progress);
            let compared = self.context.on_sql_thread(move || {
                let _permit = permit;
                let closing = || {
                    sides
                        .iter()
                        .map(|(handle, _)| handle)
                        .find(|it| it.is_closing())
                };
                let is_wanted = || advance() && closing().is_none();
                let states = sides.each_ref().map(|(handle, past)| ComparedState {
                    database: past.as_ref().map_or(handle.database(), PastState::database),
                    hashes: past.as_ref().map(|it| it.pages().hashes()),
                });
                let (table, rows) = (query.table.as_deref(), query.rows);
                let expires = deadline.expires.into_std();
                let found = differences(states, Detail { table, rows }, expires, &is_wanted);
                found.map_err(|error| match (closing(), error) {
                    (Some(handle), _) => handle.closing_failure(),
                    (None, CompareError::Read(error)) => read_failure(error, uuid, deadline.limit),
                    (None, CompareError::Memory(failure)) => failure,
                    (None, error @ CompareError::Decode(_)) => Failure::internal(error.to_string()),
                })
            });
            with_stall_timeout(deadline, || progress.load(Ordering::Relaxed), compared).await???
        };
        let key = catalogue.bookmark_key();
        let bookmark = |side: &Side, read_at| match &side.past {
            Some(past) => past.bookmark(key),
            None => Bookmark::issue_local(key, side.handle.id(), read_at),
        };
        Ok(Comparison {
            from_database,
            from_bookmark: bookmark(&from, positions[0]),
            to_bookmark: bookmark(&to, positions[1]),
            differences,
        })
    }

    async fn find_side(
        &self,
        uuid: DatabaseId,
        moment: Option<Moment>,
        call: Call,
    ) -> Result<Side, Failure> {
        if moment.is_some() {
            let (_, handle, found) = self.find_past(uuid, moment, call).await?;
            let (position, past) = (found.position, Some(found));
            return Ok(Side {
                handle,
                past,
                position,
            });
        }
        let deadline = step_deadline(Deadline::of(&call));
        let (_, handle) = within(deadline, self.open(uuid, deadline)).await??;
        within(deadline, handle.caught_up()).await??;
        let (position, past) = (present_position(&handle)?, None);
        Ok(Side {
            handle,
            past,
            position,
        })
    }

    async fn open_side(
        &self,
        side: &Side,
        deadline: Deadline,
    ) -> Result<(Arc<DatabaseHandle>, Option<PastState>), Failure> {
        let past = match &side.past {
            Some(found) => Some(self.history.open(&side.handle, found, deadline).await?),
            None => None,
        };
        Ok((Arc::clone(&side.handle), past))
    }
}
