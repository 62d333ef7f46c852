//! The monitoring endpoints: status, verification, readiness and metrics.

use reqwest::Method;
use serde_json::json;
use tidemark_test_gateway::double::{KNOWN, bookmark};
use tidemark_test_gateway::server::DATABASES;

use crate::tests::Server;

#[tokio::test]
async fn status_is_the_nodes_own_account() {
    let server = Server::leading().await;
    let result = server.get("/tidemark/v1/status").await.result();
    assert_eq!(result["region"], "WEUR");
    assert_eq!(result["role"], "primary");
    assert_eq!(result["databases"][0]["uuid"], KNOWN);
    assert_eq!(result["databases"][0]["position"]["seq"], 41);
}

#[tokio::test]
async fn verify_takes_a_uuid_a_name_or_the_catalogue() {
    let server = Server::leading().await;
    for name in [KNOWN, "shop", "catalogue"] {
        let path = format!("/tidemark/v1/databases/{name}/verify");
        let result = server.post(&path, "").await.result();
        let checksum = bookmark().claimed().checksum.0;
        assert_eq!(
            (&result["intact"], &result["computed"]),
            (&json!(true), &json!(checksum))
        );
    }
    for name in ["nope", "00000000-0000-0000-0000-000000000000"] {
        let path = format!("/tidemark/v1/databases/{name}/verify");
        server
            .post(&path, "")
            .await
            .failure(404, 7404, "no_database");
    }
}

#[tokio::test]
async fn readiness_follows_the_node_and_health_does_not() {
    let server = Server::leading().await;
    let got = server.get("/ready").await;
    assert_eq!(got.status, 200);
    // A client can check which node has this address before it sends a token.
    let signature = "WEUR/primary/00000000000000a1";
    assert_eq!(got.header("tidemark-served-by"), Some(signature));
    assert_eq!(got.header("tidemark-cluster"), Some("00000000000000c1"));
    server.node.not_ready();
    let got = server.get("/ready").await;
    assert_eq!(got.failure(503, 7905, "unavailable"), "still recovering");
    let got = server.get("/health").await;
    assert_eq!((got.status.as_u16(), got.text()), (200, "ok"));
}

#[tokio::test]
async fn metrics_count_requests_by_route_and_status() {
    let server = Server::leading().await;
    server.query(r#"{"sql":"select 1"}"#).await;
    server.query("{}").await;
    server.get("/nowhere").await;
    let got = server.get("/metrics").await;
    let text = got.text();
    for line in [
        r#"tidemark_http_requests_total{route="query",status="200"} 1"#,
        r#"tidemark_http_requests_total{route="query",status="400"} 1"#,
        r#"tidemark_http_requests_total{route="other",status="404"} 1"#,
        r#"tidemark_http_request_duration_seconds_count{route="query"} 2"#,
        "tidemark_http_requests_in_flight 0",
        "tidemark_http_forwarded_total 0",
    ] {
        assert!(text.contains(line), "{line} is not in\n{text}");
    }
    let one = server.get("/metrics?family=tidemark_http_requests");
    let one = one.await;
    let samples = one.text().lines().filter(|line| !line.starts_with('#'));
    assert_eq!(samples.count(), 3, "{}", one.text());
}

#[tokio::test]
async fn node_that_is_not_ready_does_not_say_what_does_not_exist() {
    let server = Server::leading().await;
    server.node.forget_databases();
    server.node.not_ready();
    let one = format!("{DATABASES}/shop");
    for ask in [
        server.query(r#"{"sql":"select 1"}"#),
        server.get(&one),
        server.ask(Method::DELETE, &one),
        server.post("/tidemark/v1/databases/shop/verify", ""),
    ] {
        ask.await.failure(503, 7905, "unavailable");
    }
}

#[tokio::test]
async fn metrics_come_in_the_format_that_the_collector_accepts() {
    let server = Server::leading().await;
    let accepted = |accept| server.get("/metrics").header("accept", accept).send();
    for openmetrics in [
        "*/*",
        "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3,*/*;q=0.1",
    ] {
        assert!(accepted(openmetrics).await.text().ends_with("# EOF\n"));
    }
    let got = accepted("text/plain; version=0.0.4").await;
    assert_eq!(
        got.header("content-type"),
        Some("text/plain; version=0.0.4; charset=utf-8")
    );
    assert!(
        got.text()
            .contains("# TYPE tidemark_http_forwarded_total counter\n")
    );
    assert!(!got.text().contains("# EOF"));
}
