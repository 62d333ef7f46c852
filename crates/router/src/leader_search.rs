//! Paces a request's tries to find the leader during an election.

use std::time::Duration;

use tidemark_host::{Backoff, Deadline};
use tokio::time::{Instant, sleep};

use super::DatabaseRoute;

const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(160);
/// The longest search, even if a leader is known that cannot be reached from here.
const SEARCH_MAX: Duration = Duration::from_secs(4);

/// One request's search for the leader. It never outlasts the request's deadline.
pub(crate) struct LeaderSearch {
    deadline: Deadline,
    /// The end of the search, and its pauses. Most requests never wait, so the first wait sets them up.
    begun: Option<(Instant, Backoff)>,
}

impl LeaderSearch {
    pub(crate) fn new(deadline: Deadline) -> Self {
        Self {
            deadline,
            begun: None,
        }
    }

    /// Pauses and returns true if the request should try again. Otherwise returns false at once.
    pub(crate) async fn wait(&mut self, route: DatabaseRoute<'_>) -> bool {
        let now = Instant::now();
        let begin = || (now + SEARCH_MAX, Backoff::new(PAUSE_MIN, PAUSE_MAX));
        let (until, backoff) = self.begun.get_or_insert_with(begin);
        let pause = backoff.pause();
        if route.election_wait().is_zero() || now + pause >= self.deadline.expires.min(*until) {
            return false;
        }
        sleep(pause).await;
        true
    }
}
