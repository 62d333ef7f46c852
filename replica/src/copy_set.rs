//! The set of database copies that a replica replicates, by local id. It also serializes access to their directories.
//!
//! A removed copy keeps its directory until its last read ends. A new copy or a file job for that directory waits until then.
//!
//! Lock order: a stream's outbox, then `leaving`, then `copies`, then a copy's own locks.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use tidemark_host::{DiskPath, on_thread};
use tidemark_protocol::LocalId;
use tokio::sync::{oneshot, watch};

use crate::cell_stream::CellStream;
use crate::copy::{Command, DatabaseCopy};
use crate::copy_status::{Condition, Status};
use crate::resources::Resources;

#[derive(Debug)]
pub(crate) struct CopySet {
    resources: Arc<Resources>,
    copies: RwLock<HashMap<LocalId, Arc<DatabaseCopy>>>,
    /// The status of the last removed copy or file job in each directory. The directory is free once that is closed or dropped.
    leaving: Mutex<HashMap<LocalId, watch::Receiver<Status>>>,
}

impl CopySet {
    pub(crate) fn new(resources: Arc<Resources>) -> Self {
        Self {
            resources,
            copies: RwLock::default(),
            leaving: Mutex::default(),
        }
    }

    pub(crate) fn get(&self, database: LocalId) -> Option<Arc<DatabaseCopy>> {
        self.copies.read().get(&database).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<DatabaseCopy>> {
        self.copies.read().values().cloned().collect()
    }

    /// Returns the copy of a database, and makes it if there is none. With `is_new`, its first image does not count as lag.
    pub(crate) fn add(
        &self,
        stream: &Arc<CellStream>,
        id: LocalId,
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
    pub(crate) fn delete(&self, id: LocalId) {
        self.remove(id, Command::Delete);
    }

    /// Stops following a database, and keeps its files. Returns whether there was a copy.
    pub(crate) fn close(&self, id: LocalId) -> bool {
        self.remove(id, Command::Close(oneshot::channel().0))
    }

    /// Queues blocking work on the directories of databases, behind their other users. Does nothing if one of them has a copy.
    pub(crate) fn queue_file_job<const N: usize>(
        &self,
        ids: [LocalId; N],
        work: impl FnOnce([DiskPath; N]) -> io::Result<()> + Send + 'static,
    ) {
        let mut leaving = self.leaving.lock();
        if ids.iter().any(|id| self.get(*id).is_some()) {
            return;
        }
        let busy = watch::Sender::new(Status {
            position: None,
            condition: Condition::Opening,
        });
        let former = ids.map(|id| leaving.insert(id, busy.subscribe()));
        let resources = Arc::clone(&self.resources);
        self.resources.runtime.spawn(async move {
            for mut user in former.into_iter().flatten() {
                // This wait needs no timeout, because every read of a removed copy has a deadline.
                drop(user.wait_for(|it| it.condition == Condition::Closed).await);
            }
            let directories = ids.map(|id| resources.directory_of(id));
            if let Some(Err(error)) = on_thread(&*resources.threads, || work(directories)).await {
                resources.metrics.storage_failures.inc();
                tracing::error!(databases = ?ids, %error, "the files of a copy cannot be changed");
            }
            drop(busy);
        });
    }

    /// Removes a copy from the set, and sends it its `last` command. Returns whether there was a copy.
    fn remove(&self, id: LocalId, last: Command) -> bool {
        let mut leaving = self.leaving.lock();
        let Some(copy) = self.get(id) else {
            return false;
        };
        copy.mark_removed();
        self.copies.write().remove(&id);
        self.resources.metrics.databases.dec();
        leaving.insert(id, copy.watch_status());
        copy.send(last);
        true
    }

    /// Removes the finished entries from `leaving`.
    pub(crate) fn tidy(&self) {
        self.leaving.lock().retain(|_, user| is_busy(user));
    }
}

fn is_busy(user: &watch::Receiver<Status>) -> bool {
    user.has_changed().is_ok() && user.borrow().condition != Condition::Closed
}

#[cfg(test)]
mod tests {
    use prometheus_client::registry::Registry;
    use tidemark_engine::genesis_position;
    use tidemark_host::{TempDir, Threads};
    use tidemark_replication::Feed;
    use tokio::runtime::Handle;

    use tidemark_host::budget::Pool;

    use super::*;
    use crate::children::Children;
    use crate::outbox::Outbox;
    use crate::sources::Sources;

    /// A thread pool that queues jobs and never runs them, so that no applier makes progress.
    struct StalledThreads(Mutex<Vec<Box<dyn FnOnce() + Send>>>);

    impl Threads for StalledThreads {
        fn run(&self, job: Box<dyn FnOnce() + Send>) {
            self.0.lock().push(job);
        }
    }

    fn busy_set(directory: DiskPath) -> CopySet {
        CopySet::new(Arc::new(Resources {
            listeners: Arc::default(),
            directory,
            options: Default::default(),
            threads: Arc::new(StalledThreads(Mutex::default())),
            runtime: Handle::current(),
            metrics: Default::default(),
            children: Children::new(&mut Registry::default()),
            parents: Vec::new(),
            catching_up: Mutex::default(),
            longest_stall: Mutex::default(),
            idle_ticks: 0.into(),
            commits: 0.into(),
            tasks: Default::default(),
        }))
    }

    /// Reads and children may still hold a removed copy, but it no longer receives transactions or `Dropped` messages.
    #[tokio::test]
    async fn removed_copy_proves_nothing_while_its_applier_is_busy() {
        let data = TempDir::new().expect("a folder");
        let sources = Sources::new(&["http://voter".to_owned()], HashMap::new()).expect("a URL");
        let stream = CellStream::open(data.path(), None, false, sources).expect("no files");
        let (set, outbox) = (busy_set(data.path().clone()), Arc::new(Outbox::new(1)));
        let ids = [LocalId::CATALOGUE, LocalId::REGISTRY];
        let [kept, removed] = ids.map(|id| set.add(&stream, id, true));
        assert!(set.close(removed.id()));
        for copy in [&kept, &removed] {
            copy.ask_to_follow(&outbox, false, || ());
            copy.publish(Some(genesis_position()), Condition::Following);
        }
        stream.probes.begin(&outbox);
        stream.probes.ask();
        stream.probes.record_reply(1);

        let feed = Arc::new(Feed::new(Pool::new(0)));
        let proves = |it: &DatabaseCopy| (it.freshness().complete.is_some(), it.relay_to(&feed));
        assert_eq!(proves(&kept), (true, true));
        assert_eq!(proves(&removed), (false, false));
    }
}
