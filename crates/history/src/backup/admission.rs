//! Decides at a voter's start whether it may use the stores and the key that it is given.

use std::io;

use futures_util::future::BoxFuture;

use super::key_record::KeyRecord;
use super::{BackupError, BackupStore};
use crate::Archive;

/// Checks the backup store at startup. The inner error means that the node must not start; the outer one is a local I/O error.
///
/// If the store rejects requests or its address looks mistaken, startup fails only if the store is newly configured. Otherwise the
/// voter reports that and runs, so that neither expired credentials nor an upgrade keep it from restarting. A missing encryption key
/// always fails the startup.
#[inline(never)]
pub fn admit<'a>(
    archive: &'a Archive,
    store: &'a BackupStore,
) -> BoxFuture<'a, io::Result<Result<(), BackupError>>> {
    Box::pin(async move {
        let (stores, last) = (store.addresses(), archive.last_stores()?);
        let has_backup = archive.backup_name_file().try_exists()?;
        // Version 0.1.0 did not record its stores.
        let has_run = last.as_ref().map_or(has_backup, |last| *last == stores);
        if let Err(error) = check_addresses(store, has_backup, last.as_deref()) {
            return Ok(Err(error));
        }
        match store.admit(archive.random_bytes()).await {
            Err(error) if !has_run || matches!(error, BackupError::Key { .. }) => {
                return Ok(Err(error));
            }
            Ok(()) | Err(_) => {}
        }
        let path = KeyRecord::path(archive);
        let record = match KeyRecord::next(KeyRecord::read(&path)?, store, archive) {
            Err(error) => return Ok(Err(error)),
            Ok(Some(record)) => record,
            Ok(None) if has_backup && last.as_ref() == Some(&stores) => KeyRecord::Unknown,
            Ok(None) if has_backup => {
                tracing::warn!(
                    "the backup is not encrypted, and this voter has no record of whether its former one was: if so, set backup-key"
                );
                KeyRecord::Never
            }
            Ok(None) => KeyRecord::Never,
        };
        if !has_run || !has_backup {
            let reset = archive.reset_upload_progress().await;
            reset.map_err(io::Error::other)?;
        }
        // A full disk must not fail the start. The next start then uses the earlier records, and the uploader records a key itself.
        let saved = record.save(&path);
        if let Err(error) = saved.and_then(|()| archive.save_stores(&stores)) {
            tracing::warn!(%error, "cannot note where the history is copied to");
        }
        Ok(Ok(()))
    })
}

/// Fails if the address of a new store looks mistaken, and warns if that of a store in use does. `last` lists those of the last start.
fn check_addresses(
    store: &BackupStore,
    has_backup: bool,
    last: Option<&str>,
) -> Result<(), BackupError> {
    for store in store.all() {
        let Some(reason) = store.mistake.clone() else {
            continue;
        };
        let url = store.url.clone();
        // A new endpoint does not make the backup a new one.
        let has_url = |line: &str| line.split(" at ").next() == store.address.split(" at ").next();
        if !has_backup || last.is_some_and(|last| !last.lines().any(has_url)) {
            return Err(BackupError::Url { url, reason });
        }
        tracing::warn!(
            store = store.address,
            reason,
            "the backup goes on in a place that may not be the one that was meant; a corrected address begins a new backup"
        );
    }
    Ok(())
}
