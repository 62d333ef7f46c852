//! The databases of this node that have an open interactive transaction.
//!
//! One task ends the overdue transactions of all of them. It sleeps while there is none, so no database has a timer.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_protocol::LocalId;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::pipeline::handle::DatabaseHandle;

/// The time between two checks for overdue transactions.
const CHECK_EVERY: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct OpenTransactions {
    /// Each database, with the number of its open transactions.
    handles: Mutex<HashMap<LocalId, (Weak<DatabaseHandle>, usize)>>,
    opened: Notify,
}

/// Counts a transaction as open until it is dropped.
#[derive(Debug)]
pub(crate) struct Registration {
    open: Arc<OpenTransactions>,
    database: LocalId,
}

impl OpenTransactions {
    pub(crate) fn register(
        self: &Arc<Self>,
        database: LocalId,
        handle: Weak<DatabaseHandle>,
    ) -> Registration {
        let mut handles = self.handles.lock();
        let (last, count) = handles.entry(database).or_insert((Weak::new(), 0));
        // Keep the newest handle. If the copy was replaced, the transactions on the old handle end anyway.
        *last = handle;
        *count += 1;
        drop(handles);
        self.opened.notify_one();
        Registration {
            open: Arc::clone(self),
            database,
        }
    }

    pub(crate) fn has(&self, database: LocalId) -> bool {
        self.handles.lock().contains_key(&database)
    }

    /// Rolls back the transactions that keep others waiting for too long. Never returns.
    pub(crate) async fn end_overdue(&self) {
        loop {
            self.opened.notified().await;
            while !self.handles.lock().is_empty() {
                tokio::time::sleep(CHECK_EVERY).await;
                self.for_each(|handle| {
                    let (now, ended) = (Instant::now(), handle.read_transactions.end_overdue());
                    handle.post(move |writer| writer.write_lock().end_overdue(now, ended));
                });
            }
        }
    }

    /// Rolls back all transactions, because the node stops.
    pub(crate) fn end_all(&self) {
        self.for_each(|handle| {
            handle.read_transactions.end_all();
            handle.post(|writer| writer.write_lock().revoke());
        });
    }

    fn for_each(&self, act: fn(&DatabaseHandle)) {
        // Release the lock before calling `act`, because ending a transaction takes it too.
        let handles: Vec<_> = self
            .handles
            .lock()
            .values()
            .filter_map(|(handle, _)| handle.upgrade())
            .collect();
        for handle in handles {
            act(&handle);
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut handles = self.open.handles.lock();
        if let Entry::Occupied(mut here) = handles.entry(self.database) {
            here.get_mut().1 -= 1;
            if here.get().1 == 0 {
                here.remove();
            }
        }
    }
}
