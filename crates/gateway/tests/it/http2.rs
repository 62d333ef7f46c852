//! HTTP/2 over TLS has the same limits and the same graceful shutdown as HTTP/1.1.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tidemark_gateway::ServeConfig;
use tidemark_net::{Certificate, PlainHttp, TlsListener, Trust};
use tidemark_protocol::changes::Since;
use tidemark_protocol::node::Role;
use tidemark_test_gateway::changes::{CHANGES, Script, fill_buffers};
use tidemark_test_gateway::double::{Double, Reply};
use tidemark_test_gateway::server::{DATABASES, Serving, WAIT_MAX, in_time, until};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::Server;

const SHORT: Duration = Duration::from_millis(50);

async fn start(change: impl FnOnce(&mut ServeConfig)) -> (Server, Trust) {
    start_with(|serving| change(&mut serving.0), Arc::default()).await
}

async fn start_with(change: impl FnOnce(&mut Serving), script: Arc<Script>) -> (Server, Trust) {
    let files = tempfile::tempdir().unwrap();
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let (chain, key) = (files.path().join("chain"), files.path().join("key"));
    std::fs::write(&chain, made.cert.pem()).unwrap();
    std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let certificate = Certificate::open(chain.clone(), key).unwrap();
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let listener = TlsListener::new(socket, &certificate, PlainHttp::Nobody, None);
    let mut serving = Serving::default();
    change(&mut serving);
    let server = Server::start_on(
        listener,
        Double::leading(),
        Role::Primary,
        |config| config.changes = Some(script),
        serving,
    );
    (server, Trust::file(chain).unwrap())
}

async fn encrypted(server: &Server, trust: &Trust, protocol: &[u8]) -> TlsStream<TcpStream> {
    let mut config = trust.client_config();
    config.alpn_protocols = vec![b"http/1.1".to_vec(), protocol.to_vec()];
    let name = "localhost".try_into().unwrap();
    let stream = TlsConnector::from(Arc::new(config)).connect(name, server.connect().await);
    let stream = in_time(stream).await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(protocol));
    stream
}

async fn connect(server: &Server, trust: &Trust) -> SendRequest<Body> {
    let io = TokioIo::new(encrypted(server, trust, b"h2").await);
    let mut builder = Builder::new(TokioExecutor::new());
    builder.initial_stream_window_size(64 << 10);
    let (client, connection) = builder.handshake(io).await.unwrap();
    tokio::spawn(connection);
    client
}

type Pending = JoinHandle<hyper::Result<Response<Incoming>>>;

/// Sends a query, and returns once the node has it.
async fn query(server: &Server, client: &mut SendRequest<Body>, reply: Reply) -> Pending {
    let before = server.node.executed().len();
    server.node.script([reply]);
    let request = Request::post(format!("https://localhost{DATABASES}/shop/query"));
    let pending = client.send_request(request.body(r#"{"sql":"x"}"#.into()).unwrap());
    until(|| server.node.executed().len() > before).await;
    tokio::spawn(pending)
}

/// Returns the length of a successful answer, or `None` if it broke off.
async fn length(pending: Pending) -> Option<usize> {
    let response = in_time(pending).await.unwrap().ok()?;
    assert_eq!(response.status(), 200);
    let body = in_time(to_bytes(Body::new(response.into_body()), usize::MAX)).await;
    body.ok().map(|body| body.len())
}

async fn list(client: &mut SendRequest<Body>, host: &str) -> u16 {
    let request = Request::get(format!("https://{host}{DATABASES}"));
    let response = client.send_request(request.body(Body::empty()).unwrap());
    in_time(response).await.unwrap().status().as_u16()
}

fn large() -> Bytes {
    vec![b' '; 1 << 20].into()
}

#[tokio::test]
async fn authority_counts_as_the_host_and_websockets_use_the_same_port() {
    let (server, trust) = start(|_| {}).await;
    let mut client = connect(&server, &trust).await;
    assert_eq!(list(&mut client, "localhost").await, 200);
    assert_eq!(list(&mut client, "rebound.example").await, 403);
    let stream = encrypted(&server, &trust, b"http/1.1").await;
    let socket = tokio_tungstenite::client_async("wss://localhost/db/shop/", stream);
    assert_eq!(in_time(socket).await.unwrap().1.status(), 101);
}

#[tokio::test]
async fn refused_request_may_finish_its_body() {
    let (server, trust) = start(|_| {}).await;
    let mut client = connect(&server, &trust).await;
    // More than the window holds, so the client reaches the end only if the node reads.
    let (finished, end) = oneshot::channel();
    let last = stream::once(async {
        finished
            .send(())
            .map(|()| Bytes::new())
            .map_err(|()| "gone")
    });
    let body = Body::from_stream(stream::repeat(Ok(large())).take(6).chain(last));
    let request = Request::post("https://localhost/nowhere")
        .body(body)
        .unwrap();
    assert_eq!(
        in_time(client.send_request(request))
            .await
            .unwrap()
            .status(),
        404
    );
    in_time(end).await.unwrap();
}

#[tokio::test]
async fn streams_run_side_by_side_up_to_the_bound() {
    let two = |Serving(_, sizes): &mut Serving| (sizes.connections, sizes.http2_streams) = (2, 2);
    let (server, trust) = start_with(two, Arc::default()).await;
    let mut client = connect(&server, &trust).await;
    for _ in 0..3 {
        drop(query(&server, &mut client, Reply::Hang).await);
    }
    assert_eq!(list(&mut client, "localhost").await, 429);
    let mut other = connect(&server, &trust).await;
    assert_eq!(list(&mut other, "localhost").await, 200);
}

#[tokio::test]
async fn stalled_answer_is_dropped_and_a_slow_statement_beside_it_is_not() {
    let (server, trust) = start(|serving| serving.write_wait = SHORT).await;
    let mut client = connect(&server, &trust).await;
    let release = Arc::new(Semaphore::new(0));
    let slow = query(
        &server,
        &mut client,
        Reply::Held(release.clone(), "[]".into()),
    )
    .await;
    let results = large();
    let stalled = query(&server, &mut client, Reply::Answer(results.clone())).await;
    until(|| results.is_unique()).await;
    assert_eq!(length(stalled).await, None);
    release.add_permits(1);
    assert!(length(slow).await.is_some());
}

#[tokio::test]
async fn idle_and_silent_connections_are_closed() {
    let (server, trust) = start(|serving| serving.head_wait = SHORT).await;
    let mut silent = encrypted(&server, &trust, b"h2").await;
    let idle = connect(&server, &trust).await;
    until(|| idle.is_closed()).await;
    let _ = in_time(silent.read_to_end(&mut Vec::new())).await;
}

#[tokio::test]
async fn stop_waits_for_busy_streams_but_not_for_silent_clients() {
    let (server, trust) = start(|serving| serving.drain = 2 * WAIT_MAX).await;
    let _silent = encrypted(&server, &trust, b"h2").await;
    let idle = connect(&server, &trust).await;
    let mut client = connect(&server, &trust).await;
    let release = Arc::new(Semaphore::new(0));
    let busy = query(&server, &mut client, Reply::Held(release.clone(), large())).await;
    server.stop.cancel();
    until(|| idle.is_closed()).await;
    release.add_permits(1);
    assert!(length(busy).await > Some(large().len()));
    in_time(server.ended).await.unwrap();
}

#[tokio::test]
async fn stop_cuts_streams_that_do_not_finish() {
    let (server, trust) = start(|serving| serving.drain = SHORT).await;
    let mut client = connect(&server, &trust).await;
    let busy = query(&server, &mut client, Reply::Hang).await;
    server.stop.cancel();
    in_time(server.ended).await.unwrap();
    assert_eq!(length(busy).await, None);
}

#[tokio::test]
async fn streams_of_changes_leave_the_places_of_queries_and_do_not_delay_a_stop() {
    let script = Arc::<Script>::default();
    let change = |Serving(config, sizes): &mut Serving| {
        config.drain = Duration::from_secs(600);
        (sizes.connections, sizes.http2_streams) = (1, 1);
    };
    let (server, trust) = start_with(change, Arc::clone(&script)).await;
    let mut client = connect(&server, &trust).await;
    let mut unread = Vec::new();
    for _ in 0..3 {
        let request = Request::get(format!("https://localhost{CHANGES}")).body(Body::empty());
        unread.push(
            in_time(client.send_request(request.unwrap()))
                .await
                .unwrap(),
        );
        fill_buffers(&script.stream(Since::Now).await);
    }
    assert_eq!(list(&mut client, "localhost").await, 200);
    assert_eq!(
        list(&mut connect(&server, &trust).await, "localhost").await,
        200
    );
    server.stop.cancel();
    in_time(server.ended).await.unwrap();
}
