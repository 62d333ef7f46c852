//! A mock server that sends scripted responses and records the requests.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{WebSocket, WebSocketUpgrade};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::Response;
use axum::routing::get;
use futures_util::{StreamExt as _, stream};
use tidemark_client::{Client, ClientBuilder};
use tokio::net::TcpListener;
use tokio::sync::{Notify, oneshot, watch};

/// What the server does with one request.
pub(crate) enum Reply {
    /// Sends this response.
    Answer {
        status: u16,
        headers: Vec<(&'static str, String)>,
        body: String,
    },
    /// Sends the inner reply once the test notifies.
    AnswerAfter(Arc<Notify>, Box<Reply>),
    /// Drops the connection without a response.
    Disconnect,
    /// Sends success headers and half a body.
    Truncated,
    /// Sends success headers with this bookmark and half a body, and then stalls.
    Stall(String),
    /// Sends success headers and the first string, and once notified the second. If that is `None`, the connection breaks.
    InTwoParts(String, Arc<Notify>, Option<String>),
    /// Never answers.
    Silence,
    /// Accepts a WebSocket, and hands it to the test.
    Socket(oneshot::Sender<WebSocket>),
}

impl Reply {
    /// A success: one statement with `rows`, each a JSON array, under `columns`.
    pub(crate) fn rows(bookmark: &str, columns: &[&str], rows: &[&str]) -> Self {
        let columns = serde_json::to_string(columns).unwrap();
        let body = format!(
            r#"{{"result":[{{"results":{{"columns":{columns},"rows":[{}]}},"success":true,
            "meta":{{"served_by":"tidemark","served_by_region":"WEUR","served_by_primary":true,
            "duration":1.5,"changes":1,"last_row_id":7,"changed_db":true,"size_after":4096,
            "rows_read":2,"rows_written":1,"timings":{{"sql_duration_ms":1.5}}}}}}],
            "success":true,"errors":[],"messages":[]}}"#,
            rows.join(",")
        );
        Self::Answer {
            status: 200,
            headers: Vec::new(),
            body,
        }
        .with("x-d1-bookmark", bookmark)
        .with("tidemark-served-by", "WEUR/primary/0000000000000001")
    }

    /// An error response in a node's format.
    pub(crate) fn failure(status: u16, kind: &str, code: u32, message: &str) -> Self {
        let body = format!(
            r#"{{"result":null,"success":false,"messages":[],
            "errors":[{{"code":{code},"message":"{message}"}}]}}"#
        );
        Self::Answer {
            status,
            headers: Vec::new(),
            body,
        }
        .with("tidemark-failure", kind)
    }

    /// A response without Tidemark's headers, as a proxy would send.
    pub(crate) fn foreign(status: u16, body: &str) -> Self {
        Self::Answer {
            status,
            headers: Vec::new(),
            body: body.to_owned(),
        }
    }

    /// Adds a header to the answer.
    pub(crate) fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        if let Self::Answer { headers, .. } = &mut self {
            headers.push((name, value.into()));
        }
        self
    }
}

/// A request as it arrived.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) method: Method,
    pub(crate) uri: Uri,
    pub(crate) headers: HeaderMap,
    pub(crate) body: String,
}

impl Request {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }
}

/// A running server. It answers 400 once its script is over.
pub(crate) struct MockServer {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    script: Mutex<VecDeque<Reply>>,
    asked: Mutex<Vec<Request>>,
    /// Number of health checks received.
    health_checks: watch::Sender<usize>,
    identity: Mutex<Identity>,
    map: Mutex<Option<String>>,
    ready_checks: AtomicUsize,
    map_requests: AtomicUsize,
    saw_a_token: AtomicBool,
}

/// The identity that `/ready` reports, and its delay.
#[derive(Clone, Default)]
struct Identity {
    served_by: String,
    cluster: String,
    late: Duration,
}

impl MockServer {
    pub(crate) async fn start(script: impl IntoIterator<Item = Reply>) -> Self {
        let shared = Arc::new(Shared {
            script: Mutex::new(script.into_iter().collect()),
            ..Shared::default()
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let router = Router::new()
            .route("/health", get(live))
            .route("/ready", get(ready))
            .route("/tidemark/v1/cluster", get(map))
            .fallback(serve)
            .with_state(Arc::clone(&shared));
        tokio::spawn(async move { axum::serve(listener, router).await });
        Self { address, shared }
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// A client with short waits, so that tests of retries are quick.
    pub(crate) fn client(&self) -> Client {
        quick(Client::builder(self.url())).build().unwrap()
    }

    /// Sets the identity that `/ready` reports, and its delay.
    pub(crate) fn set_identity(&self, served_by: &str, cluster: &str, late: Duration) {
        *self.shared.identity.lock().unwrap() = Identity {
            served_by: served_by.to_owned(),
            cluster: cluster.to_owned(),
            late,
        };
    }

    /// Sets the cluster's map. Until then the server has none.
    pub(crate) fn set_map(&self, map: String) {
        *self.shared.map.lock().unwrap() = Some(map);
    }

    /// Counts the requests for `/ready`.
    pub(crate) fn ready_checks(&self) -> usize {
        self.shared.ready_checks.load(Ordering::Relaxed)
    }

    /// Counts the requests for the map.
    pub(crate) fn map_requests(&self) -> usize {
        self.shared.map_requests.load(Ordering::Relaxed)
    }

    /// Whether a request for `/ready` had a token.
    pub(crate) fn saw_a_token(&self) -> bool {
        self.shared.saw_a_token.load(Ordering::Relaxed)
    }

    /// All requests received so far, in order of arrival.
    pub(crate) fn requests(&self) -> Vec<Request> {
        self.shared.asked.lock().unwrap().clone()
    }

    /// Waits until `count` requests have arrived.
    pub(crate) async fn until_requests(&self, count: usize) {
        let arrived = async {
            while self.shared.asked.lock().unwrap().len() < count {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), arrived)
            .await
            .unwrap();
    }

    /// Waits until `count` health checks have arrived.
    pub(crate) async fn until_health_checks(&self, count: usize) {
        let mut asked = self.shared.health_checks.subscribe();
        let often = asked.wait_for(|asked| *asked >= count);
        let often = tokio::time::timeout(Duration::from_secs(30), often).await;
        drop(often.unwrap().unwrap());
    }
}

async fn live(State(shared): State<Arc<Shared>>) -> &'static str {
    shared.health_checks.send_modify(|count| *count += 1);
    "ok"
}

async fn ready(State(shared): State<Arc<Shared>>, headers: HeaderMap) -> Response {
    shared.ready_checks.fetch_add(1, Ordering::Relaxed);
    if headers.contains_key("authorization") {
        shared.saw_a_token.store(true, Ordering::Relaxed);
    }
    let Identity {
        served_by,
        cluster,
        late,
    } = shared.identity.lock().unwrap().clone();
    tokio::time::sleep(late).await;
    Response::builder()
        .header("tidemark-served-by", served_by)
        .header("tidemark-cluster", cluster)
        .body(Body::from("ready"))
        .unwrap()
}

async fn map(State(shared): State<Arc<Shared>>) -> Response {
    shared.map_requests.fetch_add(1, Ordering::Relaxed);
    let map = shared.map.lock().unwrap().clone();
    let status = if map.is_some() { 200 } else { 404 };
    Response::builder()
        .status(status)
        .body(Body::from(map.unwrap_or_default()))
        .unwrap()
}

/// The bookmark of the state with this sequence number.
pub(crate) fn bookmark(seq: u32) -> String {
    format!("00000001-00000000-{seq:08x}-{:032x}", 0)
}

pub(crate) fn quick(builder: ClientBuilder) -> ClientBuilder {
    builder
        .token("secret")
        .backoff(Duration::from_millis(1), Duration::from_millis(5))
}

/// Advances tokio's clock by `time`. Lets a test expire a call's deadline at a chosen point.
pub(crate) async fn skip(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

/// A listener, and its URL, that accepts connections but never responds, like a frozen node.
pub(crate) async fn silent_server() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    (listener, url)
}

/// URL of a closed port.
pub(crate) fn dead_url() -> String {
    // The port stays bound, or the server of another test could get it.
    let socket = Box::leak(Box::new(tokio::net::TcpSocket::new_v4().unwrap()));
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    format!("http://{}", socket.local_addr().unwrap())
}

async fn serve(
    State(shared): State<Arc<Shared>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
    body: Bytes,
) -> Response {
    let body = String::from_utf8(body.to_vec()).unwrap();
    let reply = {
        // Record the request and take its reply under one lock, so that the nth request gets the nth reply.
        let mut asked = shared.asked.lock().unwrap();
        asked.push(Request {
            method,
            uri,
            headers,
            body,
        });
        shared.script.lock().unwrap().pop_front()
    };
    if let Some(Reply::Socket(test)) = reply {
        return upgrade
            .unwrap()
            .on_upgrade(async |socket| drop(test.send(socket)));
    }
    perform(reply.unwrap_or_else(|| Reply::failure(400, "bad_request", 7400, "script is over")))
        .await
}

async fn perform(reply: Reply) -> Response {
    match reply {
        Reply::Answer {
            status,
            headers,
            body,
        } => {
            let mut response = Response::builder().status(StatusCode::from_u16(status).unwrap());
            for (name, value) in headers {
                response = response.header(name, value);
            }
            response.body(Body::from(body)).unwrap()
        }
        Reply::AnswerAfter(gate, reply) => {
            gate.notified().await;
            Box::pin(perform(*reply)).await
        }
        // Ends the connection's task, and with it the connection, without the panic hook's noise.
        Reply::Disconnect => std::panic::resume_unwind(Box::new("the script says so")),
        Reply::Truncated => {
            let broken = io::Error::from(io::ErrorKind::ConnectionReset);
            let half = stream::iter([Ok(Bytes::from_static(b"{\"result\":[")), Err(broken)]);
            Response::new(Body::from_stream(half))
        }
        Reply::Stall(bookmark) => {
            let half = stream::iter([Ok::<_, !>(Bytes::from_static(b"{\"result\":["))]);
            Response::builder()
                .header("x-d1-bookmark", bookmark)
                .body(Body::from_stream(half.chain(stream::pending())))
                .unwrap()
        }
        Reply::InTwoParts(beginning, gate, rest) => {
            let rest = async move {
                gate.notified().await;
                rest.map(Bytes::from)
                    .ok_or_else(|| io::Error::from(io::ErrorKind::ConnectionReset))
            };
            let parts = stream::iter([Ok(Bytes::from(beginning))]).chain(stream::once(rest));
            Response::new(Body::from_stream(parts))
        }
        Reply::Socket(_) => panic!("a socket cannot wait for a gate"),
        Reply::Silence => std::future::pending::<Result<Response, !>>().await.unwrap(),
    }
}
