//! `GET dump`: who answers it, and that a dump which broke off never looks whole.

use bytes::Bytes;
use tidemark_gateway::{GatewayConfig, Spool, SpoolConfig};
use tidemark_host::TempDir;
use tidemark_host::budget::{Budget, Sizes};
use tidemark_protocol::{Failure, FailureKind, ReadContract};
use tidemark_test_gateway::double::{Double, Reply, bookmark};
use tidemark_test_gateway::server::WAIT_MAX;

use crate::tests::Server;

const TABLE: Bytes = Bytes::from_static(b"CREATE TABLE t(a);\n");
const WHOLE: &str = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCREATE TABLE t(a);\nCOMMIT;\n";

/// A server whose spool holds `spool_bytes`.
async fn start(node: Double, spool_bytes: usize) -> (Server, TempDir) {
    start_with_tokens(node, spool_bytes, Vec::new()).await
}

async fn start_with_tokens(
    node: Double,
    spool_bytes: usize,
    tokens: Vec<String>,
) -> (Server, TempDir) {
    let directory = TempDir::new().unwrap();
    let config = SpoolConfig {
        budget: Budget::new(Sizes {
            spool_bytes,
            ..Sizes::default()
        }),
        ..SpoolConfig::new(directory.path().join("spool"))
    };
    let spool = Spool::open(config).unwrap();
    let change = |config: &mut GatewayConfig| {
        config.spool = Some(spool);
        config.keyring.set_tokens(tokens);
    };
    (Server::start_with(node, change).await, directory)
}

#[tokio::test]
async fn a_dump_is_one_transaction_and_as_fresh_as_a_read_of_its_client() {
    let (server, _spool) = start(Double::leading(), 1 << 20).await;
    server.node.script_exports(vec![Reply::Answer(TABLE); 3]);
    let got = server.get("/db/shop/dump").await;
    assert_eq!((got.status.as_u16(), got.text()), (200, WHOLE));
    let named = server.get("/dump?preserve_row_ids=true");
    let named = named.header("x-namespace", "shop");
    let named = named.header("x-d1-bookmark", &bookmark().to_string());
    assert_eq!(named.await.text(), WHOLE);
    let recent = server.get("/db/shop//dump");
    let recent = recent.header("tidemark-read", "max-staleness=1s");
    assert_eq!(recent.await.text(), WHOLE);

    let reads: Vec<_> = server.node.executed().iter().map(|ran| ran.read).collect();
    let expected = [
        ReadContract::FirstPrimary,
        ReadContract::Bookmark(bookmark()),
        ReadContract::FirstUnconstrained,
    ];
    assert_eq!(reads, expected);
    let exported = server.node.exported();
    let rowids: Vec<_> = exported.iter().map(|it| it.keeps_rowids).collect();
    assert_eq!(rowids, [false, true, false]);
}

#[tokio::test]
async fn a_node_that_is_behind_sends_the_leaders_dump() {
    let (leader, _spool) = start(Double::leading(), 1 << 20).await;
    leader.node.script_exports([Reply::Answer(TABLE)]);
    let behind = Double::following(&leader.base);
    behind.forward_all();
    // Set a token, because a node without tokens rejects foreign `Host` headers.
    let tokens = |config: &mut GatewayConfig| config.keyring.set_tokens(vec!["secret".to_owned()]);
    let behind = Server::start_with(behind, tokens).await;
    let ask = behind.get("/dump?preserve_row_ids=true");
    let ask = ask.header("authorization", "Bearer secret");
    let got = ask.header("host", "shop.db.example.org").await;
    assert_eq!(got.text(), WHOLE);
    assert!(leader.node.exported()[0].keeps_rowids);
}

#[tokio::test]
async fn an_early_failure_has_a_status() {
    let (server, _spool) = start(Double::leading(), 1 << 20).await;
    let busy = Failure::new(FailureKind::Overloaded, "4 exports are running");
    server.node.script_exports([Reply::Fail(busy)]);
    let got = server.get("/db/shop/dump").await;
    assert_eq!(got.status.as_u16(), 429);
    assert_eq!(got.json()["error"], "4 exports are running");
    let unknown = server.get("/db/other/dump").await;
    assert_eq!(unknown.status.as_u16(), 404);
    let past = format!("at={}", bookmark());
    let past = server.get("/db/shop/dump").header("tidemark-read", &past);
    assert_eq!(past.await.status.as_u16(), 400);
}

#[tokio::test]
async fn a_late_failure_breaks_the_connection_and_commits_nothing() {
    let (leader, _spool) = start(Double::leading(), 1100 << 10).await;
    let behind = Double::following(&leader.base);
    behind.forward_all();
    let behind = Server::start(behind).await;
    // The double writes seven bytes at a time, so the spool fills within a statement.
    let text = Bytes::from(format!("SELECT '{}';\n", "x".repeat(689)).repeat(2000));
    leader.node.script_exports(vec![Reply::Answer(text); 2]);
    let client = reqwest::Client::builder().no_proxy().timeout(WAIT_MAX * 6);
    let client = client.build().unwrap();
    for server in [&leader, &behind] {
        let ask = client.get(format!("{}/db/shop/dump", server.base));
        let mut answer = ask.send().await.unwrap();
        assert_eq!(answer.status().as_u16(), 200);
        let mut text = Vec::new();
        let error = loop {
            match answer.chunk().await {
                Ok(Some(piece)) => text.extend_from_slice(&piece),
                Ok(None) => panic!("the answer ended in order"),
                Err(error) => break error,
            }
        };
        assert!(!error.is_timeout(), "{error}");
        let text = String::from_utf8(text).unwrap();
        assert!(!text.contains("COMMIT"));
        assert!(text.contains("';\nROLLBACK; -- this dump is incomplete: "));
    }
}

#[tokio::test]
async fn over_http_1_0_a_late_failure_has_a_status_too() {
    let tokens = || vec!["secret".to_owned()];
    let (leader, _spool) = start_with_tokens(Double::leading(), 1100 << 10, tokens()).await;
    let behind = Double::following(&leader.base);
    behind.forward_all();
    let (behind, _its_spool) = start_with_tokens(behind, 8 << 20, tokens()).await;
    let text = Bytes::from("BEGIN;\n".repeat(200_000));
    let request =
        "GET /db/shop/dump HTTP/1.0\r\nhost: localhost\r\nauthorization: Bearer secret\r\n\r\n";
    for (server, status) in [(&leader, "HTTP/1.0 429"), (&behind, "HTTP/1.0 503")] {
        leader.node.script_exports([Reply::Answer(text.clone())]);
        let refused = server.exchange(request).await;
        assert!(refused.starts_with(status), "{refused:.200}");
        leader.node.script_exports([Reply::Answer(TABLE)]);
        let whole = server.exchange(request).await;
        let length = format!("content-length: {}\r\n", WHOLE.len());
        assert!(whole.ends_with(WHOLE) && whole.contains(&length), "{whole}");
        leader
            .node
            .script_exports([Reply::Answer(text.slice(..7000))]);
        let takes_gzip = request.replace("host:", "accept-encoding: gzip\r\nhost:");
        let long = server.exchange(&takes_gzip).await;
        assert!(
            long.ends_with("COMMIT;\n") && long.contains("content-length: 7"),
            "{long:.300}"
        );
    }
}
