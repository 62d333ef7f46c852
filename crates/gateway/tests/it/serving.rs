//! Connections: kept, bounded, drained.

use std::sync::Arc;
use std::time::Duration;

use tidemark_gateway::ServeConfig;
use tidemark_protocol::node::Role;
use tidemark_test_gateway::double::{Double, Reply};
use tidemark_test_gateway::server::{WAIT_MAX, in_time, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::Server;

const HEALTH: &str = "GET /health HTTP/1.1\r\nhost: localhost\r\n\r\n";

async fn start(serving: ServeConfig) -> Server {
    Server::start_as(Double::leading(), Role::Primary, |_| {}, serving).await
}

/// Reads one answer to [`HEALTH`].
async fn healthy(stream: &mut TcpStream) -> bool {
    let mut seen = Vec::new();
    while !seen.ends_with(b"\r\n\r\nok") {
        let mut chunk = [0; 1024];
        match in_time(stream.read(&mut chunk)).await {
            Ok(0) | Err(_) => return false,
            Ok(got) => seen.extend_from_slice(&chunk[..got]),
        }
    }
    true
}

#[tokio::test]
async fn stop_closes_idle_connections_and_waits_for_busy_ones() {
    let server = start(ServeConfig::default()).await;
    let mut idle = server.connect().await;
    idle.write_all(HEALTH.as_bytes()).await.unwrap();
    assert!(healthy(&mut idle).await);

    server.node.script([Reply::Hang]);
    let ask = server
        .query(r#"{"sql":"x"}"#)
        .header("tidemark-deadline", "100ms");
    let busy = tokio::spawn(ask.send());
    until(|| !server.node.executed().is_empty()).await;
    server.stop.cancel();

    assert_eq!(in_time(idle.read(&mut [0; 1])).await.unwrap(), 0);
    busy.await.unwrap().failure(424, 7904, "unknown");
    in_time(server.ended).await.unwrap();
}

/// Requests `path`, and returns the response's status line and headers.
async fn head(stream: &mut TcpStream, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut seen = Vec::new();
    while !seen.windows(4).any(|end| end == b"\r\n\r\n") {
        let mut chunk = [0; 1024];
        let got = in_time(stream.read(&mut chunk)).await;
        let got = got.unwrap();
        assert_ne!(got, 0, "closed after {:?}", String::from_utf8_lossy(&seen));
        seen.extend_from_slice(&chunk[..got]);
    }
    String::from_utf8(seen).unwrap()
}

/// During shutdown, clients get time to switch nodes before their connections are closed.
#[tokio::test]
async fn stop_sends_everybody_elsewhere_before_it_closes() {
    let server = start(ServeConfig {
        farewell: WAIT_MAX,
        ..ServeConfig::default()
    })
    .await;
    let mut kept = server.connect().await;
    let before = head(&mut kept, "/ready").await;
    assert!(before.starts_with("HTTP/1.1 200"), "{before}");
    assert!(!before.contains("connection: close"), "{before}");
    server.stop.cancel();
    let goodbye = head(&mut kept, "/health").await;
    assert!(goodbye.starts_with("HTTP/1.1 200"), "{goodbye}");
    assert!(goodbye.contains("connection: close"), "{goodbye}");
    let mut rest = Vec::new();
    let closed = in_time(kept.read_to_end(&mut rest)).await;
    closed.unwrap();
    // New connections still get a response during the grace period.
    let mut late = server.connect().await;
    let refused = head(&mut late, "/ready").await;
    assert!(refused.starts_with("HTTP/1.1 503"), "{refused}");
}

#[tokio::test]
async fn stop_cuts_what_does_not_finish() {
    let drain = Duration::from_millis(50);
    let server = start(ServeConfig {
        drain,
        ..ServeConfig::default()
    })
    .await;
    server.node.script([Reply::Hang]);
    let mut busy = server.connect().await;
    let request = "POST /client/v4/accounts/a/d1/database/shop/query HTTP/1.1\r\nhost: localhost\r\n\
                   tidemark-deadline: 120s\r\ncontent-length: 11\r\n\r\n{\"sql\":\"x\"}";
    busy.write_all(request.as_bytes()).await.unwrap();
    until(|| !server.node.executed().is_empty()).await;
    server.stop.cancel();
    in_time(server.ended).await.unwrap();
    let mut rest = Vec::new();
    let _ = in_time(busy.read_to_end(&mut rest)).await;
    assert!(rest.is_empty());
}

#[tokio::test]
async fn connection_over_the_bound_waits_until_another_has_had_an_answer() {
    let server = Server::leading_within(|sizes| sizes.connections = 1).await;
    let mut first = server.connect().await;
    let mut second = server.connect().await;
    second.write_all(HEALTH.as_bytes()).await.unwrap();
    let early = timeout(Duration::from_millis(50), second.read(&mut [0; 1])).await;
    assert!(early.is_err(), "served beyond the bound");
    first.write_all(HEALTH.as_bytes()).await.unwrap();
    let mut answer = String::new();
    in_time(first.read_to_string(&mut answer)).await.unwrap();
    assert!(answer.contains("connection: close\r\n"), "{answer}");
    drop(first);
    assert!(healthy(&mut second).await);
}

#[tokio::test]
async fn connection_that_sends_no_request_is_closed() {
    let head_wait = Duration::from_millis(50);
    let server = start(ServeConfig {
        head_wait,
        ..ServeConfig::default()
    })
    .await;
    let mut silent = server.connect().await;
    let mut slow = server.connect().await;
    slow.write_all(b"GET /health HT").await.unwrap();
    for stream in [&mut silent, &mut slow] {
        let mut rest = Vec::new();
        let _ = in_time(stream.read_to_end(&mut rest)).await;
        assert!(!rest.ends_with(b"ok"));
    }
}

#[tokio::test]
async fn client_that_takes_nothing_of_its_answer_is_cut_off() {
    let write_wait = Duration::from_millis(50);
    let server = start(ServeConfig {
        write_wait,
        ..ServeConfig::default()
    })
    .await;
    // More than the sockets hold.
    let results = bytes::Bytes::from(vec![b' '; 64 << 20]);
    server.node.script([Reply::Answer(results)]);
    let mut stream = server.connect().await;
    let request = "POST /client/v4/accounts/a/d1/database/shop/query HTTP/1.1\r\nhost: localhost\r\n\
                   content-length: 11\r\n\r\n{\"sql\":\"x\"}";
    stream.write_all(request.as_bytes()).await.unwrap();
    let cut = async {
        // A write fails once the server has closed its end.
        while stream.write_all(b" ").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    in_time(cut).await;
}

#[tokio::test]
async fn pipelined_requests_are_answered_in_order() {
    let server = start(ServeConfig::default()).await;
    let last = "GET /nowhere HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n";
    let all = server.exchange(&[HEALTH, last].concat()).await;
    let statuses: Vec<_> = all
        .lines()
        .filter(|line| line.contains("HTTP/1.1"))
        .collect();
    assert_eq!(statuses.len(), 2, "{all}");
    assert!(
        statuses[0].contains("HTTP/1.1 200") && all.contains("HTTP/1.1 404"),
        "{all}"
    );
}

/// A client gives up its connection on `absent`, so a node must not say that of a request that runs here or may run elsewhere.
#[tokio::test]
async fn health_says_whether_a_request_to_the_nodes_own_url_runs() {
    let server = Server::leading_with(|config| config.urls = vec!["http://own/".to_owned()]).await;
    let id = "11111111-2222-4333-8444-555555555555";
    let ask = |url: &str| server.get(&format!("/health?request={id}&url={url}"));
    let gate = Arc::new(Semaphore::new(0));
    server
        .node
        .script([Reply::Held(Arc::clone(&gate), "[]".into())]);
    let query = server.query(r#"{"sql":"select 1"}"#);
    let asking = tokio::spawn(query.header("tidemark-request-id", id).send());
    until(|| !server.node.executed().is_empty()).await;
    assert_eq!(ask("http://own").await.text(), "running");
    gate.add_permits(1);
    asking.await.unwrap().result();
    assert_eq!(ask("http://own").await.text(), "absent");
    assert_eq!(ask("http://balancer").await.text(), "ok");
}

/// A pool would otherwise send its next request, perhaps another tenant's, into a connection that the node has closed.
#[tokio::test]
async fn refusal_before_the_body_keeps_the_connection_or_says_that_it_closes() {
    let server = start(ServeConfig::default()).await;
    let refused = |bytes: usize| {
        format!("POST /none HTTP/1.1\r\nhost: localhost\r\ncontent-length: {bytes}\r\n\r\n")
    };
    let mut kept = server.connect().await;
    // hyper by itself reads only what has arrived with the head.
    let request = refused(200_000) + &" ".repeat(200_000) + HEALTH;
    in_time(kept.write_all(request.as_bytes())).await.unwrap();
    assert!(healthy(&mut kept).await);

    for bytes in [10, 100 << 20] {
        let (mut closed, mut answer) = (server.connect().await, String::new());
        closed.write_all(refused(bytes).as_bytes()).await.unwrap();
        in_time(closed.read_to_string(&mut answer)).await.unwrap();
        assert!(answer.contains("connection: close"), "{answer}");
    }
}
