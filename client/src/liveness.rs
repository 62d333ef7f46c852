//! Distinguishes a slow node from a dead one.
//!
//! A machine that loses its power or network closes no connections. A request to it would hang until its deadline, although other
//! nodes could answer. So the client checks the health of a silent node during the request. It keeps waiting if the node answers that
//! check, or if it refuses the connection: such a node is stopping, and finishes its requests.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use tidemark_protocol::contract::DEADLINE_MAX;
use tokio::time::sleep;

use crate::client::Client;
use crate::node_selection::NodeUrl;

/// The silence before a health check, and the pause between two checks.
const SILENCE: Duration = Duration::from_millis(500);
/// How long a health check may take: a connection and a round trip around the world.
const HEALTH_WAIT: Duration = Duration::from_secs(1);

impl Client {
    /// Resolves when a health check gets no response. If there is no node to fail over to, the timeouts are minutes long, and only
    /// end calls without a deadline.
    pub(crate) async fn until_dead(&self, node: &NodeUrl) {
        let (silence, wait) = match self.nodes().count() {
            ..2 => (DEADLINE_MAX, DEADLINE_MAX),
            _ => (SILENCE, HEALTH_WAIT),
        };
        loop {
            sleep(silence).await;
            // Any answer proves that the node is alive, so no token is needed.
            let check = self.http().get(format!("{node}/health")).timeout(wait);
            if check.send().await.is_err_and(|error| is_silence(&error)) {
                return;
            }
        }
    }
}

/// Whether the health check got no response at all. A refused connection shows that the machine is up. If the process had died, the
/// pending request's connection would have broken.
fn is_silence(error: &reqwest::Error) -> bool {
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
