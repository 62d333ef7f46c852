//! Runs a gateway in front of a mock node, and sends requests to it.

use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::registry::Registry;
use reqwest::header::HeaderMap;
use reqwest::{Method, StatusCode};
use serde_json::Value;
use tidemark_gateway::{GatewayConfig, Identity, ServeConfig, StartApi, router, serve};
use tidemark_host::budget::{Budget, Pool, Sizes};
use tidemark_host::{Environment, SystemDisk, TcpConnector, ThreadPool};
use tidemark_net::Listen;
use tidemark_protocol::NodeId;
use tidemark_protocol::crc::{MessageCrc, body_crc};
use tidemark_protocol::env::{Clock, Random};
use tidemark_protocol::node::Role;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::double::Double;

/// Longest wait for anything that must happen.
pub const WAIT_MAX: Duration = Duration::from_secs(10);

pub const DATABASES: &str = "/client/v4/accounts/a1/d1/database";

#[derive(Default)]
struct Counting(AtomicU64);

impl Random for Counting {
    fn bytes16(&self) -> [u8; 16] {
        u128::from(self.0.fetch_add(1, Ordering::Relaxed) + 1).to_be_bytes()
    }
}

/// Every request runs at this moment: 2026-01-01T00:30:00Z.
pub const NOW_MS: u64 = 1_767_227_400_000;

struct StoppedClock;

impl Clock for StoppedClock {
    fn unix_ms(&self) -> u64 {
        NOW_MS
    }
}

/// Names the APIs that a test's server has.
pub trait Apis {
    const START: &[StartApi];
}

pub struct Server<A> {
    pub budget: Arc<Budget>,
    pub node: Arc<Double>,
    pub base: String,
    pub stop: CancellationToken,
    pub ended: JoinHandle<()>,
    client: reqwest::Client,
    apis: PhantomData<A>,
}

/// A server's timeouts, and the sizes of its budget.
#[derive(Default)]
pub struct Serving(pub ServeConfig, pub Sizes);

impl From<ServeConfig> for Serving {
    fn from(config: ServeConfig) -> Self {
        Self(config, Sizes::default())
    }
}

/// Returns the default, with some sizes changed.
pub fn within(change: impl FnOnce(&mut Sizes)) -> Serving {
    let mut serving = Serving::default();
    change(&mut serving.1);
    serving
}

impl<A: Apis> Server<A> {
    pub async fn leading_within(change: impl FnOnce(&mut Sizes)) -> Self {
        Self::start_as(Double::leading(), Role::Primary, |_| {}, within(change)).await
    }

    pub async fn leading() -> Self {
        Self::start(Double::leading()).await
    }

    pub async fn leading_with(change: impl FnOnce(&mut GatewayConfig)) -> Self {
        Self::start_with(Double::leading(), change).await
    }

    /// Starts a leader that requires the token `secret`.
    pub async fn locked() -> Self {
        let tokens = vec!["secret".to_owned()];
        Self::leading_with(|config| config.keyring.set_tokens(tokens)).await
    }

    pub async fn replica_of(upstream: &str) -> Self {
        let node = Double::following(upstream);
        Self::start_as(node, Role::Replica, |_| {}, ServeConfig::default()).await
    }

    pub async fn start(node: Double) -> Self {
        Self::start_as(node, Role::Primary, |_| {}, ServeConfig::default()).await
    }

    pub async fn start_with(node: Double, change: impl FnOnce(&mut GatewayConfig)) -> Self {
        Self::start_as(node, Role::Primary, change, ServeConfig::default()).await
    }

    pub async fn start_as(
        node: Double,
        role: Role,
        change: impl FnOnce(&mut GatewayConfig),
        serving: impl Into<Serving>,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self::start_on(listener, node, role, change, serving)
    }

    pub fn start_on(
        listener: impl Listen,
        node: Double,
        role: Role,
        change: impl FnOnce(&mut GatewayConfig),
        serving: impl Into<Serving>,
    ) -> Self {
        tidemark_net::install_crypto_provider();
        let node = Arc::new(node);
        let (id, region) = match role {
            Role::Primary => (0xa1, "WEUR"),
            Role::Replica => (0xb2, "APAC"),
        };
        let identity = Identity {
            node: NodeId(id),
            region: region.parse().unwrap(),
            role,
        };
        let Serving(serving, sizes) = serving.into();
        let budget = Budget::new(sizes);
        let mut config = GatewayConfig::new(identity);
        change(&mut config);
        let environment = Environment {
            consensus_runtime: tidemark_host::ConsensusRuntime::default(),
            budget: Arc::clone(&budget),
            threads: Arc::new(ThreadPool::new(Pool::new(1))),
            clock: Arc::new(StoppedClock),
            random: Arc::new(Counting::default()),
            connector: Arc::new(TcpConnector),
            disk: Arc::new(SystemDisk),
        };
        let base = format!("http://{}", listener.local_address().unwrap());
        let stop = CancellationToken::new();
        let router = router(
            node.clone(),
            &config,
            environment,
            Registry::default(),
            A::START,
        );
        let ended = tokio::spawn(serve(listener, router, stop.clone(), serving));
        let client = reqwest::Client::builder().no_proxy().build().unwrap();
        Self {
            budget,
            node,
            base,
            stop,
            ended,
            client,
            apis: PhantomData,
        }
    }

    pub async fn connect(&self) -> TcpStream {
        let address = self.base.trim_start_matches("http://");
        TcpStream::connect(address).await.unwrap()
    }

    /// Sends these bytes on a connection of their own, and reads until the server closes it.
    pub async fn exchange(&self, request: &str) -> String {
        let mut stream = self.connect().await;
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        in_time(stream.read_to_string(&mut answer)).await.unwrap();
        answer
    }

    pub fn ask(&self, method: Method, path: &str) -> TestRequest {
        TestRequest(self.client.request(method, format!("{}{path}", self.base)))
    }

    pub fn get(&self, path: &str) -> TestRequest {
        self.ask(Method::GET, path)
    }

    pub fn ask_with(
        &self,
        method: Method,
        path: &str,
        body: impl Into<reqwest::Body>,
    ) -> TestRequest {
        let TestRequest(request) = self.ask(method, path);
        TestRequest(request.body(body))
    }

    pub fn post(&self, path: &str, body: impl Into<reqwest::Body>) -> TestRequest {
        self.ask_with(Method::POST, path, body)
    }

    /// `POST …/database/shop/query`.
    pub fn query(&self, body: impl Into<reqwest::Body>) -> TestRequest {
        self.post(&format!("{DATABASES}/shop/query"), body)
    }
}

/// Returns the URL of a closed port.
pub fn dead_url() -> String {
    // The port stays bound, or the server of another test could get it.
    let socket = Box::leak(Box::new(tokio::net::TcpSocket::new_v4().unwrap()));
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    format!("http://{}", socket.local_addr().unwrap())
}

/// Awaits `work`, and panics after `WAIT_MAX`.
pub async fn in_time<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_MAX, work).await.unwrap()
}

pub async fn until(mut condition: impl FnMut() -> bool) {
    in_time(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await
}

/// A request that is sent when it is awaited.
pub struct TestRequest(reqwest::RequestBuilder);

impl TestRequest {
    pub fn header(self, name: &str, value: &str) -> Self {
        Self(self.0.header(name, value))
    }

    pub fn header_bytes(self, name: &str, value: &[u8]) -> Self {
        Self(self.0.header(name, value))
    }

    pub fn body(self, body: impl Into<reqwest::Body>) -> Self {
        Self(self.0.body(body))
    }

    /// Adds the headers with which another node would forward the request.
    pub fn forwarded(self) -> Self {
        let request = self.0.header("tidemark-forwarded-by", "00000000000000c3");
        let (client, request) = request.build_split();
        let mut request = request.unwrap();
        let body = request.body().and_then(reqwest::Body::as_bytes);
        let body = body_crc([body.unwrap_or_default()]);
        let words = [request.method().as_str(), request.url().path()];
        let headers = request.headers().iter();
        let headers = headers.map(|(name, value)| (name.as_str(), value.as_bytes()));
        let guard = MessageCrc::of(&words, headers, Some(body)).to_string();
        let guard = guard.parse().unwrap();
        request.headers_mut().insert("tidemark-guard", guard);
        Self(reqwest::RequestBuilder::from_parts(client, request))
    }

    pub async fn send(self) -> TestResponse {
        let answer = in_time(self.0.send()).await.unwrap();
        let (status, headers) = (answer.status(), answer.headers().clone());
        let body = in_time(answer.bytes()).await.unwrap();
        TestResponse {
            status,
            headers,
            body: body.to_vec(),
        }
    }
}

impl IntoFuture for TestRequest {
    type Output = TestResponse;
    type IntoFuture = Pin<Box<dyn Future<Output = TestResponse> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

#[derive(Debug)]
pub struct TestResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

impl TestResponse {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }

    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("{error}: {:?}", String::from_utf8_lossy(&self.body)))
    }

    /// The `result` of a success.
    #[track_caller]
    pub fn result(&self) -> Value {
        let mut json = self.json();
        assert_eq!(
            (self.status, &json["success"]),
            (StatusCode::OK, &Value::Bool(true)),
            "{json}"
        );
        assert_eq!(self.header("content-type"), Some("application/json"));
        assert_eq!(json["errors"], Value::Array(vec![]));
        assert_eq!(json["messages"], Value::Array(vec![]));
        json["result"].take()
    }

    /// Asserts a complete error envelope with this status, code and kind. Returns its message.
    #[track_caller]
    pub fn failure(&self, status: u16, code: u32, kind: &str) -> String {
        let json = self.json();
        let error = &json["errors"][0];
        let got = (
            self.status.as_u16(),
            error["code"].as_u64(),
            self.header("tidemark-failure"),
        );
        assert_eq!(got, (status, Some(u64::from(code)), Some(kind)), "{json}");
        assert_eq!(self.header("content-type"), Some("application/json"));
        assert!(self.header("tidemark-served-by").is_some(), "{self:?}");
        assert_eq!(json["success"], Value::Bool(false));
        assert_eq!(json["result"], Value::Null);
        assert_eq!(json["messages"], Value::Array(vec![]));
        assert_eq!(json["errors"].as_array().unwrap().len(), 1);
        error["message"].as_str().unwrap().to_owned()
    }
}
