//! Keeps the in-memory catalogue up to date with the local copy of the catalogue database.
//!
//! Whenever the copy's position changes, one task reads what is new, and the node adds and removes copies to match.

use std::sync::Arc;
use std::time::Duration;

use tidemark_catalogue::{CatalogueReader, CatalogueReading};
use tidemark_engine::ReadError;
use tidemark_protocol::Position;
use tidemark_replication::{CatalogueReadError, read_catalogue};
use tokio_util::sync::CancellationToken;

use crate::copy::DatabaseCopy;
use crate::state::ReplicaState;

/// The pause before a read is tried again after a temporary failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
enum RefreshError {
    #[error("the catalogue is not open")]
    Closed,
    #[error(transparent)]
    Read(#[from] CatalogueReadError),
    #[error("reading the catalogue panicked")]
    Panicked,
}

impl RefreshError {
    /// Whether a retry is pointless until the catalogue's copy changes.
    fn is_permanent(&self) -> bool {
        matches!(
            self,
            Self::Closed
                | Self::Read(
                    CatalogueReadError::Content(_)
                        | CatalogueReadError::Read(ReadError::Sql(_) | ReadError::Damaged { .. })
                )
        )
    }
}

/// Reads the catalogue whenever it changes, until `stop`.
pub(crate) async fn watch_catalogue(
    state: Arc<ReplicaState>,
    copy: Arc<DatabaseCopy>,
    stop: CancellationToken,
) {
    let mut status = copy.watch_status();
    let mut read_at = None;
    loop {
        let current = status.borrow_and_update().clone();
        let mut retry = false;
        if current.readable() && current.position != read_at {
            match refresh(&state, read_at).await {
                Ok(position) => read_at = Some(position),
                // Usually the catalogue is still empty, because the cell's first transaction has not arrived.
                Err(error) if error.is_permanent() => {
                    tracing::debug!(%error, "no catalogue at {:?}", current.position);
                }
                Err(error) => {
                    tracing::warn!(%error, "the catalogue cannot be read");
                    retry = true;
                }
            }
        }
        tokio::select! {
            changed = status.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY_DELAY), if retry => {}
            () = stop.cancelled() => return,
        }
    }
}

/// Reads the catalogue at the start, if there is one.
pub(crate) async fn read_catalogue_once(state: &Arc<ReplicaState>) {
    match refresh(state, None).await {
        Ok(_) => {}
        // A new copy has no tables.
        Err(RefreshError::Read(CatalogueReadError::Read(ReadError::Sql(error))))
            if !error.is_file_error() =>
        {
            tracing::info!("starting without a catalogue");
        }
        Err(error) => tracing::info!(%error, "starting without a catalogue"),
    }
}

/// Reads the changes since the state at `read_at`, or else the whole catalogue. Returns the position that it read.
async fn refresh(
    state: &Arc<ReplicaState>,
    read_at: Option<Position>,
) -> Result<Position, RefreshError> {
    let changes = state.catalogue().and_then(|known| known.changes());
    if let (Some(read_at), Some(changes)) = (read_at, changes) {
        let (position, reading) = read(state, CatalogueReader::since(changes)).await?;
        let same_history = position.epoch == read_at.epoch;
        if same_history && state.adopt(reading) {
            state.catalogue_read_at.send_replace(Some(position));
            return Ok(position);
        }
    }
    let (position, reading) = read(state, CatalogueReader::replacing(state.catalogue())).await?;
    state.adopt(reading);
    state.catalogue_read_at.send_replace(Some(position));
    save_cluster_file(state, position).await;
    Ok(position)
}

/// Saves the catalogue's cluster id and the epoch of `position` in the cluster file, if that is out of date.
async fn save_cluster_file(state: &Arc<ReplicaState>, position: Position) {
    let Some(cluster) = state.cluster() else {
        return;
    };
    let saved = state.own.cluster_file.get();
    if saved.is_some_and(|(saved, epoch)| saved == cluster && epoch >= position.epoch) {
        return;
    }
    let shared = Arc::clone(state);
    let save = move || shared.own.cluster_file.save(cluster, position.epoch);
    if let Err(error) = state.on_disk_thread(save).await {
        tracing::warn!(%error, "cannot write down which cluster this node belongs to");
    }
}

async fn read(
    state: &Arc<ReplicaState>,
    reader: CatalogueReader,
) -> Result<(Position, CatalogueReading), RefreshError> {
    let copy = state.catalogue_copy.clone().ok_or(RefreshError::Closed)?;
    let open = copy.open().ok_or(RefreshError::Closed)?;
    let read = state.on_thread(move || {
        let read = read_catalogue(&open.database, reader);
        copy.report_damage(&open.database);
        Ok(read?)
    });
    read.await.unwrap_or(Err(RefreshError::Panicked))
}
