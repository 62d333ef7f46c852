//! The client on connections in memory.

use std::sync::atomic::{AtomicUsize, Ordering};

use http_body_util::Full;
use tidemark_host::Connecting;
use tokio::io::{
    AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, WriteHalf, duplex, join, split,
};

use super::*;

const OPTIONS: HttpOptions = HttpOptions {
    connect_wait: Duration::from_millis(50),
    idle_max: Duration::from_secs(30),
    idle_count_max: 1,
};
const WITHIN: Duration = Duration::from_secs(5);

/// A server at the other end of each connection that answers every request with these bytes, and counts connections.
struct Server {
    answer: &'static str,
    connections: AtomicUsize,
}

impl Connector for Server {
    fn connect<'a>(&'a self, to: &'a Address) -> Connecting<'a> {
        Box::pin(async move {
            match &*to.host {
                "nobody" => return Err(io::ErrorKind::ConnectionRefused.into()),
                "nowhere" => std::future::pending().await,
                "far" => tokio::time::sleep(OPTIONS.connect_wait / 2).await,
                _ => {}
            }
            self.connections.fetch_add(1, Ordering::Relaxed);
            let (here, there) = duplex(4096);
            tokio::spawn(serve(there, self.answer));
            Ok(Box::new(here) as Box<dyn Io>)
        })
    }
}

async fn serve(mut stream: DuplexStream, answer: &'static str) {
    let mut request = Vec::new();
    while stream
        .read_buf(&mut request)
        .await
        .is_ok_and(|read| read > 0)
    {
        if request.ends_with(b"?") {
            request.clear();
            if answer.is_empty() {
                std::future::pending::<()>().await;
            }
            let _ = stream.write_all(answer.as_bytes()).await;
        }
    }
}

async fn ask(server: &Arc<Server>, host: &str) -> Result<Bytes, HttpError> {
    let connector = Arc::clone(server) as Arc<dyn Connector>;
    let client = HttpClient::new(connector, OPTIONS);
    let request = || {
        let request = Request::post(format!("http://{host}/path"));
        let body = Full::new(Bytes::from_static(b"really?"));
        request.body(body).expect("a request")
    };
    let first = client.exchange(request(), WITHIN, 4).await?;
    let second = client.exchange(request(), WITHIN, 4).await?;
    assert_eq!(first.body(), second.body());
    Ok(second.into_body())
}

fn server(answer: &'static str) -> Arc<Server> {
    let connections = AtomicUsize::new(0);
    Arc::new(Server {
        answer,
        connections,
    })
}

#[tokio::test(start_paused = true)]
async fn answers_come_on_one_kept_connection() {
    let server = server("HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nyes");
    let answer = ask(&server, "here").await;
    assert_eq!(answer.expect("an answer"), "yes");
    assert_eq!(server.connections.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn a_crowd_of_requests_shares_the_first_connections() {
    let server = server("HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nyes");
    let client = HttpClient::new(Arc::clone(&server) as Arc<dyn Connector>, OPTIONS);
    let mut crowd = tokio::task::JoinSet::new();
    for _ in 0..10 * CONNECTING_MAX {
        let client = client.clone();
        let request = Request::post("http://far/").body(Full::new(Bytes::from_static(b"?")));
        let request = request.expect("a request");
        crowd.spawn(async move { client.exchange(request, WITHIN, 4).await });
    }
    assert!(crowd.join_all().await.iter().all(Result::is_ok));
    tokio::time::sleep(WITHIN).await;
    // Each of the first connections has passed its turn to a request that was still waiting.
    assert!(server.connections.load(Ordering::Relaxed) <= 2 * CONNECTING_MAX);
}

/// The kind of error shows whether a request may have been executed.
#[tokio::test(start_paused = true)]
async fn failures_say_how_far_the_request_came() {
    let long = server("HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nmaybe");
    let error = ask(&long, "here").await.expect_err("too long");
    assert!(matches!(error, HttpError::TooLong { max: 4 }), "{error:?}");

    let error = ask(&long, "nobody").await.expect_err("refused");
    assert!(error.is_connect(), "{error:?}");
    assert_eq!(error.io_kind(), Some(io::ErrorKind::ConnectionRefused));

    let error = ask(&long, "nowhere").await.expect_err("no connection");
    assert!(error.is_connect(), "{error:?}");
    assert_eq!(error.io_kind(), Some(io::ErrorKind::TimedOut));

    let silent = server("");
    let error = ask(&silent, "here").await.expect_err("silence");
    assert!(matches!(error, HttpError::Timeout { .. }), "{error:?}");

    let strange = server("hello\r\n\r\n");
    let error = ask(&strange, "here").await.expect_err("no HTTP");
    assert!(matches!(error, HttpError::Broken(_)), "{error:?}");
}

/// A NAT before a server. It forgets all connections whenever `restarts` grows.
struct Nat {
    server: Arc<Server>,
    restarts: Arc<AtomicUsize>,
}

impl Connector for Nat {
    fn connect<'a>(&'a self, to: &'a Address) -> Connecting<'a> {
        Box::pin(async move {
            let (reader, writer) = split(self.server.connect(to).await?);
            let writer = NatWriter {
                writer,
                restarts_before: self.restarts.load(Ordering::Relaxed),
                restarts: Arc::clone(&self.restarts),
            };
            Ok(Box::new(join(reader, writer)) as Box<dyn Io>)
        })
    }
}

struct NatWriter {
    writer: WriteHalf<Box<dyn Io>>,
    restarts_before: usize,
    restarts: Arc<AtomicUsize>,
}

impl AsyncWrite for NatWriter {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.restarts.load(Ordering::Relaxed) > self.restarts_before {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        Pin::new(&mut self.writer).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[tokio::test(start_paused = true)]
async fn request_after_a_dead_connection_gets_a_new_one() {
    let server = server("HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nyes");
    let restarts = Arc::new(AtomicUsize::new(0));
    let nat = Nat {
        server: Arc::clone(&server),
        restarts: Arc::clone(&restarts),
    };
    let options = HttpOptions {
        idle_count_max: 2,
        ..OPTIONS
    };
    let client = HttpClient::new(Arc::new(nat), options);
    let ask = || {
        let request = Request::post("http://here/").body(Full::new(Bytes::from_static(b"?")));
        client.exchange(request.expect("a request"), WITHIN, 4)
    };
    tokio::try_join!(ask(), ask()).expect("two answers");
    tokio::time::sleep(WITHIN).await;
    assert_eq!(server.connections.load(Ordering::Relaxed), 2);

    restarts.fetch_add(1, Ordering::Relaxed);
    let error = ask().await.expect_err("a dead connection");
    assert!(error.is_dead_connection(), "{error:?}");
    ask().await.expect("an answer on a new connection");
}

#[tokio::test(start_paused = true)]
async fn pool_of_an_unused_server_is_evicted() {
    let server = server("HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nyes");
    let client = HttpClient::new(server, OPTIONS);
    for url in ["http://old/", "http://recent/", "http://new/"] {
        let request = Request::post(url).body(Full::new(Bytes::from_static(b"?")));
        let answer = client.exchange(request.expect("a request"), WITHIN, 4);
        answer.await.expect("an answer");
        tokio::time::sleep(OPTIONS.idle_max * 2 / 3).await;
    }
    assert!(!client.pools.discard("old"));
    assert!(client.pools.discard("recent"));
}
