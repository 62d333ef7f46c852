//! The directory, threads, bounds and metrics that all copies share.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_engine::{Listeners, Options};
use tidemark_host::budget::Budget;
use tidemark_host::{DiskPath, Tasks, Threads};
use tidemark_protocol::LocalId;
use tokio::runtime::Handle;

use crate::children::Children;
use crate::metrics::Metrics;
use crate::sources::Source;

#[derive(derive_more::Debug)]
#[debug("Resources {{ directory: {directory:?}, .. }}")]
pub(crate) struct Resources {
    /// This is `data/databases`.
    pub(crate) directory: DiskPath,
    pub(crate) options: Options,
    pub(crate) listeners: Arc<Listeners>,
    pub(crate) threads: Arc<dyn Threads>,
    pub(crate) runtime: Handle,
    pub(crate) metrics: Metrics,
    pub(crate) children: Children,
    /// The parent replicas that this node follows, the preferred one first.
    pub(crate) parents: Vec<Source>,
    /// The copies that needed an image, until [`crate::lag`] sees that they have caught up.
    pub(crate) catching_up: Mutex<BTreeSet<LocalId>>,
    /// The longest stall of a copy, when [`crate::lag`] last sampled them.
    pub(crate) longest_stall: Mutex<Duration>,
    /// The number of checks for idle copies so far. Copies record their last use by this clock.
    pub(crate) idle_ticks: AtomicU64,
    /// The sum of the published sequence numbers of all copies. A closed copy has none.
    pub(crate) commits: AtomicU64,
    /// The background tasks, and the first failure among them.
    pub(crate) tasks: Tasks,
}

impl Resources {
    pub(crate) fn budget(&self) -> &Budget {
        &self.options.budget
    }

    /// The files of one database.
    pub(crate) fn directory_of(&self, database: LocalId) -> DiskPath {
        self.directory.join(database.to_string())
    }

    /// Lists the databases that have files, without the catalogue. Blocks.
    pub(crate) fn on_disk(&self) -> io::Result<Vec<LocalId>> {
        let mut databases = self.directory.list_parsed()?;
        databases.retain(|id| *id != LocalId::CATALOGUE);
        Ok(databases)
    }
}
