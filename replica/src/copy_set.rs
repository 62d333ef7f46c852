//! The copies that a replica follows, by local id, and the order of work on their directories.
//!
//! A directory has one user at a time. A copy that was removed uses it until its last read has ended, so the next user waits.
//!
//! Lock order: a stream's outbox, then `leaving`, then `copies`, then a copy's own locks.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use tidemark_protocol::DatabaseId;
use tokio::sync::watch;

use crate::cell_stream::CellStream;
use crate::copy::{Command, DatabaseCopy};
use crate::copy_status::{Condition, Status};
use crate::resources::Resources;

#[derive(Debug)]
pub(crate) struct CopySet {
    resources: Arc<Resources>,
    copies: RwLock<HashMap<DatabaseId, Arc<DatabaseCopy>>>,
    /// The last user of each directory that has no copy. It is done when it is closed or gone.
    leaving: Mutex<HashMap<DatabaseId, watch::Receiver<Status>>>,
}

impl CopySet {
    pub(crate) fn new(resources: Arc<Resources>) -> Self {
        Self {
            resources,
            copies: RwLock::default(),
            leaving: Mutex::default(),
        }
    }

    pub(crate) fn get(&self, database: DatabaseId) -> Option<Arc<DatabaseCopy>> {
        self.copies.read().get(&database).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<DatabaseCopy>> {
        self.copies.read().values().cloned().collect()
    }

    /// Returns the copy of a database, and makes it if there is none. With `is_new`, its first image does not count as lag.
    pub(crate) fn add(
        &self,
        stream: &Arc<CellStream>,
        id: DatabaseId,
        is_new: bool,
    ) -> Arc<DatabaseCopy> {
        let outbox = stream.outbox();
        let mut leaving = self.leaving.lock();
        let mut copies = self.copies.write();
        let copy = copies.entry(id).or_insert_with(|| {
            self.resources.metrics.databases.inc();
            let former = leaving.remove(&id).filter(is_busy).into_iter().collect();
            let (resources, stream) = (Arc::clone(&self.resources), Arc::clone(stream));
            DatabaseCopy::new(id, resources, stream, outbox.as_ref(), former, is_new)
        });
        Arc::clone(copy)
    }

    /// Stops following a database, and deletes its files.
    pub(crate) fn delete(&self, id: DatabaseId) {
        self.remove(id, Command::Delete);
    }

    /// Returns whether there was a copy.
    fn remove(&self, id: DatabaseId, last: Command) -> bool {
        let mut leaving = self.leaving.lock();
        let Some(copy) = self.copies.write().remove(&id) else {
            return false;
        };
        self.resources.metrics.databases.dec();
        leaving.insert(id, copy.watch_status());
        copy.send(last);
        true
    }

    /// Forgets the users of directories that are done.
    pub(crate) fn tidy(&self) {
        self.leaving.lock().retain(|_, user| is_busy(user));
    }
}

fn is_busy(user: &watch::Receiver<Status>) -> bool {
    user.has_changed().is_ok() && user.borrow().condition != Condition::Closed
}
