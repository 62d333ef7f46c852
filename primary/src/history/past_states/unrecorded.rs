//! Finds deleted databases that the catalogue's table of deletions lacks, by reading past states of the catalogue.
//!
//! A row can be missing because earlier releases did not always write one. It can also expire while the history is disabled, during
//! which time the database's history files are not removed.

use std::collections::BTreeSet;

use tidemark_archive::{ArchiveError, History, TimeLookup};
use tidemark_catalogue::Catalogue;
use tidemark_catalogue::deletions::Deletion;
use tidemark_history::HistoryError;
use tidemark_protocol::{Failure, FailureKind, LocalId, Position, Seq};
use tidemark_replication::read_whole_catalogue;

use super::PastStates;
use super::deleted::unreadable;

/// How many catalogue states are searched for the final name of a database that was created with content.
const NAMING_WRITES_MAX: usize = 16;

/// A deletion, as the catalogue's history shows it.
pub(super) struct PastDeletion {
    pub(super) deletion: Deletion,
    pub(super) was_named: bool,
}

impl PastStates {
    /// Looks up the deletions that the catalogue has no record of. An unreadable history is an error unless `may_skip` is set.
    pub(super) async fn look_up_all(
        &self,
        mut gone: BTreeSet<LocalId>,
        may_skip: bool,
    ) -> Result<Vec<Deletion>, Failure> {
        let mut cache = self.unrecorded.lock().await;
        cache.retain(|database, _| gone.remove(database));
        for database in gone {
            if self.is_left_by_move(database).await? {
                cache.insert(database, None);
                continue;
            }
            match self.look_up(database).await {
                Ok(PastDeletion {
                    deletion,
                    was_named,
                }) => drop(cache.insert(database, was_named.then_some(deletion))),
                // Skip the database: the history lacks its last state or its name, so it cannot be undeleted.
                Err(failure) if failure.kind == FailureKind::NoDatabase || may_skip => {}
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

    /// Finds a deleted database in the catalogue as it was at the time of that database's last write.
    pub(super) async fn look_up(&self, database: LocalId) -> Result<PastDeletion, Failure> {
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
        let states = states.await.map_err(unreadable)?;
        // The empty catalogue has no tables.
        for state in states.into_iter().filter(|it| it.seq != Seq::ZERO) {
            let catalogue = self.past_catalogue(state).await?.ok_or_else(unknown)?;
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
        Ok(PastDeletion {
            deletion: found.ok_or_else(unknown)?,
            was_named,
        })
    }

    /// Whether the database was deleted while no history was being recorded. That is so if the last catalogue state before the first
    /// gap after `written_ms` still lists it. A change of epoch, caused by a restore or recovery, is not a gap.
    pub(super) async fn is_deleted_in_gap(
        &self,
        database: LocalId,
        written_ms: u64,
    ) -> Result<bool, Failure> {
        let end = self.archive()?.read(LocalId::CATALOGUE, move |history| {
            let then = state_at(history, written_ms)?;
            let ends = history.stretches().into_iter().map(|it| it.last);
            let mut ends = ends.skip_while(|end| then.is_some_and(|it| !end.reached(&it)));
            let (end, next) = (ends.next(), ends.next());
            Ok(end.filter(|end| next.is_none_or(|it| it.epoch == end.epoch)))
        });
        let Some(end) = end.await.map_err(unreadable)? else {
            return Ok(false);
        };
        let catalogue = self.past_catalogue(end).await?;
        Ok(catalogue.is_some_and(|it| it.get(database).is_some()))
    }

    /// Reads the catalogue as it was at `state`. Returns `None` if the history lacks that state.
    async fn past_catalogue(&self, state: Position) -> Result<Option<Catalogue>, Failure> {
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
        let read = context.on_sql_thread(move || read_whole_catalogue(copy.database()));
        let (_, catalogue) = read.await?.map_err(unreadable)?;
        Ok(Some(catalogue))
    }
}

/// Returns the last state up to this time, or else the first one.
fn state_at(history: &History, clock_ms: u64) -> Result<Option<Position>, ArchiveError> {
    Ok(match history.at_time(clock_ms)? {
        TimeLookup::At(then) | TimeLookup::Last(then) | TimeLookup::Gap { before: then, .. } => {
            Some(then)
        }
        TimeLookup::Before => history.stretches().iter().find_map(|it| it.restorable),
    })
}
