//! Connects a change stream or a WebSocket, and reconnects with backoff for as long as it is in use.
//!
//! The backoff is reset only when a new connection makes progress or stays up for a while. Otherwise a node that accepts connections
//! and drops them would be retried in a tight loop, and the user would not be notified of the outage.
//!
//! The first connection has a deadline, so that a wrong URL gives an error. Later outages are reported and retried forever.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use reqwest::header::AUTHORIZATION;
use reqwest::{Response, StatusCode};
use tidemark_protocol::changes::StreamError;
use tidemark_protocol::{Failure, FailureKind, with_causes};
use tokio::time::{Instant, sleep, sleep_until};

use crate::client::{Client, path_segment};
use crate::error::Error;
use crate::node_selection::NodeUrl;
use crate::nodes::Fault;
use crate::target::Target;
use crate::transport::{Call, UNTRUSTED, parse_error, retry_after};

/// Nodes send a heartbeat every 15 s. A connection that is silent for this long is dead.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(40);
/// An outage is reported after this time (longer than a Raft election), or after the client's deadline if that is shorter.
const REPORT_AFTER: Duration = Duration::from_secs(5);

/// The reason why a connection has ended, or was not made.
pub(crate) enum Disconnect {
    /// The node is silent, or the connection broke.
    Cut(String),
    /// The node answered with a failure, or with something that cannot be read.
    Failed(Error),
}

impl Disconnect {
    pub(crate) fn silence() -> Self {
        Self::Cut(format!("nothing came for {IDLE_TIMEOUT:?}"))
    }

    pub(crate) fn closed() -> Self {
        Self::Cut("the connection was closed".to_owned())
    }

    pub(crate) fn stale(message: &str) -> Self {
        Self::Failed(Error::failed(FailureKind::Unavailable, message))
    }

    pub(crate) fn unreadable(reason: impl std::fmt::Display) -> Self {
        Self::Failed(Error::decode(reason.to_string()))
    }
}

/// The outcome of [`Reconnect::connect`].
pub(crate) enum Connected {
    Yes(Response),
    /// Still disconnected after the reporting delay. The caller reports this reason to the user, and calls `connect` again.
    NotYet(String),
}

/// The reconnection state of one stream or socket.
pub(crate) struct Reconnect {
    target: Target,
    /// The node of the current attempt or connection.
    node: NodeUrl,
    attempt: Option<BoxFuture<'static, Result<Response, Disconnect>>>,
    /// The time when the present connection got its first message.
    working_since: Option<Instant>,
    outage: Option<Outage>,
    /// Whether the last event given to the user reported stale data.
    is_reported: bool,
    /// The deadline for the first connection. The first message clears it.
    give_up_at: Option<Instant>,
}

struct Outage {
    since: Instant,
    /// The last failure.
    reason: String,
    failures: usize,
    untrusted: usize,
    /// The pause before the next try.
    pause: Duration,
}

impl Outage {
    fn new() -> Self {
        Self {
            since: Instant::now(),
            reason: "no node has answered yet".to_owned(),
            failures: 0,
            untrusted: 0,
            pause: Duration::ZERO,
        }
    }
}

impl Reconnect {
    pub(crate) fn new(target: &Target) -> Self {
        Self {
            target: target.clone(),
            node: target.client().nodes().preferred(),
            attempt: None,
            working_since: None,
            outage: None,
            is_reported: false,
            give_up_at: Some(Instant::now() + target.client().deadline()),
        }
    }

    /// Sends the call to one node after the other, until one accepts it. It is cancel-safe.
    pub(crate) async fn connect(&mut self, call: impl Fn() -> Call) -> Result<Connected, Error> {
        loop {
            let report_after = self.report_after();
            let outage = self.outage.get_or_insert_with(Outage::new);
            let attempt = self.attempt.get_or_insert_with(|| {
                let client = self.target.client().clone();
                client.discover_if_due();
                self.node = client.nodes().preferred_for(self.target.database());
                attempt(client, self.node.clone(), call(), outage.pause).boxed()
            });
            let outcome = tokio::select! {
                biased;
                () = sleep_until(outage.since + report_after), if !self.is_reported => {
                    self.is_reported = true;
                    return Ok(Connected::NotYet(outage.reason.clone()));
                }
                outcome = attempt => outcome,
            };
            self.attempt = None;
            match outcome {
                Ok(response) => return Ok(Connected::Yes(response)),
                Err(broken) => self.on_disconnect(broken)?,
            }
        }
    }

    /// Records a message with data or a heartbeat. `progress` is whether it advanced the stream.
    pub(crate) fn record_message(&mut self, progress: bool) {
        self.working_since.get_or_insert_with(Instant::now);
        (self.is_reported, self.give_up_at) = (false, None);
        if progress && self.outage.take().is_some() {
            let nodes = self.target.client().nodes();
            nodes.record_success(&self.node, self.target.database());
        }
    }

    /// Records that the node has lost its upstream connection, so its data is stale. Returns whether to notify the user.
    pub(crate) fn record_stale(&mut self) -> bool {
        self.give_up_at = None;
        !std::mem::replace(&mut self.is_reported, true)
    }

    pub(crate) fn has_other_node(&self) -> bool {
        self.target.client().nodes().count() > 1
    }

    /// Records the end of a try or a connection. Fails if no further try is to be made.
    pub(crate) fn on_disconnect(&mut self, broken: Disconnect) -> Result<(), Error> {
        let (client, node) = (self.target.client(), &self.node);
        let (error, fault) = match broken {
            Disconnect::Cut(reason) => {
                let error = Error::failed(FailureKind::Unavailable, format!("{node}: {reason}"));
                (error, Fault::Silent)
            }
            Disconnect::Failed(error) if !is_temporary(&error) => return Err(error),
            Disconnect::Failed(error) => (error, Fault::Refused(self.target.database())),
        };
        client.nodes().record_failure(node, fault, client.jitter());
        let worked = self.working_since.take().map(|since| since.elapsed());
        if worked.is_some_and(|time| time >= self.report_after()) {
            self.outage = None;
        }
        let nodes = client.nodes().count();
        let outage = self.outage.get_or_insert_with(Outage::new);
        outage.reason = error.to_string();
        outage.failures += 1;
        outage.untrusted += usize::from(outage.reason.contains(UNTRUSTED));
        // The pause doubles with each round through all nodes.
        let (min, max) = client.backoff();
        let grown = min.saturating_mul(1 << (outage.failures / nodes).min(20));
        let jittered = grown.min(max).mul_f64(0.5 + client.jitter() / 2.0);
        outage.pause = jittered.max(retry_after(&error).min(IDLE_TIMEOUT));
        if let Some(deadline) = self.give_up_at
            && (Instant::now() >= deadline || outage.untrusted >= nodes)
        {
            return Err(error);
        }
        tracing::debug!(%node, pause = ?outage.pause, %error, "connecting again");
        Ok(())
    }

    fn report_after(&self) -> Duration {
        REPORT_AFTER.min(self.target.client().deadline())
    }
}

async fn attempt(
    client: Client,
    node: NodeUrl,
    call: Call,
    pause: Duration,
) -> Result<Response, Disconnect> {
    sleep(pause).await;
    let request = client.http().get(format!("{node}{}", call.path));
    let mut request = request.headers(call.headers.clone());
    if let Some(token) = client.authorization() {
        request = request.header(AUTHORIZATION, token);
    }
    let exchange = async {
        let sent = request.send().await;
        let response = sent.map_err(|error| Disconnect::Cut(with_causes(&error.without_url())))?;
        let status = response.status();
        if matches!(status, StatusCode::OK | StatusCode::SWITCHING_PROTOCOLS) {
            return Ok(response);
        }
        let headers = response.headers().clone();
        let body = client.read(response).await.unwrap_or_default();
        Err(Disconnect::Failed(parse_error(
            &call, status, &headers, &body,
        )))
    };
    tokio::select! {
        outcome = exchange => outcome,
        () = client.until_dead(&node) => Err(Disconnect::Cut("the node gives no sign of life".to_owned())),
        () = sleep(IDLE_TIMEOUT) => Err(Disconnect::silence()),
    }
}

/// Whether a retry may succeed. Streams only read, so internal server errors are retried too.
pub(crate) fn is_temporary(error: &Error) -> bool {
    let kind = error.kind();
    kind.is_some_and(|kind| kind.retryable() || kind == FailureKind::Internal)
}

/// Converts a stream's `error` message to the client's error type.
pub(crate) fn error_of(error: StreamError) -> Error {
    let code = error.code;
    let Failure { kind, message, .. } = error.into();
    Error::Failed {
        kind,
        message,
        code,
        retry_after: None,
    }
}

/// Returns the path of a database's route `changes` or `live`.
pub(crate) fn path(target: &Target, route: &str) -> Result<String, Error> {
    let database = path_segment(target.database())?;
    Ok(format!("/tidemark/v1/databases/{database}/{route}"))
}
