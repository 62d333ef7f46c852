//! The databases of this node in which a transaction stays open.
//!
//! One task looks after all of them, and sleeps while there is none: nothing ticks per database.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidemark_protocol::DatabaseId;
use tokio::sync::Notify;

use super::line::Line;

/// How often to look whether one keeps others waiting for too long.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct OpenTransactions {
    /// With the number of them.
    lines: Mutex<HashMap<DatabaseId, (Weak<Line>, usize)>>,
    came: Notify,
}

/// Has a transaction count as open until it is dropped.
#[derive(Debug)]
pub(crate) struct Listed {
    open: Arc<OpenTransactions>,
    database: DatabaseId,
}

impl OpenTransactions {
    /// One is open there now.
    pub(crate) fn list(self: &Arc<Self>, database: DatabaseId, line: Weak<Line>) -> Listed {
        let mut lines = self.lines();
        let (last, count) = lines.entry(database).or_insert((Weak::new(), 0));
        // Another copy may have taken the place of the one before, whose transactions end then.
        *last = line;
        *count += 1;
        drop(lines);
        self.came.notify_one();
        Listed {
            open: Arc::clone(self),
            database,
        }
    }

    /// Whether a transaction is open there.
    pub(crate) fn has(&self, database: DatabaseId) -> bool {
        self.lines().contains_key(&database)
    }

    /// Has the transactions undone that keep others waiting for too long. Never ends.
    pub(crate) async fn attend(&self) {
        loop {
            self.came.notified().await;
            while !self.lines().is_empty() {
                tokio::time::sleep(LOOK_EVERY).await;
                self.for_each(Line::end_overdue);
            }
        }
    }

    /// Has them all undone: this node ends.
    pub(crate) fn end(&self) {
        self.for_each(Line::lose_open);
    }

    fn for_each(&self, act: fn(&Line)) {
        // They come back here when a transaction ends.
        let lines: Vec<_> = self
            .lines()
            .values()
            .filter_map(|(line, _)| line.upgrade())
            .collect();
        for line in lines {
            act(&line);
        }
    }

    fn lines(&self) -> MutexGuard<'_, HashMap<DatabaseId, (Weak<Line>, usize)>> {
        self.lines.lock()
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        let mut lines = self.open.lines();
        if let Entry::Occupied(mut here) = lines.entry(self.database) {
            here.get_mut().1 -= 1;
            if here.get().1 == 0 {
                here.remove();
            }
        }
    }
}
