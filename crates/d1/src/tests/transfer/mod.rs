//! Import and export over the wire, as D1's tools do them. This file has the fixture that the tests share.

mod export;
mod import;
mod links;
mod spool;
mod upload;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use md5::{Digest, Md5};
use reqwest::Method;
use serde_json::{Value, json};
use tidemark_gateway::{GatewayConfig, ServeConfig, Spool, SpoolConfig};
use tidemark_host::TempDir;
use tidemark_host::budget::{Budget, Sizes};
use tidemark_protocol::dump::DumpOptions;
use tidemark_protocol::node::Role;
use tidemark_protocol::{Execute, Failure, FailureKind, RequestId, Rules};
use tidemark_test_gateway::double::{Double, KNOWN, Reply, bookmark};
use tidemark_test_gateway::server::{DATABASES, TestResponse};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use crate::tests::Server;

const SQL: &str = "CREATE TABLE t (a); INSERT INTO t VALUES ('ü');";
const NOT_IMPORTING: &str = "Not currently importing anything.";

/// A server with a spool.
struct World {
    server: Server,
    directory: TempDir,
}

impl std::ops::Deref for World {
    type Target = Server;

    fn deref(&self) -> &Server {
        &self.server
    }
}

impl World {
    async fn leading() -> Self {
        Self::with(Double::leading(), |_| {}, |_| {}).await
    }

    /// Starts a node that forwards all requests to `leader`.
    async fn behind(leader: &Server) -> Self {
        let node = Double::following(&leader.base);
        node.forward_all();
        Self::with(node, |_| {}, |_| {}).await
    }

    async fn with(
        node: Double,
        bounds: impl FnOnce(&mut SpoolConfig),
        change: impl FnOnce(&mut GatewayConfig),
    ) -> Self {
        let directory = TempDir::new().unwrap();
        let mut config = SpoolConfig::new(directory.path().join("spool"));
        bounds(&mut config);
        let spool = Spool::open(config).unwrap();
        let change = |config: &mut GatewayConfig| {
            config.spool = Some(spool);
            change(config);
        };
        let server = Server::start_as(node, Role::Primary, change, ServeConfig::default()).await;
        Self { server, directory }
    }

    async fn import(&self, body: Value) -> Value {
        self.import_got(body).await.result()
    }

    async fn import_got(&self, body: Value) -> TestResponse {
        let path = format!("{DATABASES}/shop/import");
        self.post(&path, body.to_string()).await
    }

    async fn init(&self, file: &[u8]) -> Value {
        self.import(json!({ "action": "init", "etag": etag(file) }))
            .await
    }

    async fn ingest(&self, file: &[u8]) -> Value {
        let (etag, filename) = (etag(file), filename(file));
        self.import(json!({ "action": "ingest", "etag": etag, "filename": filename }))
            .await
    }

    /// Polls the job of this report.
    async fn poll(&self, report: &Value) -> Value {
        self.poll_at(report["at_bookmark"].as_str().expect("a job"))
            .await
    }

    async fn poll_at(&self, at: &str) -> Value {
        self.import(json!({ "action": "poll", "current_bookmark": at }))
            .await
    }

    /// Calls `init`, and uploads the file to the returned URL.
    async fn upload(&self, file: &[u8]) -> TestResponse {
        let invited = self.init(file).await;
        let url = invited["upload_url"].as_str().expect("a link");
        self.put(url, file.to_vec()).await
    }

    async fn put(&self, url: &str, file: Vec<u8>) -> TestResponse {
        let path = url.strip_prefix(&self.base).expect("it leads back");
        self.ask_with(Method::PUT, path, file).await
    }

    async fn export(&self, body: Value) -> Value {
        let path = format!("{DATABASES}/shop/export");
        self.post(&path, body.to_string()).await.result()
    }

    fn spooled(&self) -> usize {
        let files = std::fs::read_dir(self.directory.path().join("spool"));
        files.unwrap().count()
    }

    /// Waits until the spool has `count` files.
    async fn has_files(&self, count: usize) {
        let there = async {
            while self.spooled() != count {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let waited = tokio::time::timeout(tidemark_test_gateway::server::WAIT_MAX, there).await;
        assert!(waited.is_ok(), "{} files, not {count}", self.spooled());
    }

    /// Returns the files that the node was asked to run.
    fn scripts(&self) -> Vec<Execute> {
        let mut executed = self.node.executed();
        executed.retain(|execute| execute.rules == Rules::Script);
        executed
    }
}

fn etag(file: &[u8]) -> String {
    let hash: [u8; 16] = Md5::digest(file).into();
    format!("{:032x}", u128::from_be_bytes(hash))
}

fn filename(file: &[u8]) -> String {
    format!("{KNOWN}.{}.sql", etag(file))
}

fn ran(num_queries: u64) -> Bytes {
    let meta = json!({ "duration": 1.5, "rows_read": 1, "rows_written": 2, "size_after": 8192 });
    let element =
        json!({ "results": [], "success": true, "meta": meta, "num_queries": num_queries });
    Bytes::from(json!([element]).to_string())
}

/// Gives the spool a budget with some sizes changed.
fn resize(config: &mut SpoolConfig, change: impl FnOnce(&mut Sizes)) {
    let mut sizes = Sizes::default();
    change(&mut sizes);
    config.budget = Budget::new(sizes);
}
