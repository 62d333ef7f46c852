//! Distinguishes a slow node from a dead one.
//!
//! A machine that loses power or network does not close its connections, so a request to it would hang until its deadline. While a
//! response is overdue, the client therefore sends health checks, and fails over if one gets no reply. A refused connection counts as
//! a reply: the node is shutting down, and still finishes its requests.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use tidemark_protocol::contract::DEADLINE_MAX;
use tokio::time::sleep;

use crate::client::Client;
use crate::node_selection::NodeUrl;

/// How long to wait for a response before the first health check, and between checks.
const HEALTH_INTERVAL: Duration = Duration::from_millis(500);
/// How long a health check may take: a connection and a round trip around the world.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// Returns once a health check of `node` gets no response. With no other node to fail over to, the checks are minutes apart, and
    /// serve only to end calls that have no deadline.
    pub(crate) async fn until_dead(&self, node: &NodeUrl) {
        let (silence, wait) = match self.nodes().count() {
            ..2 => (DEADLINE_MAX, DEADLINE_MAX),
            _ => (HEALTH_INTERVAL, HEALTH_TIMEOUT),
        };
        loop {
            sleep(silence).await;
            // Any answer proves that the node is alive, so no token is needed.
            let check = self.http().get(format!("{node}/health")).timeout(wait);
            if check
                .send()
                .await
                .is_err_and(|error| is_unreachable(&error))
            {
                return;
            }
        }
    }
}

/// Whether the health check got no response at all. A refused or reset connection counts as a response: the machine is up, so it
/// would have closed the pending request's connection if the process had died.
fn is_unreachable(error: &reqwest::Error) -> bool {
    let mut cause = error.source();
    while let Some(error) = cause {
        let kind = error.downcast_ref().map(io::Error::kind);
        if matches!(
            kind,
            Some(io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset)
        ) {
            return false;
        }
        cause = error.source();
    }
    error.is_timeout() || error.is_connect()
}
