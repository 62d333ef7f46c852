//! Rebuilds a damaged copy from this voter's history (its archive of past states), if no peer can send a copy.
//!
//! Each committed transaction is passed to the history before the database files. So the history has the newest state, unless it has
//! a gap or is damaged too. That state is built in a new file, verified by its checksum, synced, and put in place.
//!
//! If another transaction commits meanwhile, the new file is stale, and `Databases::replace` keeps the old files.

use std::io;

use tidemark_engine::Prepared;
use tidemark_history::HistoryError;
use tidemark_protocol::{LocalId, Position};

use super::Repairer;
use crate::databases::error::DatabasesError;

/// The reason why a damaged copy could not be rebuilt from the history.
#[derive(Debug, thiserror::Error)]
pub(super) enum FromHistoryError {
    #[error("it keeps no history")]
    NoHistory,
    #[error("it does not know the newest committed state")]
    Unknown,
    #[error("its history does not prove the state {position}")]
    History {
        position: Position,
        source: HistoryError,
    },
    #[error("cannot write the table of requests")]
    Requests(#[from] io::Error),
    #[error(transparent)]
    Databases(#[from] DatabasesError),
}

impl Repairer {
    /// Replaces the copy of a database by its newest committed state, and returns its position. Only for a leader: it has applied all
    /// of its log.
    pub(super) async fn rebuild_from_history(
        &self,
        database: LocalId,
    ) -> Result<Position, FromHistoryError> {
        let archive = self.archive.as_ref().ok_or(FromHistoryError::NoHistory)?;
        let handle = self.databases.open(database).await?;
        let reservation = self.databases.reserve(database)?;
        let known = [handle.newest(), handle.database().position()];
        let newest = known.into_iter().flatten().max_by(Position::age);
        let position = newest.filter(|newest| newest.reached(&handle.durable()));
        let position = position.ok_or(FromHistoryError::Unknown)?;
        // Read the request table after the position, so that it covers every transaction up to that position.
        let requests = handle.requests().await.ok_or(DatabasesError::Stopped)?;
        // Drop the handle, because the replacement waits until the files are closed.
        drop(handle);

        let directory = self.databases.directory(database);
        let built = archive.prepare_newest(database, position, directory.clone(), reservation);
        let failed = move |source: HistoryError| FromHistoryError::History { position, source };
        let reservation = built.await.map_err(failed)?;
        let reservation = reservation.ok_or(FromHistoryError::Unknown)?;

        let prepared = archive.on_thread(move || {
            let copy = Prepared::verified(&directory, database, position);
            let copy = copy.map_err(|error| failed(error.into()))?;
            requests.keep_fetched(&directory)?;
            Ok::<_, FromHistoryError>(copy)
        });
        let copy = prepared.await.map_err(failed)??;
        self.databases.replace(reservation, copy).await?;
        if database == LocalId::CATALOGUE {
            self.databases.context.catalogue_changed.notify_one();
        }
        Ok(position)
    }
}
