//! Every error in the OpenAPI description can be provoked, and matches its description.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use reqwest::Method;
use serde_json::json;
use tidemark_gateway::{
    Claims, GatewayConfig, Identity, Limits, ServeConfig, SigningKey, TokenKeys,
};
use tidemark_host::budget::{Budget, Pool, Sizes};
use tidemark_host::{Environment, SystemDisk, TcpConnector, ThreadPool};
use tidemark_protocol::changes::{ChangeSource, ChangesRequest, OpenOutcome};
use tidemark_protocol::env::{Clock, Random};
use tidemark_protocol::live::{QuerySource, Read, ReadOutcome, Subscription, Update, Watch};
use tidemark_protocol::node::{
    self, DatabaseInfo, DatabaseList, DatabaseStatus, DeletedDatabase, ListDatabases, NodeStatus,
    OperationResult, Role,
};
use tidemark_protocol::render::ValueForm;
use tidemark_protocol::{
    Admin, Bookmark, Call, DatabaseId, Execute, Executed, Failure, FailureKind, Health, Lists,
    LocalId, Names, NodeId, Sql,
};
use tidemark_test_gateway::server::Apis;
use tidemark_tests::{Api, Description, Operation};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::AllApis;

const TOKEN: &str = "secret";
const DATABASE: &str = "0192f3a4-5b6c-7d8e-9fa0-b1c2d3e4f506";
/// This route takes no UUID, and needs a token with a template.
const FIRST_USE: &str = "/tidemark/v1/databases/{database}";

/// A node that has one database and fails at everything in one way.
#[derive(Debug)]
struct Failing(FailureKind);

impl Failing {
    fn fail<T>(&self) -> Result<T, Failure> {
        let failure = Failure::new(self.0, "as the test wants it");
        let later = [
            FailureKind::Stale,
            FailureKind::Overloaded,
            FailureKind::Unavailable,
            FailureKind::Damaged,
        ];
        if later.contains(&self.0) {
            return Err(failure.retry_after(Duration::from_secs(1)));
        }
        Err(failure)
    }
}

#[async_trait]
impl QuerySource for Failing {
    async fn read(&self, _: Read) -> Result<ReadOutcome, Failure> {
        self.fail()
    }

    fn subscribe(&self, _: DatabaseId, _: ValueForm) -> Option<Box<dyn Subscription>> {
        Some(Box::new(Self(self.0)))
    }
}

#[async_trait]
impl Subscription for Failing {
    fn watch(&mut self, _: Watch) -> Result<(), Failure> {
        self.fail()
    }

    fn unwatch(&mut self, _: u64) {}

    fn reach(&mut self, _: Bookmark) -> Result<(), Failure> {
        self.fail()
    }

    async fn next(&mut self) -> Update {
        std::future::pending().await
    }
}

#[async_trait]
impl ChangeSource for Failing {
    async fn open(&self, _: DatabaseId, _: ChangesRequest) -> Result<OpenOutcome, Failure> {
        self.fail()
    }
}

#[async_trait]
impl Sql for Failing {
    async fn execute(&self, _: Execute) -> Result<Executed, Failure> {
        self.fail()
    }
}

#[async_trait]
impl Admin for Failing {
    async fn perform(
        &self,
        _: Call,
        operation: node::Operation,
    ) -> Result<OperationResult, Failure> {
        if matches!(
            operation,
            node::Operation::Export(..) | node::Operation::BookmarkAt(..)
        ) {
            return Err(Failure::new(FailureKind::Unavailable, "not offered"));
        }
        self.fail()
    }
}

#[async_trait]
impl Lists for Failing {
    async fn database(&self, _: &str) -> Result<Option<DatabaseInfo>, Failure> {
        if self.0 == FailureKind::NoDatabase {
            return Ok(None);
        }
        self.fail()
    }

    async fn databases(&self, _: ListDatabases) -> Result<DatabaseList, Failure> {
        self.fail()
    }

    async fn statuses(&self, _: Option<LocalId>, _: usize) -> Vec<(LocalId, DatabaseStatus)> {
        panic!("as the test wants it")
    }

    async fn deleted(&self, _: Call, _: Option<&str>) -> Result<Vec<DeletedDatabase>, Failure> {
        self.fail()
    }
}

impl Names for Failing {
    fn resolve(&self, _: &str) -> Option<DatabaseId> {
        let there = self.0 != FailureKind::NoDatabase;
        there.then(|| DATABASE.parse().expect("a UUID"))
    }
}

#[async_trait]
impl Health for Failing {
    async fn summary(&self) -> NodeStatus {
        panic!("as the test wants it")
    }

    fn upstream(&self) -> Option<String> {
        let gone = self.0 == FailureKind::Unavailable;
        gone.then(|| "http://127.0.0.1:9".to_owned())
    }

    fn ready(&self) -> Result<(), Failure> {
        if self.0 == FailureKind::Unavailable {
            return self.fail();
        }
        Ok(())
    }
}

/// Nothing is random and no time passes.
struct FixedHost;

impl Random for FixedHost {
    fn bytes16(&self) -> [u8; 16] {
        [1; 16]
    }
}

impl Clock for FixedHost {
    fn unix_ms(&self) -> u64 {
        0
    }
}

/// Serves a mock node that fails with `kind`.
async fn serve(kind: FailureKind, key: &SigningKey) -> Api {
    let mut config = GatewayConfig::new(Identity {
        node: NodeId(1),
        region: "WEUR".parse().expect("a region"),
        role: Role::Primary,
    });
    config.changes = Some(Arc::new(Failing(kind)));
    config.queries = Some(Arc::new(Failing(kind)));
    if kind != FailureKind::Forbidden {
        config.keyring.set_tokens(vec![TOKEN.to_owned()]);
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, key.public_pem()).expect("write the key");
        config
            .keyring
            .set_keys(TokenKeys::read(file.path()).expect("a key"));
    }
    let mut sizes = Sizes::default();
    if kind == FailureKind::Overloaded {
        sizes.requests = 0;
    }
    if kind == FailureKind::TooLarge {
        config.limits = Limits {
            body_bytes_max: 1,
            ..config.limits
        };
    }
    let environment = Environment {
        consensus_runtime: tidemark_host::ConsensusRuntime::default(),
        budget: Budget::new(sizes),
        threads: Arc::new(ThreadPool::new(Pool::new(1))),
        clock: Arc::new(FixedHost),
        random: Arc::new(FixedHost),
        connector: Arc::new(TcpConnector),
        disk: Arc::new(SystemDisk),
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let router = tidemark_gateway::router(
        Arc::new(Failing(kind)),
        &config,
        environment,
        prometheus_client::registry::Registry::default(),
        AllApis::START,
    );
    let stop = CancellationToken::new();
    tokio::spawn(tidemark_gateway::serve(
        listener,
        router,
        stop,
        ServeConfig::default(),
    ));
    Api::new(&format!("http://{address}"))
}

/// The path of an operation, on the test database or on a missing one, depending on `kind`.
fn path(operation: &Operation, kind: FailureKind) -> String {
    if operation.path == FIRST_USE {
        return FIRST_USE.replace("{database}", "tenant");
    }
    let either = |is, one, other| if kind == is { one } else { other };
    let takes_uuid = operation.path.contains("/erasures/");
    let database = either(
        FailureKind::NoDatabase,
        if takes_uuid { DATABASE } else { "nope" },
        DATABASE,
    );
    let account = either(FailureKind::BadRequest, "a%20b", "acc");
    let path = operation.path.replace("{database}", database);
    let path = path.replace("{secret}", &"0".repeat(32));
    let path = path.replace("{node}", &"0".repeat(16));
    let path = path.replace("{account}", account);
    let path = path
        .replace("{generation}", "1")
        .replace("{from}/{to}", "1/2");
    if kind == FailureKind::BadRequest && path.ends_with("/database") {
        return format!("{path}?page=none");
    }
    if operation.method == Method::GET && (path.ends_with("/query") || path.ends_with("/live")) {
        return format!("{path}?sql=SELECT+1");
    }
    if path.ends_with("/restore_if") {
        let newest = "00000001-00000000-00000029-04ab3c5d0000000000000abcd1e2f304";
        return format!("{path}?timestamp=1&if_bookmark={newest}");
    }
    if path.ends_with("/compare") {
        return format!("{path}?from=1.1");
    }
    if path.ends_with("/restore") || path.ends_with("/preview") {
        return format!("{path}?timestamp=1");
    }
    path
}

fn body(operation: &Operation, kind: FailureKind) -> String {
    if kind == FailureKind::BadRequest {
        return "{".to_owned();
    }
    let database = if kind == FailureKind::NoDatabase {
        "../nope"
    } else {
        DATABASE
    };
    let graphql = format!(
        "{{ viewer {{ accounts {{ d1StorageAdaptiveGroups(filter: {{ databaseId: \"{database}\" }}) \
         {{ max {{ databaseSizeBytes }} }} }} }} }}"
    );
    if operation.path.ends_with("/v1/execute") {
        return r#"{"stmt":{"sql":"SELECT 1"}}"#.to_owned();
    }
    match operation.path.rsplit('/').next() {
        Some("database" | "branch") => r#"{"name":"shop"}"#.to_owned(),
        Some("databases") => r#"{"name":"tenant","template":"shop"}"#.to_owned(),
        Some("graphql") => json!({ "query": graphql }).to_string(),
        Some("import") => r#"{"action":"poll","current_bookmark":"x"}"#.to_owned(),
        Some("export") => r#"{"output_format":"polling"}"#.to_owned(),
        Some("{database}") => r#"{"read_replication":{"mode":"auto"}}"#.to_owned(),
        Some("pipeline") => {
            r#"{"requests":[{"type":"execute","stmt":{"sql":"SELECT 1"}}]}"#.to_owned()
        }
        Some("cursor" | "batch") => {
            r#"{"batch":{"steps":[{"stmt":{"sql":"SELECT 1"}}]}}"#.to_owned()
        }
        Some("revert" | "revert_preview") => r#"{"transaction":"1.1"}"#.to_owned(),
        Some("move") => r#"{"cell":1}"#.to_owned(),
        Some("remains") => {
            let database = json!({ "name": "shop", "uuid": DATABASE });
            json!({ "database": database, "is_erased": true, "erased": [], "branches": [], "local_ids": [] }).to_string()
        }
        Some("revoked") => r#"{"id":"0123"}"#.to_owned(),
        _ => r#"{"sql":"SELECT 1"}"#.to_owned(),
    }
}

/// Sends a request that makes `operation` fail with `kind`.
async fn provoke(operation: &Operation, kind: FailureKind) -> tidemark_tests::Reply {
    let key = SigningKey::generate();
    let api = serve(kind, &key).await;
    let mut bearer = format!("Bearer {TOKEN}");
    if operation.path == FIRST_USE {
        let members = [("read", json!(["*"])), ("template", json!("shop"))];
        bearer = format!("Bearer {}", key.sign_with(&Claims::default(), &members));
    }
    let named = if kind == FailureKind::NoDatabase {
        "nope"
    } else {
        DATABASE
    };
    let headers = [
        (
            FailureKind::Forbidden,
            ("origin", "http://elsewhere.example"),
        ),
        (FailureKind::BadRequest, ("tidemark-deadline", "soon")),
        (FailureKind::BadBookmark, ("x-d1-bookmark", "garbage")),
        (FailureKind::Deadline, ("tidemark-deadline", "0ms")),
    ];
    let headers = headers.into_iter().filter(|(of, _)| *of == kind);
    let mut headers: Vec<_> = headers.map(|(_, header)| header).collect();
    headers.push(("x-d1-database-id", named));
    headers.push(("x-namespace", named));
    if kind != FailureKind::Unauthenticated {
        headers.push(("authorization", &bearer));
    }
    let (method, path) = (operation.method.clone(), path(operation, kind));
    let body = match method {
        Method::GET => String::new(),
        _ => body(operation, kind),
    };
    let reply = api.send(method, &path, &headers, body).await;
    reply.expect("the node answers")
}

/// Errors that the mock node cannot produce.
const ELSEWHERE: [(&str, &str); 6] = [
    // Upload errors, which the gateway's own tests cover.
    ("/tidemark/v1/uploads/{secret}", "deadline"),
    ("/tidemark/v1/uploads/{secret}", "too_large"),
    ("/tidemark/v1/uploads/{secret}", "internal"),
    // Disk errors.
    ("/tidemark/v1/audit", "internal"),
    ("/tidemark/v1/usage", "deadline"),
    ("/tidemark/v1/usage", "unavailable"),
];

#[tokio::test]
async fn every_failure_that_is_described_occurs() {
    let description = Description::of_this_build();
    let (mut provoked, mut wrong) = (0, Vec::new());
    for operation in description.operations() {
        let path = operation.path.as_str();
        if path.starts_with(tidemark_protocol::cell::CELL_PATH) {
            continue; // Has no kinds: the tests of whole cells ask there.
        }
        if path.starts_with("/tidemark/v1/apps/") {
            continue; // Needs named statements: the suite `changes` compares the answers of real nodes.
        }
        for (status, kinds) in description.answers(operation) {
            if kinds.is_empty() && status >= 400 && path != "/ready" {
                wrong.push(format!("{operation:?} {status}: no kinds"));
            }
            for name in kinds {
                if ELSEWHERE.contains(&(path, name.as_str())) {
                    continue;
                }
                let kind = FailureKind::from_name(&name).expect("a kind of failure");
                let of_a_link = (status, kind) == (404, FailureKind::BadRequest);
                let way = if of_a_link {
                    FailureKind::NoDatabase
                } else {
                    kind
                };
                let reply = provoke(operation, way).await;
                let code = u64::from(kind.code());
                let coded = !reply.json["errors"].is_array() || reply.error().0 == code;
                if (reply.status, reply.header("tidemark-failure"), coded)
                    != (status, Some(&*name), true)
                {
                    let got = format!("{} {}", reply.status, reply.text);
                    wrong.push(format!("{operation:?} {status} {name}: {got}"));
                }
                wrong.extend(description.check(&operation.method, path, &reply).err());
                provoked += 1;
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(provoked > 100, "{provoked} failures");
}

#[tokio::test]
async fn node_that_is_not_ready_answers_as_described() {
    let api = serve(FailureKind::Unavailable, &SigningKey::generate()).await;
    let reply = api.get("/ready").await.expect("the node answers");
    assert_eq!(reply.status, 503);
    let checked = Description::of_this_build().check(&Method::GET, "/ready", &reply);
    assert_eq!(checked, Ok(()));
}
