//! A node behind a proxy: path prefixes, compressed answers, and requests that never reach the node.

use std::io::Write as _;
use std::time::Duration;

use axum::Router;
use axum::http::HeaderMap;
use flate2::Compression;
use flate2::write::GzEncoder;
use tidemark_client::{Client, Error, FailureKind};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::mock_server::{MockServer, Reply, dead_url, silent_server};

const WAIT: Duration = Duration::from_secs(10);

#[tokio::test]
async fn requests_discovery_and_links_stay_below_the_prefix() {
    let server = MockServer::start((0..20).map(|_| Reply::rows("", &["n"], &["[1]"]))).await;
    let url = format!("{}/db/", server.url());
    let client = Client::builder(&url).nearest().build().unwrap();
    client.look_around().await;
    client.database("s").exec("SELECT 1").await.unwrap();

    let node = Client::builder(&url).build_for_node(WAIT).unwrap();
    let inner = format!("{}/tidemark/v1", dead_url());
    let (link, null) = (format!("{inner}/uploads/a"), "/dev/null");
    let file = std::fs::File::open(null).unwrap();
    node.upload(&link, file, 0, |_| ()).await.unwrap();
    let link = format!("{inner}/downloads/b");
    node.download(&link, null.as_ref(), |_, _| ())
        .await
        .unwrap();

    let requests = server.requests();
    let paths = requests.iter().map(|it| it.uri.path().strip_prefix("/db"));
    let paths: Vec<&str> = paths.map(Option::unwrap).collect();
    for end in [
        "/ready",
        "/v1/cluster",
        "/s/raw",
        "/uploads/a",
        "/downloads/b",
    ] {
        assert!(paths.iter().any(|path| path.ends_with(end)), "{paths:?}");
    }
}

/// Starts a server that gives this compressed answer to a client that asks for gzip.
async fn compressing(body: Vec<u8>) -> String {
    let (listener, url) = silent_server().await;
    let answer = move |headers: HeaderMap| async move {
        assert_eq!(headers["accept-encoding"], "gzip");
        ([("content-encoding", "gzip")], body)
    };
    tokio::spawn(axum::serve(listener, Router::new().fallback(answer)).into_future());
    url
}

#[tokio::test]
async fn compressed_answer_is_read_whole_and_within_the_limit_or_not_at_all() {
    let rows: Vec<String> = (0..30_000).map(|n| format!("[{}]", n % 7)).collect();
    let rows = rows.join(",");
    let text = format!(r#"{{"result":[{{"results":{{"columns":["n"],"rows":[{rows}]}}}}]}}"#);
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    let body = encoder.finish().unwrap();
    let read = async |body: &[u8], limit| {
        let builder = Client::builder(compressing(body.to_vec()).await);
        let client = builder.answer_bytes_max(limit).backoff(WAIT, WAIT).build();
        let database = client.unwrap().database("s");
        database.prepare("SELECT").all::<i64>().await
    };
    let rows = read(&body, text.len()).await.unwrap().rows;
    assert!(rows.into_iter().eq((0..30_000).map(|n| n % 7)));
    let too_long = read(&body, text.len() - 1).await;
    assert!(matches!(too_long, Err(Error::Decode { .. })));
    let cut = read(&body[..body.len() - 1], text.len()).await;
    assert!(matches!(cut, Err(Error::Unknown { .. })));
}

/// Sends a write of `bytes` bytes to a proxy that reads its beginning, answers, and hangs up.
async fn cut_off(bytes: usize, answer: &'static str) -> Error {
    let (listener, url) = silent_server().await;
    tokio::spawn(async move {
        let (mut connection, _) = listener.accept().await.unwrap();
        assert!(connection.read(&mut [0; 4096]).await.unwrap() > 0);
        connection.write_all(answer.as_bytes()).await.unwrap();
    });
    let client = Client::builder(url).backoff(WAIT, WAIT).build().unwrap();
    let write = client.database("s").exec("x".repeat(bytes));
    write.await.unwrap_err()
}

#[tokio::test]
async fn request_that_a_proxy_refuses_or_cuts_short_has_failed() {
    let half = "HTTP/1.1 413 Too Large\r\ncontent-length: 99\r\n\r\nhalf";
    assert_eq!(cut_off(1, half).await.kind(), Some(FailureKind::TooLarge));
    assert!(!cut_off(16 << 20, "").await.may_have_happened());
    assert!(cut_off(1, "").await.may_have_happened());
}

#[cfg(feature = "tls")]
#[tokio::test]
async fn request_whose_handshake_never_ends_has_failed() {
    let (_listener, url) = silent_server().await;
    let builder = Client::builder(url.replace("http:", "https:"));
    let client = builder
        .deadline(Duration::from_millis(100))
        .build()
        .unwrap();
    let error = client.database("s").exec("INSERT").await.unwrap_err();
    assert!(!error.may_have_happened(), "{error}");
}
