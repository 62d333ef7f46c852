//! Gives a large new branch its initial content without sending the pages through the Raft log.
//!
//! 1. Every member copies the source state from its own files and history, verifies and syncs it, and installs it as the new database.
//! 2. When the leader and a majority have done so, the leader commits a transaction without pages ([`Command::of_copy`]).
//! 3. The state machine advances the committed position without checking the files, so that replay is deterministic. A voter that
//!    lacks the content treats its copy as damaged, and fetches it from a peer.
//!
//! The database stays hidden meanwhile. After a crash, a full disk or a leader change, it is deleted like any unfinished database.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tidemark_archive::Link;
use tidemark_consensus::{Command, Proposed, Refusal};
use tidemark_protocol::Failure;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::failures::not_leading;
use crate::leader::Leader;

/// The least time to wait for the remaining members once a majority has made its copy. Late members fetch the copy instead.
const MINORITY_WAIT_MIN: Duration = Duration::from_secs(5);
/// The timeout of the commit, and the pause before retrying a transient refusal.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);
const COMMIT_PAUSE: Duration = Duration::from_millis(20);

impl Leader<'_> {
    /// Has all members copy the branch, and commits it. Returns false if too few voters could.
    pub(super) async fn copy_everywhere(&self, link: Link) -> Result<bool, Failure> {
        let copies = &self.context.environment.budget.branch_copies;
        let _permit = copies.reserve(1).await;
        let (members, clock_ms, begun) = (self.consensus.members(), self.now_ms(), Instant::now());
        let voters = members.members.iter().filter(|it| it.voter).count();
        // A membership change needs two majorities, so require all voters during one.
        let mut needed = if members.changing {
            voters.saturating_sub(1)
        } else {
            voters / 2
        };
        let mut others = FuturesUnordered::new();
        for member in &members.members {
            if member.node == self.config.node {
                continue;
            }
            others.push(async move {
                let copied = self.history.ask_to_copy(member, link, clock_ms).await;
                if let Err(reason) = &copied {
                    let (node, database) = (member.node, link.database);
                    tracing::warn!(%node, %database, reason, "a member has not made its copy of a new database");
                }
                member.voter && copied.is_ok()
            });
        }
        let majority = async {
            while needed > 0 {
                match others.next().await {
                    Some(counts) => needed -= usize::from(counts),
                    None => return Ok(false),
                }
            }
            // A member that is late fetches the copy instead.
            let _ = timeout(begun.elapsed().max(MINORITY_WAIT_MIN), others.count()).await;
            Ok(true)
        };
        let ((), has_majority) =
            tokio::try_join!(self.history.make_copy(link, clock_ms), majority)?;
        if has_majority {
            let committed = timeout(COMMIT_TIMEOUT, self.commit_copy(link, clock_ms)).await;
            committed.map_err(|_| not_leading())??;
        }
        Ok(has_majority)
    }

    async fn commit_copy(&self, link: Link, clock_ms: u64) -> Result<(), Failure> {
        loop {
            let command = Command::of_copy(link.database, link.origin, link.pages, clock_ms);
            let (done, outcome) = oneshot::channel();
            self.consensus
                .propose(self.term, command, |it| drop(done.send(it)));
            let reason = match outcome.await {
                Ok(Proposed::Committed { .. }) => return Ok(()),
                Ok(Proposed::Refused(Refusal::Lease | Refusal::Busy { .. })) => {
                    sleep(COMMIT_PAUSE).await;
                    continue;
                }
                Ok(Proposed::Refused(refusal)) => refusal.to_string(),
                Ok(Proposed::Unknown) | Err(_) => "the leader changed".to_owned(),
            };
            return Err(Failure::unavailable(format!(
                "the database was not made: {reason}"
            )));
        }
    }
}
