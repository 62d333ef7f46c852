//! What the history knows about deleted databases.

use std::time::Duration;

use tidemark_archive::Found;
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::{CatalogueEntry, DatabaseId, Failure, FailureKind, Position};
use tokio::time::{sleep, timeout};

use super::{PastStates, still_fetching};
use crate::catalogue::read_whole;
use crate::failures::no_database;

/// How long to wait until the catalogue lists a database that has files here.
const CATALOGUE_WAIT: Duration = Duration::from_secs(30);

/// The time between two checks of the catalogue.
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// The last position of a deleted database, and its entry in the catalogue of that time.
pub(crate) struct DeletedDatabase {
    pub(crate) position: Position,
    pub(crate) entry: CatalogueEntry,
    pub(crate) origin: Option<Origin>,
}

impl PastStates {
    /// Fails while this voter fetches history, unless it saw the last write to the database itself. Otherwise its history
    /// may end before the last state.
    pub(crate) async fn check_fetched(&self, database: DatabaseId) -> Result<(), Failure> {
        if !self.is_fetching() {
            return Ok(());
        }
        let archive = self.archive()?;
        let newest = archive.read(database, |history| Ok(history.stretches().pop()));
        match newest.await {
            Ok(Some(newest)) if newest.last_ms >= archive.since_ms() => Ok(()),
            Ok(_) | Err(_) => Err(still_fetching(&format!(
                "the last state of database {database}"
            ))),
        }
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

    /// Looks up a database that the catalogue no longer lists.
    pub(crate) async fn deleted(&self, database: DatabaseId) -> Result<DeletedDatabase, Failure> {
        let archive = self.archive()?;
        let unreadable = |error: &dyn std::fmt::Display| {
            let text = format!("the history of database {database} cannot be read: {error}");
            Failure::new(FailureKind::Internal, text)
        };
        let newest = archive.read(database, |history| Ok(history.stretches().last().copied()));
        let newest = newest.await.map_err(|error| unreadable(&error))?;
        let newest = newest.ok_or_else(|| no_database(database))?;
        // The catalogue listed it at its last write. That time may be in a gap of the catalogue's history.
        let then = archive.read(DatabaseId::CATALOGUE, move |history| {
            history.at_time(newest.last_ms)
        });
        let (Found::At(then) | Found::Last(then) | Found::Gap { before: then, .. }) =
            then.await.map_err(|error| unreadable(&error))?
        else {
            return Err(unreadable(
                &"that of the catalogue does not reach back to it",
            ));
        };
        let options = self.config.engine.clone();
        let copy = archive
            .past_state(DatabaseId::CATALOGUE, then, options)
            .await;
        let copy = copy.map_err(|error| unreadable(&error))?;
        let context = &self.databases.context;
        let read = context.on_sql_thread(move || read_whole(copy.database()));
        let (_, catalogue) = read.await?.map_err(|error| unreadable(&error))?;
        let entry = catalogue.get(database).cloned();
        Ok(DeletedDatabase {
            position: newest.last,
            origin: catalogue.origin(database),
            entry: entry.ok_or_else(|| no_database(database))?,
        })
    }
}
