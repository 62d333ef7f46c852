//! What a voter knows about deleted databases.
//!
//! The catalogue records each deletion. Earlier versions did not, so their deletions are looked up in the catalogue's history.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use tidemark_archive::{ArchiveError, Found, Stretch};
use tidemark_history::HistoryError;
use tidemark_host::timestamp;
use tidemark_protocol::catalogue::Deletion;
use tidemark_protocol::node::DeletedDatabase;
use tidemark_protocol::{DatabaseId, Failure, FailureKind, Position};
use tokio::time::{sleep, timeout};

use super::{PastStates, still_fetching};
use crate::catalogue::{last_positions, read_deletions, read_whole};
use crate::failures::no_database;

/// How long to wait until the catalogue lists a database that has files here.
const CATALOGUE_WAIT: Duration = Duration::from_secs(30);

/// The time between two checks of the catalogue.
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// A database that begins with content gets its name within this many writes to the catalogue, or is assumed to.
const NAMING_WRITES_MAX: usize = 16;

impl PastStates {
    /// Fails while this voter fetches history, unless it saw the last write to the database itself. Otherwise its history
    /// may end before the last state.
    pub(crate) async fn check_fetched(&self, database: DatabaseId) -> Result<(), Failure> {
        if !self.is_fetching() {
            return Ok(());
        }
        let archive = self.archive()?;
        match self.last_stretch(database).await {
            Ok(Some(newest)) if newest.last_ms >= archive.since_ms() => Ok(()),
            Ok(_) | Err(_) => Err(still_fetching(&format!(
                "the last state of database {database}"
            ))),
        }
    }

    /// Fails if a deleted database had a later state than `kept`, with which its history ends here.
    pub(crate) async fn check_is_last(
        &self,
        database: DatabaseId,
        kept: Position,
    ) -> Result<(), Failure> {
        let handle = self.databases.handle(DatabaseId::CATALOGUE).await?;
        let ask = move || last_positions::went_beyond(handle.database(), database, kept);
        let went_beyond = self.databases.context.on_sql_thread(ask).await?;
        if !went_beyond.map_err(unreadable)? {
            return Ok(());
        }
        let text = format!(
            "the leader's history lacks the last writes to database {database}: it ends at {kept}. Try again when another \
             voter leads, or get what is kept as a file with `tidemark restore --database {database}`"
        );
        Err(Failure::new(FailureKind::BadRequest, text))
    }

    /// The jurisdiction of a database, whether or not it was deleted.
    pub(crate) async fn jurisdiction(
        &self,
        database: DatabaseId,
    ) -> Result<Option<String>, Failure> {
        let listed = async {
            loop {
                let listed = self
                    .catalogue
                    .get()
                    .map(|known| known.get(database).cloned());
                match listed {
                    Some(Some(entry)) => return Some(entry.jurisdiction),
                    Some(None) if !self.databases.has(database) => return None,
                    // This node has just started, or the database was just made.
                    _ => sleep(CHECK_EVERY).await,
                }
            }
        };
        match timeout(CATALOGUE_WAIT, listed).await {
            Ok(Some(jurisdiction)) => Ok(jurisdiction),
            Ok(None) => Ok(self.deleted(database).await?.entry.jurisdiction),
            Err(_) => {
                let text = "the catalogue does not list it, and it is not deleted";
                Err(Failure::new(FailureKind::Unavailable, text))
            }
        }
    }

    /// Lists the deleted databases whose last state is kept, the last deletion first.
    pub(crate) async fn list_deleted(&self) -> Result<Vec<DeletedDatabase>, Failure> {
        self.list_deleted_as(None).await
    }

    /// With a name, the list has only that name, and may end after the first database that is not undeleted.
    pub(crate) async fn list_deleted_as(
        &self,
        name: Option<&str>,
    ) -> Result<Vec<DeletedDatabase>, Failure> {
        let Some(archive) = &self.archive else {
            return Ok(Vec::new());
        };
        // In this order, a database that is created or deleted meanwhile does not pass for an unrecorded deletion.
        let histories = archive.histories().await.map_err(unreadable)?;
        let catalogue = self.catalogue.require()?;
        let mut deletions = self.recorded(None).await?;

        let is_gone =
            |id: &DatabaseId| *id != DatabaseId::CATALOGUE && catalogue.get(*id).is_none();
        let mut others: BTreeSet<_> = histories.into_iter().filter(is_gone).collect();
        let (is_fetching, horizon_ms) = (self.is_fetching(), archive.horizon_ms());
        deletions.retain(|it| {
            others.remove(&it.entry.id)
                || (it.was_empty || is_fetching) && it.deleted_ms > horizon_ms
        });
        let undeleted: HashSet<_> = catalogue.undeleted().map(|(_, it)| it.uuid).collect();
        let is_meant = |it: &Deletion| name.is_none_or(|name| it.entry.final_name() == name);
        let is_enough = |it| name.is_some() && is_meant(it) && !undeleted.contains(&it.entry.id);
        // The unrecorded deletions are older, and each takes a past state of the catalogue.
        if !deletions.iter().any(is_enough) {
            deletions.extend(self.look_up_all(others).await?);
        }
        deletions.retain(is_meant);
        deletions.sort_by_key(|it| (it.deleted_ms, it.entry.id.to_bytes()));

        let listed = deletions.into_iter().rev().map(|it| DeletedDatabase {
            uuid: it.entry.uuid,
            name: it.entry.final_name().to_owned(),
            created_at: it.entry.created_at,
            deleted_at: timestamp(it.deleted_ms),
            is_undeleted: undeleted.contains(&it.entry.id),
        });
        Ok(listed.collect())
    }

    /// Looks up the deletions that the catalogue has no record of. Fails if a history cannot be read.
    async fn look_up_all(&self, mut gone: BTreeSet<DatabaseId>) -> Result<Vec<Deletion>, Failure> {
        let mut cache = self.unrecorded.lock().await;
        cache.retain(|database, _| gone.remove(database));
        for database in gone {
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

    /// Looks up a database that the catalogue no longer lists.
    pub(crate) async fn deleted(&self, database: DatabaseId) -> Result<Deletion, Failure> {
        match self.recorded(Some(database)).await?.pop() {
            Some(deletion) => Ok(deletion),
            None => Ok(self.look_up(database).await?.0),
        }
    }

    /// Returns the end of a database's history, if it has one.
    pub(crate) async fn last_stretch(
        &self,
        database: DatabaseId,
    ) -> Result<Option<Stretch>, Failure> {
        let last = self
            .archive()?
            .read(database, |history| Ok(history.stretches().pop()));
        last.await.map_err(unreadable)
    }

    async fn recorded(&self, only: Option<DatabaseId>) -> Result<Vec<Deletion>, Failure> {
        let handle = self.databases.handle(DatabaseId::CATALOGUE).await?;
        let context = &self.databases.context;
        let read = context.on_sql_thread(move || read_deletions(handle.database(), only));
        read.await?.map_err(unreadable)
    }

    /// Finds a database in the catalogue of the time of its last write. Also returns whether it ever got its name.
    async fn look_up(&self, database: DatabaseId) -> Result<(Deletion, bool), Failure> {
        let archive = self.archive()?;
        let last = self.last_stretch(database).await?;
        let written_ms = last.ok_or_else(|| no_database(database))?.last_ms;
        let states = archive.read(DatabaseId::CATALOGUE, move |history| {
            let then = match history.at_time(written_ms)? {
                Found::At(then) | Found::Last(then) | Found::Gap { before: then, .. } => Some(then),
                Found::Before => history.stretches().iter().find_map(|it| it.restorable),
            };
            then.map_or(Ok(Vec::new()), |then| {
                history.states_from(then, NAMING_WRITES_MAX)
            })
        });
        let (mut found, mut was_named) = (None, true);
        for state in states.await.map_err(unreadable)? {
            let options = self.config.engine.clone();
            let copy = archive.past_state(DatabaseId::CATALOGUE, state, None, options);
            let copy = match copy.await {
                Err(HistoryError::Archive(
                    ArchiveError::Gap { .. } | ArchiveError::Unknown { .. },
                )) => return Err(no_database(database)),
                copy => copy.map_err(unreadable)?,
            };
            let context = &self.databases.context;
            let read = context.on_sql_thread(move || read_whole(copy.database()));
            let (_, catalogue) = read.await?.map_err(unreadable)?;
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
        Ok((found.ok_or_else(|| no_database(database))?, was_named))
    }
}

fn unreadable(error: impl std::fmt::Display) -> Failure {
    let text = format!("the history of deleted databases cannot be read: {error}");
    Failure::new(FailureKind::Internal, text)
}
