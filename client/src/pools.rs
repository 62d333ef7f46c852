//! Keeps connections for reuse, and lets the kernel close those whose packets no longer arrive.
//!
//! Keepalive probes cover a connection that is idle or waits for an answer, and Linux's `TCP_USER_TIMEOUT` one with unacknowledged data.
//! The node's kernel acknowledges both, so a slow query does not count as a dead connection. But the user timeout also ends a
//! connection whose peer merely stops reading, so large bodies use a second pool with reqwest's longer timeouts.

use std::time::Duration;

use reqwest::{Client, ClientBuilder};

use crate::error::Error;

/// A kernel accepts a body of this size for a process that does not read.
pub(crate) const SMALL_BODY_BYTES_MAX: usize = 32 << 10;
/// The silence before the first keepalive probe.
const PROBE_AFTER: Duration = Duration::from_secs(2);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A connection is dead when this many probes in a row are lost.
const PROBES_MAX: u32 = 4;
/// The idle timeout of monitored connections, shorter than a server's or load balancer's is likely to be.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// The idle timeout of fresh connections. Finding a dead connection takes longer, so none that died with it is left for the retry.
const FRESH_IDLE_MAX: Duration = Duration::from_secs(1);

/// Applies the settings of one pool.
pub(crate) type Configure = fn(ClientBuilder) -> ClientBuilder;

pub(crate) struct Pools {
    /// Carries small requests, streams and sockets.
    pub(crate) monitored: Client,
    /// Carries large bodies, files, calls without a deadline, and the retry after a lost answer.
    pub(crate) fresh: Client,
}

impl Pools {
    pub(crate) fn new(build: impl Fn(Configure) -> Result<Client, Error>) -> Result<Self, Error> {
        Ok(Self {
            monitored: build(monitored)?,
            fresh: build(|http| http.pool_idle_timeout(FRESH_IDLE_MAX))?,
        })
    }
}

fn monitored(http: ClientBuilder) -> ClientBuilder {
    #[cfg(target_os = "linux")]
    let http = http.tcp_user_timeout(PROBE_AFTER + PROBE_INTERVAL * PROBES_MAX);
    http.pool_idle_timeout(IDLE_MAX)
        .tcp_keepalive(PROBE_AFTER)
        .tcp_keepalive_interval(PROBE_INTERVAL)
        .tcp_keepalive_retries(PROBES_MAX)
}
