//! What the unit tests share: a cell of one voter, and stand-ins for threads and time.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tidemark_catalogue::statement;
use tidemark_host::budget::{Budget, Sizes};
use tidemark_host::{Deadline, DiskPath, Environment, SystemDisk, TcpConnector, TempDir, Threads};
use tidemark_protocol::env::{Clock, Random};
use tidemark_protocol::node::CreateDatabase;
use tidemark_protocol::render::{RowShape, ValueForm};
use tidemark_protocol::{
    Execute, FailureKind, Freshness, Incarnation, LocalId, NodeId, OnMiss, Position, ReadContract,
    Rules, Seq, Term,
};
use tokio::runtime::Handle;

use crate::calls::{Operations, call};
use crate::config::PrimaryConfig;
use crate::error::PrimaryError;
use crate::pipeline::DatabaseHandle;
use crate::voter::Primary;

/// Starts a cell of one voter with a database. Also returns its directory and its term.
pub(crate) async fn start_with_database() -> (TempDir, Arc<Primary>, Arc<DatabaseHandle>, Term) {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let handle = database(&primary).await;
    let term = serving_after(&primary, Term(0)).await;
    (directory, primary, handle, term)
}

/// The timeout for every operation in these tests.
pub(crate) const DEADLINE: Duration = Duration::from_secs(20);

pub(crate) const TABLE: &str = "CREATE TABLE t(n)";

pub(crate) const INSERT: &str = "INSERT INTO t VALUES (1)";

struct OnTokio(Handle);

impl Threads for OnTokio {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        self.0.spawn_blocking(job);
    }
}

/// A clock that stands still, and random bytes that are the same in every run.
#[derive(Default)]
pub(crate) struct Fixed(AtomicU64);

impl Clock for Fixed {
    fn unix_ms(&self) -> u64 {
        1_000_000
    }
}

impl Random for Fixed {
    fn bytes16(&self) -> [u8; 16] {
        let drawn = self.0.fetch_add(1, Ordering::Relaxed) + 1;
        // The last bytes differ too, because bookmarks tell databases apart by them.
        (u128::from(drawn) << 96 | u128::from(drawn) << 64 | u128::from(drawn)).to_le_bytes()
    }
}

/// A clock that advances each time that it is read.
#[derive(Default)]
pub(crate) struct TickingClock(AtomicU64);

impl TickingClock {
    pub(crate) fn pass(&self, time: Duration) {
        let ms = u64::try_from(time.as_millis()).unwrap();
        self.0.fetch_add(ms, Ordering::Relaxed);
    }
}

impl Clock for TickingClock {
    fn unix_ms(&self) -> u64 {
        1_000_000_000_000 + self.0.fetch_add(1, Ordering::Relaxed)
    }
}

/// Like [`start`], with a clock that advances.
pub(crate) async fn start_ticking(directory: &DiskPath) -> Arc<Primary> {
    start_with_clock(directory, Arc::default()).await
}

/// Like [`start`], with the given clock.
pub(crate) async fn start_with_clock(
    directory: &DiskPath,
    clock: Arc<TickingClock>,
) -> Arc<Primary> {
    start_changed(directory, clock, |_| ()).await
}

/// As [`start_with_clock`], with other settings.
pub(crate) async fn start_changed(
    directory: &DiskPath,
    clock: Arc<TickingClock>,
    change: fn(&mut PrimaryConfig),
) -> Arc<Primary> {
    let mut config = test_config(directory);
    change(&mut config);
    let threads = Arc::new(OnTokio(Handle::current()));
    start_as(config, Sizes::default(), threads, clock).await
}

/// Starts a cell of one voter once the directory is free, and waits until it serves.
pub(crate) async fn start(directory: &DiskPath) -> Arc<Primary> {
    start_within(directory, Sizes::default()).await
}

pub(crate) async fn start_within(directory: &DiskPath, sizes: Sizes) -> Arc<Primary> {
    let threads = Arc::new(OnTokio(Handle::current()));
    let clock = Arc::new(Fixed::default());
    start_on(directory, sizes, threads, clock).await
}

pub(crate) async fn start_on(
    directory: &DiskPath,
    sizes: Sizes,
    threads: Arc<dyn Threads>,
    clock: Arc<dyn Clock>,
) -> Arc<Primary> {
    start_as(test_config(directory), sizes, threads, clock).await
}

async fn start_as(
    config: PrimaryConfig,
    sizes: Sizes,
    threads: Arc<dyn Threads>,
    clock: Arc<dyn Clock>,
) -> Arc<Primary> {
    let started = async {
        loop {
            match try_start(config.clone(), sizes, &threads, &clock).await {
                Ok(primary) => break primary,
                Err(_held) => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    };
    let primary = tokio::time::timeout(DEADLINE, started).await.unwrap();
    let serving = tokio::time::timeout(DEADLINE, primary.wait_until_serving());
    serving.await.unwrap();
    primary
}

async fn try_start(
    config: PrimaryConfig,
    sizes: Sizes,
    threads: &Arc<dyn Threads>,
    clock: &Arc<dyn Clock>,
) -> Result<Arc<Primary>, PrimaryError> {
    let environment = Environment {
        budget: Budget::new(sizes),
        ..test_environment(Arc::clone(threads), Arc::clone(clock))
    };
    let mut registry = Registry::default();
    Primary::start(config, environment, &mut registry).await
}

pub(crate) async fn database(primary: &Primary) -> Arc<DatabaseHandle> {
    database_in(primary, "orders", None).await
}

pub(crate) async fn database_in(
    primary: &Primary,
    name: &str,
    jurisdiction: Option<&str>,
) -> Arc<DatabaseHandle> {
    let create = CreateDatabase {
        name: name.to_owned(),
        primary_location_hint: None,
        jurisdiction: jurisdiction.map(str::to_owned),
        replicated: true,
        size_limit: None,
        attributes: Default::default(),
    };
    let created = primary.create(create, None).await.unwrap();
    primary
        .databases
        .handle(LocalId::first(created.uuid))
        .await
        .unwrap()
}

pub(crate) fn request(database: LocalId, sql: &str) -> Execute {
    Execute {
        tables: None,
        database: database.uuid_if_first(),
        statements: vec![statement(sql, [])],

        read: ReadContract::Primary,
        freshness: Freshness::Any,
        call: call(DEADLINE),
        on_miss: OnMiss::Error,
        shape: RowShape::Arrays.into(),
        form: ValueForm::Exact,
        rules: Rules::Request,

        run_max: None,
        connection: None,
    }
}

pub(crate) async fn write(
    handle: &Arc<DatabaseHandle>,
    sql: &str,
    term: Term,
) -> Result<Position, FailureKind> {
    let deadline = Deadline::after(DEADLINE);
    let written = handle.write(request(handle.id(), sql), Seq::ZERO, term, deadline);
    let written = written.await;
    written.map(|w| w.position).map_err(|failure| failure.kind)
}

/// Waits until the voter serves in a term after `before`, and returns that term.
pub(crate) async fn serving_after(primary: &Primary, before: Term) -> Term {
    let mut serving = primary.tracker.serving.subscribe();
    let later = serving.wait_for(|term| term.is_some_and(|term| term > before));
    let later = tokio::time::timeout(DEADLINE, later)
        .await
        .unwrap()
        .unwrap();
    later.unwrap()
}

pub(crate) fn test_config(directory: &DiskPath) -> PrimaryConfig {
    let (region, url) = ("ENAM".parse().unwrap(), "http://127.0.0.1:1".to_owned());
    PrimaryConfig::new(directory.to_owned(), NodeId(1), Incarnation(1), region, url)
}

pub(crate) fn test_environment(threads: Arc<dyn Threads>, clock: Arc<dyn Clock>) -> Environment {
    Environment {
        consensus_runtime: tidemark_host::ConsensusRuntime::default(),
        budget: Arc::default(),
        threads,
        clock,
        random: Arc::new(Fixed::default()),
        connector: Arc::new(TcpConnector),
        disk: Arc::new(SystemDisk),
    }
}

/// Threads that run a given number of jobs, and hold back the others.
pub(crate) struct Gate {
    runtime: Handle,
    state: Mutex<GateState>,
}

struct GateState {
    allowed: usize,
    kept: Vec<Box<dyn FnOnce() + Send>>,
}

impl Gate {
    /// Creates an open gate that runs jobs on the caller's runtime.
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            runtime: Handle::current(),
            state: Mutex::new(GateState {
                allowed: usize::MAX,
                kept: Vec::new(),
            }),
        })
    }

    pub(crate) fn allow(&self, jobs: usize) {
        self.state.lock().allowed = jobs;
    }

    pub(crate) fn open(&self) {
        let kept = {
            let mut state = self.state.lock();
            state.allowed = usize::MAX;
            std::mem::take(&mut state.kept)
        };
        for job in kept {
            self.runtime.spawn_blocking(job);
        }
    }

    pub(crate) async fn wait_for_held_job(&self) {
        let kept = async {
            while self.state.lock().kept.is_empty() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(DEADLINE, kept).await.unwrap();
    }
}

impl Threads for Gate {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        let mut state = self.state.lock();
        match state.allowed.checked_sub(1) {
            Some(allowed) => {
                state.allowed = allowed;
                self.runtime.spawn_blocking(job);
            }
            None => state.kept.push(job),
        }
    }
}
