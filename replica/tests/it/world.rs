//! The test fixture: a mock source, a replica that follows it, and helpers.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tidemark_host::budget::{Budget, Sizes};
use tidemark_host::{
    Deadline, DiskPath, Environment, SystemClock, SystemDisk, TcpConnector, TempDir, Threads,
};
use tidemark_net::ClusterSecret;
use tidemark_protocol::env::Random;
use tidemark_protocol::node::{Answer, OperationResult, Verification};
use tidemark_protocol::render::{RowShape, ValueForm};
use tidemark_protocol::{
    Admin, Bookmark, Call, Execute, Executed, Failure, Freshness, LocalId, Node, NodeId, OnMiss,
    Operation, Position, ReadContract, Rights, Rules, Sql, Statement,
};
use tidemark_replica::{Replica, ReplicaConfig};

use crate::source::{SECRET, Source};

/// Timeout for anything that must happen. Long enough for a slow machine.
pub const PATIENCE: Duration = Duration::from_secs(15);
/// Longer than any test runs.
pub const NEVER: Duration = Duration::from_secs(3600);
/// How long the replica tolerates a silent source, on top of three heartbeat intervals.
pub const SILENCE_SLACK: Duration = Duration::from_millis(1500);
/// How long the replica may lag before it reports that it is behind.
pub const BEHIND_MAX: Duration = Duration::from_millis(500);

pub const DB: LocalId = LocalId::from_bytes([0xd1; 16]);

pub struct World {
    pub source: Source,
    pub replica: Option<Arc<Replica>>,
    pub registry: Registry,
    pub directory: DiskPath,
    /// Idle time before a database closes. Short by default, so that databases close and reopen often.
    pub idle_wait: Duration,
    /// The replica's upstream URLs. If empty, the source's URL is used.
    pub upstreams: Vec<String>,
    pub parents: Vec<String>,
    pub threads: Arc<SpawnedThreads>,
    temporary: Vec<TempDir>,
}

type Job = Box<dyn FnOnce() + Send>;

/// Runs each job on a new thread, or holds it back, as if all threads waited for a hung disk.
#[derive(Default)]
pub struct SpawnedThreads {
    held: Mutex<Option<Vec<Job>>>,
}

impl SpawnedThreads {
    pub fn hang(&self) {
        *self.held.lock() = Some(Vec::new());
    }

    pub fn holds_a_job(&self) -> bool {
        self.held.lock().as_ref().is_some_and(|it| !it.is_empty())
    }

    pub fn resume(&self) {
        let held = self.held.lock().take();
        for job in held.unwrap_or_default() {
            self.run(job);
        }
    }
}

impl Threads for SpawnedThreads {
    fn run(&self, job: Job) {
        match &mut *self.held.lock() {
            Some(held) => held.push(job),
            None => drop(std::thread::spawn(job)),
        }
    }
}

struct Counter(AtomicU64);

impl Random for Counter {
    fn bytes16(&self) -> [u8; 16] {
        let next = self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        (u128::from(next) * 0x2545_f491_4f6c_dd1d).to_le_bytes()
    }
}

impl World {
    /// A source with one database `db` of one table `t(id, v)`, and a replica that follows it.
    pub async fn new() -> Self {
        let mut world = Self::without_replica().await;
        world.start().await;
        world.caught_up(DB).await;
        world
    }

    /// Like [`World::new`], with a copy that never sleeps. No read has to wait for its files.
    pub async fn awake() -> Self {
        let mut world = Self::without_replica().await;
        world.idle_wait = NEVER;
        world.start().await;
        world.caught_up(DB).await;
        world.read_newest("SELECT 1").await;
        world
    }

    pub async fn without_replica() -> Self {
        let mut source = Source::new();
        source.create(DB, "db");
        source.write(DB, "CREATE TABLE t(id INTEGER PRIMARY KEY, v TEXT)");
        source.serve().await;
        let temporary = TempDir::new().unwrap();
        Self {
            source,
            replica: None,
            registry: Registry::default(),
            directory: temporary.path().join("data"),
            idle_wait: Duration::from_millis(40),
            upstreams: Vec::new(),
            parents: Vec::new(),
            threads: Arc::default(),
            temporary: vec![temporary],
        }
    }

    pub async fn start(&mut self) {
        let mut config = ReplicaConfig::new(
            self.directory.clone(),
            NodeId(9),
            "OC".parse().unwrap(),
            self.source.url(),
        );
        if !self.upstreams.is_empty() {
            config.upstreams = self.upstreams.clone();
        }
        config.parents = self.parents.clone();
        config.cluster_secret = ClusterSecret::new(&[SECRET]).expect("plain text");
        config.backoff_max = Duration::from_millis(200);
        config.databases.idle_wait = self.idle_wait;
        config.behind_max = BEHIND_MAX;
        config.silence_slack = SILENCE_SLACK;
        let environment = Environment {
            consensus_runtime: tidemark_host::ConsensusRuntime::default(),
            budget: Budget::new(Sizes {
                // Smaller than some transactions: back-pressure is at work in every test.
                received_bytes: 256 << 10,
                ..Sizes::default()
            }),
            threads: Arc::<SpawnedThreads>::clone(&self.threads),
            random: Arc::new(Counter(AtomicU64::new(1))),
            connector: Arc::new(TcpConnector),
            clock: Arc::new(SystemClock),
            disk: Arc::new(SystemDisk),
        };
        self.registry = Registry::default();
        let replica = Replica::start(config, environment, &mut self.registry)
            .await
            .unwrap();
        self.replica = Some(replica);
    }

    /// Keeps a temporary directory until this fixture is dropped.
    pub fn keep(&mut self, directory: TempDir) {
        self.temporary.push(directory);
    }

    pub async fn stop(&mut self) {
        self.replica.take().expect("a running replica").stop().await;
    }

    pub async fn restart(&mut self) {
        self.stop().await;
        self.start().await;
    }

    pub fn node(&self) -> &Replica {
        self.replica.as_ref().expect("a running replica")
    }

    pub fn files_of(&self, id: LocalId) -> DiskPath {
        self.directory.join("databases").join(id.to_string())
    }

    /// The position that the replica reports for a database, and its damage, if any.
    pub async fn status(&self, id: LocalId) -> Option<(Position, Option<String>)> {
        let status = self.node().status().await;
        let found = status
            .databases
            .into_iter()
            .find(|database| database.uuid == id.uuid_if_first());
        found.map(|database| (database.position, database.damaged))
    }

    /// Waits until the replica shows the source's newest state of a database.
    pub async fn caught_up(&self, id: LocalId) {
        let wanted = self.source.position(id);
        eventually("caught up", async || {
            self.status(id)
                .await
                .is_some_and(|(position, damaged)| position == wanted && damaged.is_none())
        })
        .await;
    }

    /// Commits a statement in [`DB`] at the source.
    pub fn write(&self, sql: &str) -> Position {
        self.source.write(DB, sql)
    }

    /// Returns the first value that a query finds in any state of [`DB`].
    pub async fn read(&self, sql: &str) -> serde_json::Value {
        self.value(unconstrained(sql)).await
    }

    /// Like [`Self::read`], but waits for the source's newest state.
    pub async fn read_newest(&self, sql: &str) -> serde_json::Value {
        let bookmark = self.source.bookmark(DB);
        self.value(here_at_least(sql, bookmark)).await
    }

    /// Counts the replica's connections to the source so far.
    pub fn connections(&self) -> usize {
        self.source.state().seen.hellos.len()
    }

    pub fn disconnects(&self, reason: &str) -> u64 {
        let metric = format!("tidemark_replica_disconnects_total{{reason=\"{reason}\"}}");
        self.metric(&metric)
    }

    /// Counts the reads whose wait for the copy has ended with `outcome`.
    pub fn waits(&self, outcome: &str) -> u64 {
        self.metric(&format!(
            "tidemark_replica_waits_total{{outcome=\"{outcome}\"}}"
        ))
    }

    /// Whether the replica has sent the page hashes of [`DB`].
    pub fn sent_hashes(&self) -> bool {
        let state = self.source.state();
        state.seen.hashes.iter().any(|(id, _)| *id == DB)
    }

    /// Verifies the copy of [`DB`], stops the replica, and compares its file with the source's.
    pub async fn assert_identical(&mut self) {
        let verification = verify(self.node()).await.unwrap();
        assert!(verification.intact, "{verification:?}");
        assert_eq!(verification.position, self.source.position(DB));
        self.stop().await;
        let copy = std::fs::read(self.files_of(DB).join("main.db")).unwrap();
        let is_identical = copy == self.source.file(DB);
        assert!(is_identical, "the file differs from the source's");
    }

    /// Whether this process has the files of a database closed.
    pub fn files_are_closed(&self, id: LocalId) -> bool {
        let main = self.files_of(id).join("main.db").canonicalize().unwrap();
        let open = std::fs::read_dir("/proc/self/fd").unwrap();
        !open
            .flatten()
            .any(|entry| std::fs::read_link(entry.path()).is_ok_and(|to| to == *main))
    }

    /// The value of the metric whose line begins with `start`, or zero if there is none.
    pub fn metric(&self, start: &str) -> u64 {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry).unwrap();
        let line = text.lines().find(|line| line.starts_with(start));
        line.map_or(0, |line| {
            line.rsplit(' ')
                .next()
                .unwrap()
                .trim_end_matches(".0")
                .parse()
                .unwrap()
        })
    }

    /// Runs a request. Its limit decides how long it waits for the copy, but its statements get all the time that they need.
    pub async fn execute(&self, request: Execute) -> Result<Executed, Failure> {
        let mut request = sent(request);
        request.call.expires += PATIENCE;
        self.node().execute(request).await
    }

    /// Returns the outcome of a request if the replica has it without waiting for anything.
    pub fn at_once(&self, request: Execute) -> Option<Result<Executed, Failure>> {
        self.execute(request).now_or_never()
    }

    /// Runs a request that must be answered here.
    pub async fn answer(&self, request: Execute) -> Answer {
        match self.execute(request.clone()).await {
            Ok(Executed::Answer(answer)) => answer,
            other => panic!("{request:?} gave {other:?}"),
        }
    }

    /// The first column of the first row of a request that must be answered here.
    pub async fn value(&self, request: Execute) -> serde_json::Value {
        first_value(&self.answer(request).await)
    }
}

/// Waits until `condition` holds.
pub async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let started = Instant::now();
    while !condition().await {
        assert!(
            started.elapsed() < PATIENCE,
            "not within {PATIENCE:?}: {what}"
        );
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
}

/// Panics unless the timers of `work` end it before `time` has passed.
///
/// Timers fire in their order, however late. So this holds on a busy machine too, provided that `work` waits for no other thread.
pub async fn ends_before<T>(time: Duration, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    tokio::select! {
        biased;
        outcome = &mut work => outcome,
        // The async block starts this timer after the timers of `work`.
        () = async { tokio::time::sleep(time).await } => {
            let outcome = work.now_or_never();
            outcome.unwrap_or_else(|| panic!("it still waits after {time:?}"))
        }
    }
}

pub fn first_value(answer: &Answer) -> serde_json::Value {
    let results: serde_json::Value = serde_json::from_slice(&answer.results).unwrap();
    results[0]["results"]["rows"][0][0].clone()
}

/// A request to [`DB`].
pub fn request(sql: &str, read: ReadContract) -> Execute {
    Execute {
        tables: None,
        database: DB.uuid_if_first(),
        statements: vec![Statement {
            sql: sql.to_owned(),
            params: vec![],
        }],

        read,
        freshness: Freshness::Any,
        call: call(Duration::from_secs(10)),
        on_miss: OnMiss::Forward,
        shape: RowShape::Arrays.into(),
        form: ValueForm::Exact,
        rules: Rules::Request,

        run_max: None,
        connection: None,
    }
}

pub fn unconstrained(sql: &str) -> Execute {
    request(sql, ReadContract::FirstUnconstrained)
}

pub fn at_least(sql: &str, bookmark: Bookmark) -> Execute {
    request(sql, ReadContract::Bookmark(bookmark))
}

/// Like [`at_least`], but never forwarded. On a busy machine the stream may be late, which would make the replica forward.
pub fn here_at_least(sql: &str, bookmark: Bookmark) -> Execute {
    Execute {
        on_miss: OnMiss::Error,
        ..at_least(sql, bookmark)
    }
}

pub const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

pub fn call(limit: Duration) -> Call {
    Deadline::after(limit).call(Rights::ALL, None)
}

/// Restarts a request's deadline from now. A test may have built the request long before, or changed its limit.
pub fn sent(mut execute: Execute) -> Execute {
    execute.call.expires = call(execute.call.limit).expires;
    execute
}

/// Verifies a replica's copy of [`DB`].
pub async fn verify(replica: &Replica) -> Result<Verification, Failure> {
    let verify = Operation::Verify(DB.uuid_if_first());
    let verified = replica.perform(call(Duration::from_secs(10)), verify).await;
    verified.map(OperationResult::into_result)
}
