//! Lets the commit index travel with the next append, which halves the messages between busy voters.
//!
//! openraft sends an append without entries for each commit. The leader holds that back for up to [`COMMIT_DELAY`], and drops it if
//! the next append comes first. That only delays when the follower applies the entries. They are on its disk already.
//!
//! A read with a bookmark would wait for the held message. So the follower decides: each of its answers says whether the next commit
//! may wait, and it says no while clients' sessions use it.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::Consensus;

/// The header and value with which a leader says that it understands the follower's choice.
/// Every leader since 0.5.0 sends it, and one without it is refused.
pub(crate) const LATE_COMMITS_HEADER: (&str, &str) = ("tidemark-late-commits", "1");
/// How long the leader holds a commit index back. Tokio's timer adds up to a millisecond.
pub(crate) const COMMIT_DELAY: Duration = Duration::from_millis(1);
/// A follower wants each commit at once for this long after a session's request.
const SESSION_TIMEOUT: Duration = Duration::from_secs(600);

/// The time at which a session last used this node as a follower.
#[derive(Debug, Default)]
pub(crate) struct LastSession(Mutex<Option<Instant>>);

impl LastSession {
    pub(crate) fn lets_commits_wait(&self) -> bool {
        let last = *self.0.lock();
        last.is_none_or(|last| last.elapsed() >= SESSION_TIMEOUT)
    }
}

impl Consensus {
    /// Notes that this follower has received a request of a session, whose reads wait for commits.
    pub fn note_session(&self) {
        *self.inner.last_session.0.lock() = Some(Instant::now());
    }
}
