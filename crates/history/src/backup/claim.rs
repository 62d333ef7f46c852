//! Keeps two cells (Raft groups) from backing up to the same bucket prefix, because a recovery would mix up their backups.
//!
//! Before its first upload, a cell claims the prefix by writing its number there. The cluster's first cell (the home cell) writes no
//! number: a prefix that has backups but no number belongs to it. The exception is a prefix that already has objects of the asking
//! voter: its cell had claimed that prefix, and somebody has emptied it since.

use futures_util::{FutureExt, StreamExt};
use object_store::ObjectStoreExt;
use object_store::path::Path;
use tidemark_protocol::placement::CellId;

use super::object_names::{is_batch, is_complete_marker, is_ends, parse_part_name};
use super::{BackupError, BackupStore};

/// This object has the number of the cell, in decimal digits. It is never encrypted.
const CELL_NUMBER_OBJECT: &str = "cell-number";

impl BackupStore {
    /// Claims this store and those of jurisdictions for a cell. Fails if one of them is another cell's.
    pub(super) async fn claim(&self, cell: CellId) -> Result<(), BackupError> {
        let own = cell.to_string();
        for store in self.all() {
            let mut owner = store.owner().await?;
            let is_of_home = owner == Some(CellId::HOME.to_string());
            if is_of_home && cell != CellId::HOME && store.has_backup_in(&store.prefix).await? {
                owner = None;
            }
            if owner.is_none() && cell != CellId::HOME {
                match store
                    .put(
                        &store.root.clone().join(CELL_NUMBER_OBJECT),
                        own.clone().into(),
                    )
                    .await
                {
                    Err(error) if error.already_exists() => owner = store.owner().await?,
                    put => put?,
                }
            }
            if let Some(cell) = owner.filter(|owner| *owner != own) {
                return Err(store.other_cell_error(cell));
            }
        }
        Ok(())
    }

    /// Fails if one of the stores has backups of the home cell. A new cell can call this before it has a number.
    pub(super) async fn check_no_home_backup(&self) -> Result<(), BackupError> {
        for store in self.all() {
            let home = CellId::HOME.to_string();
            if store.owner().await?.as_ref() == Some(&home) {
                return Err(store.other_cell_error(home));
            }
        }
        Ok(())
    }

    fn other_cell_error(&self, cell: String) -> BackupError {
        let store = self.address.clone();
        BackupError::OtherCell { store, cell }
    }

    async fn owner(&self) -> Result<Option<String>, BackupError> {
        // List backups before reading the cell number, because another voter may write the number and begin its backup meanwhile.
        let has_backup = self.has_backup_in(&self.root).await?;
        let path = self.root.clone().join(CELL_NUMBER_OBJECT);
        let read = async {
            match self.client.get(&path).await {
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                found => found?.bytes().await.map(Some),
            }
        };
        Ok(
            match self.with_timeout("read", CELL_NUMBER_OBJECT, read).await? {
                Some(number) => Some(String::from_utf8_lossy(&number).into_owned()),
                None => has_backup.then(|| CellId::HOME.to_string()),
            },
        )
    }

    /// Whether `folder` has objects of a backup that lies directly under this store's prefix. Backups under a longer prefix do not count.
    async fn has_backup_in(&self, folder: &Path) -> Result<bool, BackupError> {
        let mut listed = self.client.list(Some(folder));
        loop {
            let next = listed.next().map(Option::transpose);
            let Some(object) = self.with_timeout("list", "", next).await? else {
                return Ok(false);
            };
            let parts = object
                .location
                .prefix_match(&self.root)
                .into_iter()
                .flatten();
            let name = Vec::from_iter(parts.skip(1).map(|part| part.as_ref().to_owned())).join("/");
            if parse_part_name(&name).is_some()
                || is_batch(&name)
                || is_ends(&name)
                || is_complete_marker(&name)
            {
                return Ok(true);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use object_store::memory::InMemory;

    use super::*;

    #[tokio::test]
    async fn prefix_belongs_to_one_cell() {
        let memory = Arc::new(InMemory::new());
        let store = |prefix: &str| BackupStore::of(Arc::<InMemory>::clone(&memory), prefix.into());
        let back_up = async |store: &BackupStore, cell| {
            let own = store.within(&format!("voter-of-{cell}"));
            own.claim(CellId(cell))
                .await
                .map_err(|error| error.to_string())?;
            own.create("complete", "".into()).await.unwrap();
            Ok::<_, String>(())
        };
        let (outer, inner) = (store("all"), store("all/weur"));
        for _restart in 0..2 {
            back_up(&inner, 1).await.unwrap();
            back_up(&outer, 0).await.unwrap();
        }
        // Somebody empties the prefix, and the running voter uploads again.
        let number = Path::from("all/weur/cell-number");
        memory.delete(&number).await.unwrap();
        back_up(&inner, 1).await.unwrap();
        inner.check_no_home_backup().await.unwrap();
        outer.check_no_home_backup().await.unwrap_err();
        let mut with_eu = store("third");
        with_eu.jurisdictions.insert("eu".to_owned(), inner.clone());
        for (store, cell, owner) in [
            (&outer, 1, 0),
            (&inner, 0, 1),
            (&inner, 2, 1),
            (&with_eu, 2, 1),
        ] {
            let refused = back_up(store, cell).await.unwrap_err();
            assert!(
                refused.contains(&format!("backups of cell {owner}")),
                "{refused}"
            );
        }
    }
}
