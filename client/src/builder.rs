//! How a client is set up.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use reqwest::Url;
use reqwest::header::HeaderValue;
use reqwest::redirect::Policy;
use tidemark_protocol::contract::{DEADLINE_DEFAULT, DEADLINE_MAX};
use tidemark_protocol::env::{Clock, Random};
use tidemark_protocol::{OnMiss, steps_down_from_tls};
use uuid::Uuid;

use crate::client::{Client, Settings};
use crate::error::Error;
use crate::in_doubt::InDoubt;
use crate::node_client::NodeClient;
use crate::nodes::Nodes;
use crate::pools::Pools;
#[cfg(feature = "tls")]
use crate::tls;

/// Account in the paths when none is given. A cluster serves one account whatever its name.
pub const ACCOUNT_DEFAULT: &str = "tidemark";
/// How long one node may take to accept a connection.
pub const CONNECT_WAIT_DEFAULT: Duration = Duration::from_secs(2);
/// The initial retry delay.
pub const BACKOFF_MIN_DEFAULT: Duration = Duration::from_millis(20);
/// The maximum retry delay, unless the server requests a longer one.
pub const BACKOFF_MAX_DEFAULT: Duration = Duration::from_secs(1);
/// The maximum response size. It exceeds the server's default limit, so it only guards against other servers.
pub const ANSWER_BYTES_MAX_DEFAULT: usize = 128 << 20;
/// The time between two rounds of discovery, for a client that asks the nearest node.
pub const LOOK_EVERY_DEFAULT: Duration = Duration::from_secs(10);
/// The minimum discovery interval. A shorter one would overload the nodes.
const DISCOVERY_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Which kind of client is built.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    ToCluster,
    ToNode,
}

/// Sets up a [`Client`].
#[must_use = "a builder does nothing until build() is called"]
#[derive(derive_more::Debug)]
#[debug("ClientBuilder {{ urls: {urls:?}, .. }}")] // Without the token.
pub struct ClientBuilder {
    urls: Vec<String>,
    learned_from: Vec<String>,
    token: Option<String>,
    account: String,
    deadline: Duration,
    connect_wait: Duration,
    on_miss: Option<OnMiss>,
    backoff_min: Duration,
    backoff_max: Duration,
    answer_bytes_max: usize,
    random: Arc<dyn Random>,
    clock: Arc<dyn Clock>,
    nearest: bool,
    look_every: Duration,
    /// The trusted root certificates in PEM. `None` uses the system's.
    #[cfg(feature = "tls")]
    root_certificates: Option<Vec<u8>>,
}

impl Client {
    /// Sets up a client for the node at `url`, such as `http://127.0.0.1:8787`.
    pub fn builder(url: impl Into<String>) -> ClientBuilder {
        ClientBuilder::new(url.into())
    }
}

impl ClientBuilder {
    pub(crate) fn new(url: String) -> Self {
        Self {
            urls: vec![url],
            learned_from: Vec::new(),
            token: None,
            account: ACCOUNT_DEFAULT.to_owned(),
            deadline: DEADLINE_DEFAULT,
            connect_wait: CONNECT_WAIT_DEFAULT,
            on_miss: None,
            backoff_min: BACKOFF_MIN_DEFAULT,
            backoff_max: BACKOFF_MAX_DEFAULT,
            answer_bytes_max: ANSWER_BYTES_MAX_DEFAULT,
            random: Arc::new(SystemRandom),
            clock: Arc::new(SystemClock),
            nearest: false,
            look_every: LOOK_EVERY_DEFAULT,
            #[cfg(feature = "tls")]
            root_certificates: None,
        }
    }

    /// Says that the URLs may come from the answers of these nodes. If one of those has TLS, no other URL may lack it.
    pub fn learned_from(mut self, urls: &[String]) -> Self {
        self.learned_from = urls.to_vec();
        self
    }

    /// Adds a fallback node, used when the earlier ones are unreachable.
    pub fn url(mut self, url: impl Into<String>) -> Self {
        self.urls.push(url.into());
        self
    }

    /// Sends requests to the nearest healthy node of the cluster. Default: only the given nodes are used, in order.
    ///
    /// The client discovers the other nodes from the given ones. While in use, it probes a few in the background every
    /// [`Self::look_every`], and switches to the nearest. A failed node is avoided at once, and for longer if it fails again. Early
    /// requests go to the first given node: [`Client::look_around`] waits for the first discovery round.
    ///
    /// A node's `--advertise` says where clients reach it. The client sends its token to a discovered address only after a probe
    /// has confirmed the node and its cluster. It sends the token unencrypted only if one of the given URLs is `http://`.
    pub fn nearest(mut self) -> Self {
        self.nearest = true;
        self
    }

    /// Sets the discovery interval for [`Self::nearest`]. Jitter varies it by up to 25%. Default 10 s.
    pub fn look_every(mut self, time: Duration) -> Self {
        self.look_every = time;
        self
    }

    /// The bearer token. Default: none is sent.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(token.into());
        self
    }

    /// Trusts only these root certificates (PEM), for a private CA. Default: the system's. Needs the feature `tls`.
    #[cfg(feature = "tls")]
    pub fn root_certificates(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.root_certificates = Some(pem.into());
        self
    }

    /// The account in the paths. Default [`ACCOUNT_DEFAULT`].
    pub fn account(mut self, account: impl Into<String>) -> Self {
        self.account = account.into();
        self
    }

    /// How long a request may take, retries included, unless the request overrides it. Default 10 s.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// How long one node may take to accept a connection before the next is tried. Default 2 s.
    pub fn connect_wait(mut self, wait: Duration) -> Self {
        self.connect_wait = wait;
        self
    }

    /// Sets what a replica does if it does not reach a session's bookmark in time. A request can override this. Default: the
    /// server's, which is to forward to the primary.
    pub fn on_miss(mut self, rule: OnMiss) -> Self {
        self.on_miss = Some(rule);
        self
    }

    /// Sets the minimum and maximum retry delay. The delay doubles, with jitter. Default 20 ms to 1 s.
    pub fn backoff(mut self, min: Duration, max: Duration) -> Self {
        self.backoff_min = min;
        self.backoff_max = max;
        self
    }

    /// Sets the maximum response size in bytes. Default 128 MiB.
    pub fn answer_bytes_max(mut self, bytes: usize) -> Self {
        self.answer_bytes_max = bytes;
        self
    }

    /// Where request ids come from. Default: the operating system's randomness.
    pub fn random(mut self, random: Arc<dyn Random>) -> Self {
        self.random = random;
        self
    }

    /// Sets the wall clock, used to detect that the machine was suspended between retries. Default: the operating system's.
    pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self
    }

    /// Builds the client without sending anything. One error lists all invalid settings.
    pub fn build(self) -> Result<Client, Error> {
        self.build_with(Route::ToCluster)
    }

    /// Builds a client of the first node alone. Each request may take `timeout`.
    ///
    /// This client ignores the proxy variables of the environment. It follows redirects, without its token if the host changes.
    pub fn build_for_node(self, timeout: Duration) -> Result<NodeClient, Error> {
        let client = self.build_with(Route::ToNode)?;
        let url = client.nodes().preferred().to_string();
        Ok(NodeClient {
            client,
            url,
            timeout,
        })
    }

    fn build_with(self, route: Route) -> Result<Client, Error> {
        let mut faults = Vec::new();
        let mut nodes = Vec::with_capacity(self.urls.len());
        for url in &self.urls {
            match base_url(url) {
                Ok(base) if steps_down_from_tls(&self.learned_from, url) => {
                    faults.push(format!("{base} has no TLS, so the token is not sent there"));
                }
                Ok(base) if nodes.contains(&base) => {}
                Ok(base) => nodes.push(base),
                Err(fault) => faults.push(fault),
            }
        }
        let authorization = self.token.as_deref().and_then(|token| {
            let value = HeaderValue::from_str(&format!("Bearer {token}"));
            match value {
                Ok(mut value) => {
                    value.set_sensitive(true);
                    Some(value)
                }
                Err(_) => {
                    faults.push("token has characters that a header cannot hold".to_owned());
                    None
                }
            }
        });
        let account_shaped = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
        if self.account.is_empty() || !self.account.bytes().all(account_shaped) {
            faults.push(format!(
                "account '{}' is not made of ASCII letters, digits, '-' and '_'",
                self.account
            ));
        }
        if self.deadline.is_zero() || self.deadline > DEADLINE_MAX {
            faults.push(format!(
                "deadline {:?} is not in 1ns..={DEADLINE_MAX:?}",
                self.deadline
            ));
        }
        if self.backoff_min.is_zero() || self.backoff_min > self.backoff_max {
            faults.push(format!(
                "backoff from {:?} to {:?} does not grow from above zero",
                self.backoff_min, self.backoff_max
            ));
        }
        if self.look_every < DISCOVERY_INTERVAL_MIN {
            faults.push(format!(
                "a look at the cluster every {:?} is less than {DISCOVERY_INTERVAL_MIN:?} apart",
                self.look_every
            ));
        }
        if !faults.is_empty() {
            return Err(Error::config(faults.join("; ")));
        }

        let http = || {
            let http = reqwest::Client::builder()
                .connect_timeout(self.connect_wait)
                .tcp_nodelay(true)
                // With HTTP/2, retries and health checks would reuse a stalled connection.
                .http1_only()
                // Neither a link nor a redirect may step down from TLS.
                .https_only(nodes.iter().all(|url| url.starts_with("https:")))
                // A node never redirects, and following a redirect could leak the token.
                .redirect(Policy::none())
                .user_agent(concat!("tidemark-client/", env!("CARGO_PKG_VERSION")));
            match route {
                Route::ToCluster => http,
                // A proxy may redirect an upload or download URL to HTTPS. reqwest drops the token if the host or port changes.
                Route::ToNode => http.no_proxy().redirect(Policy::default()),
            }
        };
        #[cfg(feature = "tls")]
        let pools = {
            let need = if nodes.iter().any(|url| url.starts_with("https:")) {
                tls::SystemRoots::Required
            } else if self.nearest || route == Route::ToNode {
                tls::SystemRoots::Optional
            } else {
                tls::SystemRoots::None
            };
            let roots = self.root_certificates.as_deref();
            Pools::new(|configure| tls::build(|| configure(http()), roots, need))?
        };
        #[cfg(not(feature = "tls"))]
        let pools = Pools::new(|configure| {
            configure(http()).build().map_err(|error| {
                Error::config(format!(
                    "set up HTTP: {}",
                    tidemark_protocol::with_causes(&error)
                ))
            })
        })?;
        Ok(Client::new(Settings {
            pools,
            nodes: if self.nearest {
                Nodes::nearest(nodes, self.look_every)
            } else {
                Nodes::in_order(nodes)
            },
            authorization,
            account: self.account,
            deadline: self.deadline,
            on_miss: self.on_miss,
            backoff_min: self.backoff_min,
            backoff_max: self.backoff_max,
            answer_bytes_max: self.answer_bytes_max,
            random: self.random,
            in_doubt: InDoubt::new(self.clock),
        }))
    }
}

/// Validates `url` as a node's base URL, and returns it without a trailing slash.
pub(crate) fn base_url(url: &str) -> Result<String, String> {
    let parsed = Url::parse(url).map_err(|error| {
        // One word without a colon may be a token that was given in the URL's place.
        let shown = match url.contains([':', ' ']) {
            true => format!("'{url}'"),
            false => "the node's address".to_owned(),
        };
        format!("{shown} is not a URL such as https://host:port: {error}")
    })?;
    match parsed.scheme() {
        "http" => {}
        "https" if cfg!(feature = "tls") => {}
        "https" => return Err(format!("'{url}' needs this crate's feature 'tls'")),
        scheme => {
            return Err(format!(
                "'{url}' has scheme '{scheme}', expected 'http' or 'https'"
            ));
        }
    }
    if !parsed.has_host() || parsed.query().is_some() || parsed.fragment().is_some() {
        return Err(format!(
            "'{url}' is not a node's base URL: want http://host:port"
        ));
    }
    Ok(parsed.as_str().trim_end_matches('/').to_owned())
}

/// The operating system's wall clock.
struct SystemClock;

impl Clock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "this is the handle")]
    fn unix_ms(&self) -> u64 {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH);
        u64::try_from(since_1970.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
    }
}

/// The operating system's randomness.
struct SystemRandom;

impl Random for SystemRandom {
    fn bytes16(&self) -> [u8; 16] {
        Uuid::new_v4().into_bytes()
    }
}
