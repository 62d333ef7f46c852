//! A primary on a temporary directory, and helpers to send it requests.

use crate::calls::{Operations, call, sent};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use prometheus_client::registry::Registry;
use tidemark_host::{DiskPath, Environment, SystemDisk, TcpConnector, Threads};
use tidemark_net::ClusterSecret;
use tidemark_primary::{Primary, PrimaryConfig, PrimaryError};
use tidemark_protocol::env::{Clock, Random};
use tidemark_protocol::node::{Answer, CreateDatabase};
use tidemark_protocol::render::{RowShape, ValueForm};
use tidemark_protocol::{
    DatabaseId, Execute, Executed, Failure, Freshness, Incarnation, NodeId, OnMiss, ReadContract,
    RequestId, Rules, Sql, Statement, Value,
};

struct TokioThreads(tokio::runtime::Handle);

impl Threads for TokioThreads {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        self.0.spawn_blocking(job);
    }
}

struct SystemClock;

#[expect(clippy::disallowed_methods, reason = "the handle itself")]
impl Clock for SystemClock {
    fn unix_ms(&self) -> u64 {
        u64::try_from(
            SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .unwrap()
                .as_millis(),
        )
        .unwrap()
    }
}

/// Repeatable identifiers: tests need no unpredictable ones.
#[derive(Default)]
struct Counting(AtomicU64);

impl Random for Counting {
    fn bytes16(&self) -> [u8; 16] {
        let number = self.0.fetch_add(1, Ordering::Relaxed) + 1;
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&number.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_le_bytes());
        bytes[8..].copy_from_slice(&number.wrapping_mul(0xD1B5_4A32_D192_ED03).to_le_bytes());
        bytes
    }
}

/// Starts a primary on `directory` and waits until it serves.
pub(crate) async fn start(directory: &DiskPath) -> Arc<Primary> {
    start_again(directory, 0).await
}

/// Like [`start`], with another seed, so that a restarted node generates new ids. See [`start_with`].
pub(crate) async fn start_again(directory: &DiskPath, random: u64) -> Arc<Primary> {
    let config = PrimaryConfig {
        cluster_secret: ClusterSecret::new(&["secret"]).expect("plain text"),
        ..PrimaryConfig::new(
            directory.to_owned(),
            NodeId(1),
            Incarnation(1),
            "ENAM".parse().unwrap(),
            "http://127.0.0.1:1".to_owned(),
        )
    };
    let primary = start_with(config, random).await.unwrap();
    tokio::time::timeout(Duration::from_secs(20), primary.wait_until_serving())
        .await
        .unwrap();
    primary
}

/// Starts a primary on this runtime. `random` seeds the ids that it generates.
pub(crate) async fn start_with(
    config: PrimaryConfig,
    random: u64,
) -> Result<Arc<Primary>, PrimaryError> {
    start_registered(config, random, &mut Registry::default()).await
}

/// Starts a voter whose metrics are in `registry`.
pub(crate) async fn start_registered(
    config: PrimaryConfig,
    random: u64,
    registry: &mut Registry,
) -> Result<Arc<Primary>, PrimaryError> {
    let environment = Environment {
        consensus_runtime: tidemark_host::ConsensusRuntime::default(),
        budget: Arc::default(),
        threads: Arc::new(TokioThreads(tokio::runtime::Handle::current())),
        clock: Arc::new(SystemClock),
        random: Arc::new(Counting(AtomicU64::new(random << 32))),
        connector: Arc::new(TcpConnector),
        disk: Arc::new(SystemDisk),
    };
    Primary::start(config, environment, registry).await
}

/// Makes a database.
pub(crate) async fn create(primary: &Primary, name: &str) -> DatabaseId {
    let create = CreateDatabase {
        name: name.to_owned(),
        primary_location_hint: None,
        jurisdiction: None,
        replicated: true,
        size_limit: None,
        attributes: Default::default(),
    };
    primary.create(create, None).await.unwrap().uuid
}

/// A request with defaults.
pub(crate) fn request(database: DatabaseId, sql: &str, params: &[Value]) -> Execute {
    Execute {
        tables: None,
        database,
        statements: vec![Statement {
            sql: sql.to_owned(),
            params: params.to_vec(),
        }],
        read: ReadContract::Primary,
        freshness: Freshness::Any,
        call: call(Duration::from_secs(10)),
        on_miss: OnMiss::Error,
        shape: RowShape::Arrays.into(),
        form: ValueForm::Exact,
        rules: Rules::Request,
        run_max: None,
        connection: None,
    }
}

/// Gives a request an id.
pub(crate) fn named(number: u128, mut execute: Execute) -> Execute {
    execute.call.request = Some(RequestId::from_bytes(number.to_be_bytes()));
    execute
}

/// Runs a request on this voter. Panics if it would be forwarded.
pub(crate) async fn run(primary: &Primary, execute: Execute) -> Result<Answer, Failure> {
    match primary.execute(sent(execute)).await? {
        Executed::Answer(answer) => Ok(answer),
        Executed::Forward(_) => panic!("the only voter forwards to nobody"),
    }
}

/// The rows of the last statement of an answer.
pub(crate) fn rows(answer: &Answer) -> serde_json::Value {
    let results: serde_json::Value = serde_json::from_slice(&answer.results).unwrap();
    results.as_array().unwrap().last().unwrap()["results"]["rows"].clone()
}
