//! Looks up deletions in the catalogue's history, if the catalogue has no record of them.
//!
//! Earlier versions made no record, or none while the history was off. And a record expires even if a history that is off does not.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use tidemark_archive::{ArchiveError, Found, History};
use tidemark_engine::Database;
use tidemark_history::HistoryError;
use tidemark_protocol::catalogue::Deletion;
use tidemark_protocol::{Failure, FailureKind, LocalId, Position};

use super::PastStates;
use super::deleted::{RECORDS_MARGIN_MIN, unreadable};
use crate::catalogue::{last_positions, read_whole};

/// A database that begins with content gets its name within this many writes to the catalogue, or is assumed to.
const NAMING_WRITES_MAX: usize = 16;

impl PastStates {
    /// Looks up the deletions that the catalogue has no record of. Fails if a history cannot be read.
    pub(super) async fn look_up_all(
        &self,
        mut gone: BTreeSet<LocalId>,
    ) -> Result<Vec<Deletion>, Failure> {
        let mut cache = self.unrecorded.lock().await;
        cache.retain(|database, _| gone.remove(database));
        for database in gone {
            if self.is_left_by_move(database).await? {
                cache.insert(database, None);
                continue;
            }
            match self.look_up(database).await {
                Ok((deletion, was_named)) => {
                    drop(cache.insert(database, was_named.then_some(deletion)))
                }
                // Its last state or its name is not kept, so it cannot be undeleted.
                Err(failure) if failure.kind == FailureKind::NoDatabase => {}
                Err(mut failure) => {
                    failure.message += &format!(
                        ". This concerns database {database}; others can be undeleted by their UUIDs"
                    );
                    return Err(failure);
                }
            }
        }
        Ok(cache.values().flatten().cloned().collect())
    }

    /// Finds a database in the catalogue of the time of its last write. Also returns whether it ever got its name.
    pub(super) async fn look_up(&self, database: LocalId) -> Result<(Deletion, bool), Failure> {
        let unknown = || Failure::no_database(database.uuid_if_first());
        let written_ms = self
            .last_stretch(database)
            .await?
            .ok_or_else(unknown)?
            .last_ms;
        let states = self.archive()?.read(LocalId::CATALOGUE, move |history| {
            state_at(history, written_ms)?.map_or(Ok(Vec::new()), |then| {
                history.states_from(then, NAMING_WRITES_MAX)
            })
        });
        let (mut found, mut was_named) = (None, true);
        for state in states.await.map_err(unreadable)? {
            let read = self.ask_past_catalogue(state, read_whole).await?;
            let (_, catalogue) = read.ok_or_else(unknown)?;
            let Some(entry) = catalogue.get(database) else {
                was_named = false;
                break;
            };
            found = Some(Deletion {
                entry: entry.clone(),
                origin: catalogue.origin(database),
                deleted_ms: written_ms,
                was_empty: false,
            });
            if !entry.is_unfinished() {
                break;
            }
        }
        Ok((found.ok_or_else(unknown)?, was_named))
    }

    /// Whether a deleted database may have gone beyond `kept`, with which its history ends.
    pub(super) async fn may_have_gone_beyond(
        &self,
        database: LocalId,
        kept: Position,
    ) -> Result<bool, Failure> {
        // If the deletion lies in a gap, so may the last writes.
        let Some(after) = self.state_after_deletion(database).await? else {
            return Ok(true);
        };
        let ask =
            move |catalogue: &Database| last_positions::went_beyond(catalogue, database, kept);
        Ok(self.ask_past_catalogue(after, ask).await?.unwrap_or(true))
    }

    /// Finds a state of the catalogue so soon after a deletion that it has the record, if there ever was one. Returns `None`
    /// if the history lacks the deletion.
    async fn state_after_deletion(&self, database: LocalId) -> Result<Option<Position>, Failure> {
        let archive = self.archive()?;
        let written_ms = self
            .last_stretch(database)
            .await?
            .map_or(0, |it| it.last_ms);
        let stretches = archive.read(LocalId::CATALOGUE, move |history| {
            Ok((state_at(history, written_ms)?, history.stretches()))
        });
        let (Some(then), stretches) = stretches.await.map_err(unreadable)? else {
            return Ok(None);
        };
        for stretch in stretches.into_iter().filter(|it| it.last.reached(&then)) {
            let Some(first) = stretch.restorable else {
                continue;
            };
            if self.was_listed(database, stretch.last).await? != Some(false) {
                continue;
            }
            let first = if then.reached(&first) { then } else { first };
            if self.was_listed(database, first).await? != Some(true) {
                return Ok(None);
            }
            let (mut from_ms, mut to_ms, mut after) = (
                stretch.first_ms.max(written_ms),
                stretch.last_ms,
                stretch.last,
            );
            while Duration::from_millis(to_ms.saturating_sub(from_ms)) > RECORDS_MARGIN_MIN {
                let middle_ms = from_ms.midpoint(to_ms);
                let state = archive.read(LocalId::CATALOGUE, move |it| state_at(it, middle_ms));
                let state = state.await.map_err(unreadable)?.unwrap_or(first);
                match self.was_listed(database, state).await? {
                    Some(false) => (to_ms, after) = (middle_ms, state),
                    Some(true) | None => from_ms = middle_ms,
                }
            }
            return Ok(Some(after));
        }
        Ok(None)
    }

    async fn was_listed(
        &self,
        database: LocalId,
        state: Position,
    ) -> Result<Option<bool>, Failure> {
        let read = self.ask_past_catalogue(state, read_whole).await?;
        Ok(read.map(|(_, catalogue)| catalogue.get(database).is_some()))
    }

    /// Returns `None` if the history lacks that state.
    async fn ask_past_catalogue<T: Send + 'static, E: Display + Send + 'static>(
        &self,
        state: Position,
        ask: impl FnOnce(&Database) -> Result<T, E> + Send + 'static,
    ) -> Result<Option<T>, Failure> {
        let options = self.config.databases.engine.clone();
        let copy = self
            .archive()?
            .past_state(LocalId::CATALOGUE, state, None, options);
        let copy = match copy.await {
            Err(HistoryError::Archive(ArchiveError::Gap { .. } | ArchiveError::Unknown { .. })) => {
                return Ok(None);
            }
            copy => copy.map_err(unreadable)?,
        };
        let context = &self.databases.context;
        let answer = context.on_sql_thread(move || ask(copy.database()));
        answer.await?.map(Some).map_err(unreadable)
    }
}

/// Returns the last state up to this time, or else the first one.
fn state_at(history: &History, clock_ms: u64) -> Result<Option<Position>, ArchiveError> {
    Ok(match history.at_time(clock_ms)? {
        Found::At(then) | Found::Last(then) | Found::Gap { before: then, .. } => Some(then),
        Found::Before => history.stretches().iter().find_map(|it| it.restorable),
    })
}
