//! A fake voter for tests, without Raft: it commits transactions immediately and records them in an archive.

#![allow(clippy::unwrap_used)]

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tidemark_archive::Appender;
use tidemark_engine::OpenDatabase;
use tidemark_engine::{Control, Database, Opened, Options, Owner, Stamp};
use tidemark_host::budget::Pool;
use tidemark_host::{DiskPath, Environment, SystemDisk, TcpConnector, ThreadPool};
use tidemark_protocol::env::{Clock, Random};
use tidemark_protocol::render::Discard;
use tidemark_protocol::{
    Failure, Incarnation, LocalId, PageNo, Position, Seq, Statement, Transaction,
};

use crate::{Archive, ArchiveConfig, Databases, PastPages};

pub(crate) const TABLE: &str = "CREATE TABLE t(n)";
pub(crate) const INSERT: &str = "INSERT INTO t VALUES (1)";

/// A fake clock and random source that never returns the same value twice.
#[derive(Default)]
struct Counter(AtomicU64);

impl Clock for Counter {
    fn unix_ms(&self) -> u64 {
        1_000_000_000_000 + self.0.fetch_add(1, Ordering::Relaxed)
    }
}

impl Random for Counter {
    fn bytes16(&self) -> [u8; 16] {
        let drawn = u128::from(self.0.fetch_add(1, Ordering::Relaxed) + 1);
        (drawn << 96 | drawn << 64 | drawn).to_le_bytes()
    }
}

/// Opens the archive of a data directory whose log begins after `index`.
pub(crate) fn open_archive(directory: &DiskPath, index: Option<u64>) -> Arc<Archive> {
    let config = ArchiveConfig {
        directory: directory.to_owned(),
        folder: None,
        incarnation: Incarnation(1),
        retention: Duration::from_secs(30 * 24 * 3600),
    };
    let environment = Environment {
        consensus_runtime: tidemark_host::ConsensusRuntime::default(),
        budget: Arc::default(),
        threads: Arc::new(ThreadPool::new(Pool::new(8))),
        clock: Arc::new(Counter::default()),
        random: Arc::new(Counter::default()),
        connector: Arc::new(TcpConnector),
        disk: Arc::new(SystemDisk),
    };
    let archive = Archive::open(&config, index, environment, &mut Registry::default()).unwrap();
    archive.pins.set_branches(Vec::new());
    archive
}

pub(crate) struct Voter {
    pub(crate) archive: Arc<Archive>,
    directory: DiskPath,
    databases: Mutex<HashMap<LocalId, Arc<TestDatabase>>>,
    /// Deleted databases stay in this map.
    pub(crate) jurisdictions: Mutex<HashMap<LocalId, Option<String>>>,
    pub(crate) is_cut_off: AtomicBool,
}

pub(crate) struct TestDatabase {
    database: Arc<Database>,
    owner: Mutex<Owner>,
}

impl TestDatabase {
    pub(crate) fn id(&self) -> LocalId {
        self.database.id()
    }
}

impl Voter {
    /// Starts with a catalogue. That is a plain database here, which gets a row for each creation and deletion.
    pub(crate) async fn start(directory: &DiskPath) -> Arc<Self> {
        let voter = Self {
            archive: open_archive(directory, None),
            directory: directory.join("databases"),
            databases: Mutex::default(),
            jurisdictions: Mutex::default(),
            is_cut_off: AtomicBool::new(false),
        };
        let voter = Arc::new(voter);
        voter
            .archive
            .date_by(&(voter.clone() as Arc<dyn Databases>));
        voter.write(&voter.open(LocalId::CATALOGUE), TABLE).await;
        voter
    }

    pub(crate) async fn create(&self, jurisdiction: Option<&str>) -> Arc<TestDatabase> {
        let id = LocalId::from_bytes(self.archive.random_bytes());
        self.jurisdictions
            .lock()
            .insert(id, jurisdiction.map(str::to_owned));
        self.change_catalogue().await;
        self.open(id)
    }

    pub(crate) async fn delete(&self, database: LocalId) {
        self.change_catalogue().await;
        self.databases.lock().remove(&database);
    }

    /// Executes a statement, records its transaction, and then applies it. Returns the new position.
    pub(crate) async fn write(&self, to: &Arc<TestDatabase>, sql: &str) -> Position {
        self.try_write(to, sql).await.unwrap()
    }

    /// Like [`Voter::write`]. Returns `None` if the statement changed nothing.
    pub(crate) async fn try_write(&self, to: &Arc<TestDatabase>, sql: &str) -> Option<Position> {
        let statements = [Statement {
            sql: sql.to_owned(),
            params: Vec::new(),
        }];
        let stamp = self.stamp();
        let control = Control::until(Instant::now() + Duration::from_secs(60));
        let executed = to
            .owner
            .lock()
            .execute(&statements, &stamp, &control, &mut Discard);
        Some(self.commit(to, executed.unwrap()?).await)
    }

    /// Restores a past state. Returns `None` if the database has it already.
    pub(crate) async fn restore(
        &self,
        to: &Arc<TestDatabase>,
        past: &PastPages,
    ) -> Option<Position> {
        let read = |page, into: &mut _| past.page(page, into);
        let restored = to
            .owner
            .lock()
            .restore(past.hashes(), read, &self.stamp(), &[]);
        Some(self.commit(to, restored.unwrap()?).await)
    }

    /// Corrupts a database that has only [`TABLE`]: the table gets an index, and a row that the index lacks.
    pub(crate) async fn write_past_an_index(&self, to: &Arc<TestDatabase>) {
        const INDEX: PageNo = PageNo(3);
        self.write(to, "CREATE INDEX i ON t(n)").await;
        let mut before = to.database.snapshot().unwrap();
        self.write(to, INSERT).await;
        let mut hashes = to.database.snapshot().unwrap().known_hashes();
        hashes[2] = before.known_hashes()[2];
        let mut after = to.database.snapshot().unwrap();
        let read = |page, into: &mut _| {
            let from = if page == INDEX {
                &mut before
            } else {
                &mut after
            };
            from.page(page, into).map_err(std::io::Error::other)
        };
        let written = to.owner.lock().restore(&hashes, read, &self.stamp(), &[]);
        self.commit(to, written.unwrap().unwrap()).await;
    }

    /// Begins a new segment in the history of a database.
    pub(crate) async fn rotate(&self, of: &TestDatabase) {
        self.archive.skip_to(None).await;
        let folder = self.archive.folder().join(of.id().to_string());
        let end = Appender::open(&folder, &of.database.position().unwrap());
        end.unwrap().unwrap().rotate().unwrap();
    }

    fn stamp(&self) -> Stamp {
        Stamp {
            request: None,
            proposed_at_ms: self.archive.now_ms(),
            after: Seq::ZERO,
        }
    }

    async fn commit(&self, to: &Arc<TestDatabase>, transaction: Transaction) -> Position {
        // A real commit lets other tasks run.
        tokio::task::yield_now().await;
        self.archive.record(to, &transaction).await;
        let position = transaction.header().next;
        to.owner.lock().apply_pending(position.seq).unwrap();
        position
    }

    fn open(&self, id: LocalId) -> Arc<TestDatabase> {
        let opened = Database::open(
            &self.directory.join(id.to_string()),
            id,
            &Options::default(),
        );
        let Opened { database, owner } = opened.unwrap();
        let owner = Mutex::new(owner);
        let open = Arc::new(TestDatabase { database, owner });
        self.databases.lock().insert(id, Arc::clone(&open));
        open
    }

    async fn change_catalogue(&self) {
        let catalogue = Arc::clone(&self.databases.lock()[&LocalId::CATALOGUE]);
        self.write(&catalogue, INSERT).await;
    }
}

#[async_trait]
impl Databases for Voter {
    fn has(&self, database: LocalId) -> bool {
        self.databases.lock().contains_key(&database)
    }

    fn position(&self, database: LocalId) -> Option<Position> {
        self.databases.lock().get(&database)?.database.position()
    }

    fn positions(&self) -> Vec<(LocalId, Position)> {
        let all = self.databases.lock();
        all.iter()
            .map(|(id, open)| (*id, open.database.position().unwrap()))
            .collect()
    }

    async fn wake(&self, database: LocalId) -> Option<Arc<dyn OpenDatabase>> {
        Some(self.databases.lock().get(&database)?.clone())
    }

    async fn read_index(&self) -> Option<u64> {
        (!self.is_cut_off.load(Ordering::Relaxed)).then_some(0)
    }

    fn applied_index(&self) -> Option<u64> {
        Some(0)
    }

    async fn jurisdiction(&self, database: LocalId) -> Result<Option<String>, Failure> {
        let known = self.jurisdictions.lock().get(&database).cloned();
        known.ok_or_else(|| Failure::new(tidemark_protocol::FailureKind::Unavailable, "not listed"))
    }
}

impl OpenDatabase for TestDatabase {
    fn database(&self) -> &Arc<Database> {
        &self.database
    }

    fn is_leaving(&self) -> bool {
        false
    }
}
