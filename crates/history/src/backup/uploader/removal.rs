//! Removes the objects that a backup no longer needs, or must no longer have, at the end of the uploader's pass.

use std::collections::{BTreeMap, HashSet};
use std::pin::pin;

use tidemark_protocol::with_causes;
use tokio::time::sleep;

use super::{Part, StoredObjects, TaskError, Uploader};
use crate::archive::ErasedSet;
use crate::backup::object_names::{database_of, is_batch, is_ends, split_jurisdiction};
use crate::backup::store::RemovalResult;
use crate::backup::{BackupError, BackupStore, SAME_NAME_PAUSE};

/// An obsolete object stays this many milliseconds, because a restore may be reading it.
const REMOVAL_GRACE_MS: u64 = 24 * 3600 * 1000;

/// This many objects are removed together, which is the limit of one S3 request.
const DELETES_PER_REQUEST: usize = 1000;

impl Uploader {
    /// Removes the objects of erased databases and of cancelled moves. After a new erasure, it also removes older batches, which may
    /// contain erased data. Batches are kept while a restore test is failing, as another database may need them.
    pub(super) async fn remove_erased(
        &mut self,
        stored: &mut StoredObjects,
        local_files: &HashSet<String>,
        erased: &ErasedSet,
    ) -> Result<(), TaskError> {
        let gone = stored
            .files
            .keys()
            .filter(|file| !local_files.contains(*file));
        let mut unwanted = HashSet::new();
        for database in HashSet::<_>::from_iter(gone.filter_map(|file| database_of(file))) {
            if erased.databases.contains(&database)
                || self.databases.is_cancelled_copy(database).await
            {
                unwanted.insert(database);
            }
        }
        let is_unwanted =
            |file: &String| database_of(file).is_some_and(|it| unwanted.contains(&it));
        let files = stored.files.extract_if(.., |file, _| is_unwanted(file));
        let mut names = Vec::from_iter(files.flat_map(|(_, parts)| parts).map(|part| part.name));
        let ends_erasure = erased.number > self.archive.backup_erasure().await?
            && self.archive.failed_backups().await?.is_empty();
        if ends_erasure {
            let batches = stored.batches.extract_if(.., |(name, _)| is_batch(name));
            names.extend(batches.map(|(name, _)| name));
            self.archive.count_removal();
        }
        let RemovalResult { count, error } = self.remove_while_uploading(names).await?;
        self.archive
            .upload_status()
            .keeps_erased
            .set(i64::from(count > 0));
        if let Some(error) = error {
            tracing::warn!(
                objects = count,
                error = with_causes(&error),
                "the store did not remove objects that have erased data"
            );
        } else if ends_erasure && count == 0 {
            self.archive.save_backup_erasure(erased.number).await?;
        }
        Ok(())
    }

    async fn remove_while_uploading(
        &mut self,
        names: Vec<String>,
    ) -> Result<RemovalResult, TaskError> {
        assert!(
            self.has_visited_all(),
            "objects would be removed before a pass has uploaded their content again"
        );
        let store = self.store.clone();
        let mut removal = pin!(remove(&store, names));
        loop {
            tokio::select! {
                biased;
                left = &mut removal => return Ok(left),
                () = self.wait_for_round() => {}
            }
            self.upload_changes().await?;
        }
    }

    /// Removes objects that are superseded or too old. It removes none while a database fails its restore test, because an old object
    /// may be needed to recover it.
    pub(super) async fn remove_obsolete(
        &mut self,
        stored: StoredObjects,
        local_files: &HashSet<String>,
    ) -> Result<(), TaskError> {
        if !self.archive.failed_backups().await?.is_empty() {
            tracing::warn!("nothing is removed from the backup: its last proof failed");
            return Ok(());
        }
        let moment = (self.archive.expiry_ms(), self.archive.retention_ms());
        let old = obsolete_objects(stored, local_files, &mut self.gone, moment);
        let RemovalResult { count, error } = self.remove_while_uploading(old).await?;
        let unremoved = &self.archive.upload_status().unremoved;
        unremoved.set(i64::try_from(count).unwrap_or(i64::MAX));
        if let Some(error) = error {
            tracing::warn!(
                objects = count,
                error = with_causes(&error),
                "the store did not remove old objects, so the backup goes on and grows"
            );
        }
        Ok(())
    }
}

/// Returns the objects that may be removed at `now_ms`:
///
/// - batches and `ends` objects from before this pass, which has uploaded all their content again;
/// - objects that are older than the retention period, if their local file is missing now and was missing at the last pass too.
fn obsolete_objects(
    stored: StoredObjects,
    local_files: &HashSet<String>,
    gone: &mut HashSet<String>,
    (now_ms, retention_ms): (u64, u64),
) -> Vec<String> {
    let margin_ms = now_ms.saturating_sub(REMOVAL_GRACE_MS);
    let horizon_ms = margin_ms.saturating_sub(retention_ms);
    let batches = stored.batches.into_iter();
    let mut old: Vec<_> = batches
        .filter(|(_, written_ms)| *written_ms < margin_ms)
        .map(|(name, _)| name)
        .collect();
    let before = std::mem::take(gone);
    let files = stored.files.into_iter();
    for (_, parts) in files.filter(|(file, _)| !local_files.contains(file)) {
        for Part {
            name, written_ms, ..
        } in parts
        {
            if written_ms < horizon_ms && before.contains(&name) {
                old.push(name.clone());
            }
            // Keep the object in `gone` even if it is to be removed, because the removal may fail.
            gone.insert(name);
        }
    }
    old
}

/// Removes objects, and returns how many remain.
///
/// Objects are grouped by store and kind, because S3 object lock may protect some groups only. The rest of a group is skipped once a
/// request deletes nothing.
pub(in crate::backup) async fn remove(store: &BackupStore, names: Vec<String>) -> RemovalResult {
    let mut kinds: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for name in names {
        let jurisdiction = split_jurisdiction(&name).0.map(str::to_owned);
        let kind = kinds.entry((!is_batch(&name), is_ends(&name), jurisdiction));
        kind.or_default().push(name);
    }
    let mut left = RemovalResult::default();
    for names in kinds.into_values() {
        left.count += names.len();
        for some in names.chunks(DELETES_PER_REQUEST) {
            let mut result = store.remove(some).await;
            if result.error.as_ref().is_some_and(BackupError::is_transient) {
                // The newest batch may be less than a second old, and the next pass is at least an hour away.
                sleep(SAME_NAME_PAUSE).await;
                result = store.remove(some).await;
            }
            let RemovalResult { count, error } = result;
            left.count -= some.len() - count;
            left.error = left.error.or(error);
            if count == some.len() {
                break;
            }
        }
    }
    left
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::object_names::part_name;

    /// The backup has the only copy of a file that was lost locally, so it must not be removed early.
    #[test]
    fn object_goes_when_its_file_was_gone_for_a_day_and_is_older_than_history_is_kept() {
        let day = REMOVAL_GRACE_MS;
        let stored = || {
            let part = |file: &str, written_ms| Part {
                name: part_name(file, &(0..5)),
                range: 0..5,
                written_ms,
            };
            let files = [("here", 0), ("old", 0), ("new", 8 * day)];
            let files = files.map(|(file, written)| (file.to_owned(), vec![part(file, written)]));
            StoredObjects {
                files: files.into(),
                is_complete: true,
                listed: HashSet::new(),
                batches: [("first", 0), ("late", 10 * day)]
                    .map(|(name, written_ms)| (name.to_owned(), written_ms))
                    .into(),
            }
        };
        let local_files = HashSet::from(["here".to_owned()]);
        let mut gone = HashSet::new();
        let mut look = || obsolete_objects(stored(), &local_files, &mut gone, (10 * day, 3 * day));
        assert_eq!(look(), ["first"]);
        assert_eq!(look(), ["first".to_owned(), part_name("old", &(0..5))]);
    }
}
