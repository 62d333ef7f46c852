//! Removes this voter's data of the databases that its catalogue marks as erased, and reports what is left.
//!
//! A database's files are removed when it is deleted. The Raft log is purged next, because replaying it would recreate the history.
//! Then the history is removed, and last the backup, by the uploader. Each step is idempotent, and unfinished steps repeat after a
//! restart.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use tidemark_catalogue::erasures;
use tidemark_history::Databases as _;
use tidemark_history::backup::BackupStore;
use tidemark_host::data_directory::ARCHIVE;
use tidemark_protocol::erasure::{Erasure, Remains};
use tidemark_protocol::{Failure, LocalId, with_causes};
use tokio::time::sleep;

use super::Primary;
use super::routes::answer_as_leader;
use crate::leader::Leader;

/// This file stores the number of the newest erasure whose data is completely purged from the Raft log.
const LOG_FILE: &str = "log.erased";
/// Timeout for each step of removing entries from the Raft log.
const LOG_ERASE_TIMEOUT: Duration = Duration::from_secs(60);
/// The least time between two cleanup rounds, so that several erasures share one round's checkpoint.
const PAUSE: Duration = Duration::from_secs(2);
/// The pause after a failed cleanup round.
const FAILED_PAUSE: Duration = Duration::from_secs(10);
/// Cleanup also repeats at this interval, because history that was being fetched from another voter may have arrived.
const REPEAT_EVERY: Duration = Duration::from_secs(1800);

impl Primary {
    /// Removes the data of erased databases after each erasure, until the node stops.
    pub(super) async fn remove_erased(self: Arc<Self>) {
        let mut position = self.catalogue.position.subscribe();
        let newest = || self.catalogue.get().map_or(0, |it| it.erasures());
        let mut done = 0;
        let rounds = async {
            loop {
                tokio::select! {
                    biased;
                    // Not `wait_for`: the channel's guard must not be held while the catalogue is read. The voter keeps the sender alive.
                    _ = async { while newest() <= done && position.changed().await.is_ok() {} } => {}
                    () = self.remains_found.notified(), if done > 0 => {}
                    () = sleep(REPEAT_EVERY), if done > 0 => {}
                }
                let number = newest();
                match self.remove_up_to(number).await {
                    Ok(()) => done = number,
                    Err(failure) => {
                        tracing::warn!(%failure, "files of erased databases remain; trying again");
                        done = 0;
                        sleep(FAILED_PAUSE).await;
                    }
                }
                sleep(PAUSE).await;
            }
        };
        self.stop.run_until_cancelled(rounds).await;
    }

    async fn remove_up_to(&self, number: u64) -> Result<(), Failure> {
        if self.last_purged_erasure().await? < number {
            // Catch up first: after a restart, the local catalogue may be ahead of the applied log.
            self.history.caught_up().await;
            self.consensus
                .erase_log(LOG_ERASE_TIMEOUT)
                .await
                .map_err(failed)?;
            let path = self.config.directory.join(LOG_FILE);
            let note = move || path.replace(format!("{number}\n").as_bytes());
            self.context.on_sql_thread(note).await?.map_err(failed)?;
        }
        let Some(archive) = &self.history.archive else {
            return Ok(());
        };
        // Archive the current catalogue first. An older one may still list the erased databases, and a recovery would look for them.
        self.history.keep_last_state(LocalId::CATALOGUE).await?;
        let erased = erasures::local_ids(&*self.catalogue).await?;
        archive
            .erase(&*self.history, number, erased)
            .await
            .map_err(failed)
    }

    async fn last_purged_erasure(&self) -> Result<u64, Failure> {
        let path = self.config.directory.join(LOG_FILE);
        let read = move || path.read_to_string().ok()?.trim().parse().ok();
        Ok(self.context.on_sql_thread(read).await?.unwrap_or(0))
    }

    /// Lists what this voter and its backup still have of erased databases.
    pub(super) async fn remains(&self, erasure: &Erasure) -> Result<Remains, Failure> {
        let (mut remains, ids) = (Remains::default(), &erasure.local_ids);
        let named =
            |backup: &str, store: &BackupStore| format!("backup {backup} in {}", store.address());
        if let (Some(archive), Some(store)) = (&self.history.archive, &self.config.backup) {
            remains.backup = Some(named(&archive.backup_name().await.map_err(failed)?, store));
        }
        let Some(number) = erasures::newest_number(&*self.catalogue, ids).await? else {
            remains
                .places
                .push("It has not learnt of the erasure yet.".to_owned());
            return Ok(remains);
        };
        let copies = Vec::from_iter(ids.iter().map(|id| self.databases.directory(*id)));
        let own_archive = self.config.directory.join(ARCHIVE);
        let folder = self.config.archive.clone().unwrap_or(own_archive);
        let histories = Vec::from_iter(ids.iter().map(|id| folder.join(id.to_string())));
        let (has_copy, has_history) = (self.context)
            .on_sql_thread(move || {
                let has_copy = copies
                    .iter()
                    .any(|it| it.exists() || it.with_extension("deleted").exists());
                (has_copy, histories.iter().any(|it| it.exists()))
            })
            .await?;
        let places = &mut remains.places;
        places.extend(has_copy.then(|| "It has a copy of the database.".to_owned()));
        if self.last_purged_erasure().await? < number {
            places.push("Its log may have transactions.".to_owned());
        }
        let Some(archive) = &self.history.archive else {
            let text = "It has a history from before that was turned off: remove the folder";
            places.extend(has_history.then(|| format!("{text} '{}'.", folder.display())));
            return Ok(remains);
        };
        if archive.has_any(ids).await.map_err(failed)? {
            places.push("It has the history.".to_owned());
            self.remains_found.notify_one();
        }
        let is_cleaned = archive.backup_erasure().await.map_err(failed)? >= number;
        let Some(store) = &self.config.backup else {
            let text = "It made a backup earlier, which it no longer reaches: remove that backup, and then the file 'copy' of its history's folder.";
            places.extend((!is_cleaned && archive.has_had_backup()).then(|| text.to_owned()));
            return Ok(remains);
        };
        let address = store.address();
        if !is_cleaned {
            let why = archive.backup_erasure_blocker().await.map_err(failed)?;
            let why = why.unwrap_or("it has yet to check that backup, or to upload again what other databases share with it. That takes an hour at most");
            places.push(format!(
                "Its backup in {address} may have the history, because {why}."
            ));
            return Ok(remains);
        }
        places.extend(store.versions_with(ids).await.map_err(failed)?);
        let backups = store.backups_with(ids, erasure.created_ms..=erasure.deleted_ms);
        for backup in backups.await.map_err(failed)? {
            let backup = named(&backup, store);
            places.push(match remains.backup.as_ref() == Some(&backup) {
                true => {
                    archive.erase_backup_again().await.map_err(failed)?;
                    format!("Its backup in {address} has the history again, which it now removes.")
                }
                false => format!(
                    "The {backup} is another voter's, and may have the history. If that voter has left the cluster, remove that folder. A voter has \
                     the name of its folder in the file 'copy' of its history."
                ),
            });
        }
        Ok(remains)
    }
}

/// Handles an erasure request from the home cell, if this node leads the addressed cell.
pub(super) async fn handle_erasure(
    State(primary): State<Arc<Primary>>,
    request: Request,
) -> Response {
    let work = |leader, message| async move { Leader::answer_erasure(&leader, &message).await };
    answer_as_leader(&primary, request, work).await
}

fn failed(error: impl std::error::Error + 'static) -> Failure {
    Failure::unavailable(with_causes(&error))
}
