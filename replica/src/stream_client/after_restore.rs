//! Backs up (*sets aside*) the copies that may hold writes that a recovered cell lacks.
//!
//! A copy of an earlier epoch is overwritten without a backup only if the cell provably has its writes: the copy is empty, it has the
//! checksum of the state that the cell was restored to, or the cell's [history confirms](super::ancestry) that it led to that state.
//! A lower sequence number is no proof.
//!
//! The backup is made before the replica accepts anything from that cell, its term included:
//!
//! 1. The files of each such copy, and those of the catalogue, are copied to `data/set-aside.new/databases/` and synced.
//! 2. The folder is moved into `data/set-aside/`, durably. It is laid out as a replica's data directory.
//! 3. Each of the originals gets the file `superseded`: it may be replaced by any state of the new cell.
//! 4. The [cluster file](crate::cluster_file) gets the new epoch.
//!
//! Until the last step is durable no original changes, and a crash or a failure makes the next connection begin again. At worst that
//! leaves a duplicate backup folder. Only the operator removes these folders.

use std::io;
use std::sync::Arc;

use tidemark_catalogue::epoch_ends::AncestryQuery;
use tidemark_engine::claimed_position;
use tidemark_host::data_directory::{DATABASES, SET_ASIDE};
use tidemark_host::{DiskPath, if_exists};
use tidemark_protocol::{Epoch, LocalId};
use tokio::sync::oneshot;

use super::ancestry::AncestryClient;
use crate::cell_stream::CellStream;
use crate::copy::Command;
use crate::copy::set_aside::{Outcome, Restore, SetAsideJob, supersede};
use crate::state::ReplicaState;

const UNFINISHED: &str = "set-aside.new";

/// Backs up the copies whose writes the recovered cell may lack. No connection may update the copies meanwhile.
pub(crate) async fn set_aside(
    state: &Arc<ReplicaState>,
    stream: &Arc<CellStream>,
    restore: Restore,
    ancestry: AncestryClient<'_>,
) -> io::Result<()> {
    let _lock = state.setting_aside.lock().await;
    let (restore, stream) = (Arc::new(restore), Arc::clone(stream));
    let held = blocking(state, |state| {
        if_exists(state.config.directory.join(UNFINISHED).remove_dir_all())?;
        state.resources.on_disk()
    });
    let mut held = held.await?;
    held.retain(|database| state.is_from(&stream, *database));
    let copied = back_up_unverified(state, held, Some(&restore), ancestry).await?;
    let only_if_unproved = copied.is_empty().then_some(&restore);
    let catalogue = Vec::from_iter(stream.holds_catalogue.then_some(LocalId::CATALOGUE));
    let catalogue = back_up_unverified(state, catalogue, only_if_unproved, ancestry).await?;
    let is_needed = !catalogue.is_empty() || !copied.is_empty();
    let (cluster, epoch) = (restore.catalogue.cluster(), restore.epoch);
    blocking(state, move |state| {
        if is_needed {
            let folder = publish(&state.config.directory, epoch)?;
            tracing::warn!(
                folder = %folder.display(),
                databases = copied.len(),
                "the cluster was restored, and this replica has writes that it may lack: they are set aside. \
                 `tidemark recover` takes the folder as a source (docs/run/recovery.md); remove it when it is not needed"
            );
        }
        for database in copied {
            supersede(&state.resources.directory_of(database))?;
        }
        stream.cluster_file.save(cluster, epoch)
    })
    .await
}

/// Backs up the copies that the recovered cell is not proved to descend from, or all without `restore`. Returns their ids.
async fn back_up_unverified(
    state: &Arc<ReplicaState>,
    databases: Vec<LocalId>,
    restore: Option<&Arc<Restore>>,
    ancestry: AncestryClient<'_>,
) -> io::Result<Vec<LocalId>> {
    let (mut copied, mut queries) = (Vec::new(), Vec::new());
    for database in databases {
        match copy(state, database, restore).await? {
            Outcome::Covered => {}
            Outcome::Unproved(query) => queries.push(query),
            Outcome::SetAside => copied.push(database),
        }
    }
    let confirmed = ancestry.find_ancestors(state, &queries).await;
    for AncestryQuery { database, .. } in queries {
        if !confirmed.contains(&database) {
            copy(state, database, None).await?;
            copied.push(database);
        }
    }
    Ok(copied)
}

/// Runs a `SetAsideJob` for one database, on its applier so that the files do not change meanwhile.
async fn copy(
    state: &Arc<ReplicaState>,
    database: LocalId,
    restore: Option<&Arc<Restore>>,
) -> io::Result<Outcome> {
    let (done, copied) = oneshot::channel();
    let databases = state.config.directory.join(UNFINISHED).join(DATABASES);
    let job = SetAsideJob {
        restore: restore.cloned(),
        database,
        from: state.resources.directory_of(database),
        to: databases.join(database.to_string()),
        done,
    };
    match state.copy(database) {
        Some(copy) => copy.send(Command::SetAside(Box::new(job))),
        // The database is not followed, so no copy has these files open.
        None => state.resources.threads.run(Box::new(move || {
            let position = claimed_position(&job.from, database);
            job.run(position);
        })),
    }
    let closed = || io::Error::other(format!("database {database} was closed meanwhile"));
    copied.await.map_err(|_| closed())?
}

/// Durably moves the finished backup folder into `set-aside/`, under a unique name.
fn publish(directory: &DiskPath, epoch: Epoch) -> io::Result<DiskPath> {
    let (unfinished, all) = (directory.join(UNFINISHED), directory.join(SET_ASIDE));
    unfinished.join(DATABASES).sync()?;
    all.create_dir_all()?;
    let mut folder = all.join(format!("before-epoch-{epoch}"));
    let mut number = 1;
    while folder.try_exists()? {
        number += 1;
        folder = all.join(format!("before-epoch-{epoch}-{number}"));
    }
    unfinished.rename_durably(&folder)?;
    directory.sync()?;
    Ok(folder)
}

async fn blocking<T: Send + 'static>(
    state: &Arc<ReplicaState>,
    job: impl FnOnce(&ReplicaState) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let shared = Arc::clone(state);
    state.on_disk_thread(move || job(&shared)).await
}

/// Counts the folders that were set aside in a replica's data directory.
pub(crate) fn count_set_aside(directory: &DiskPath) -> usize {
    directory.join(SET_ASIDE).list().map_or(0, |all| all.len())
}
