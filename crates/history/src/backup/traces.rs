//! Searches a store for leftover data of erased databases.
//!
//! Each voter erases data only from its own backup. Data can remain in the backups of former voters, or on a backup disk that was
//! unmounted during the erasure.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use futures_util::future::BoxFuture;
use tidemark_protocol::LocalId;

use super::object_names::{database_of, is_batch, parse_part_name, split_jurisdiction};
use super::{BackupError, BackupStore};

impl BackupStore {
    /// Returns the names of the backups here that have files of these databases, or batches from the time in which they existed.
    pub fn backups_with<'a>(
        &'a self,
        databases: &'a [LocalId],
        existed_ms: RangeInclusive<u64>,
    ) -> BoxFuture<'a, Result<BTreeSet<String>, BackupError>> {
        Box::pin(async move {
            let mut found = BTreeSet::new();
            for (name, object) in self.list().await? {
                let Some((backup, name)) = split_jurisdiction(&name).1.split_once('/') else {
                    continue;
                };
                let written_ms =
                    u64::try_from(object.last_modified.timestamp_millis()).unwrap_or(0);
                let database = parse_part_name(name).and_then(|(file, _)| database_of(file));
                if database.is_some_and(|it| databases.contains(&it))
                    || (is_batch(name) && existed_ms.contains(&written_ms))
                {
                    found.insert(backup.to_owned());
                }
            }
            Ok(found)
        })
    }

    /// Returns the URL of the store.
    pub fn address(&self) -> &str {
        &self.address
    }
}
