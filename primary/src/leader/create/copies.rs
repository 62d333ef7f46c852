//! Gives a large new database its first state without sending it through the log.
//!
//! 1. Every member copies the origin from its own files and history. It verifies the copy, syncs it, and installs it as the
//!    new database's files. These are now ahead of the log, as they may be after a restart.
//! 2. When the leader and a majority have it, the leader commits a record without pages ([`Command::of_copy`]).
//! 3. The state machine moves the committed position, whatever the files hold, so a replay gives the same verdicts. A
//!    voter that lacks the state treats its copy as damaged: it answers nothing from it, and fetches it.
//!
//! The database has no name meanwhile, and its UUID never gets other content. So after a crash, a full disk or a new leader
//! it is deleted like any unfinished database, with all that the members wrote.

use std::future::ready;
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

/// Once a majority has copied, the other members get as much time again, and at least this. Late members fetch the copy.
const MINORITY_WAIT_MIN: Duration = Duration::from_secs(5);
/// The timeout of the commit, and the pause before retrying a transient refusal.
const COMMIT_WAIT: Duration = Duration::from_secs(30);
const COMMIT_PAUSE: Duration = Duration::from_millis(20);

impl Leader<'_> {
    /// Has all members copy the branch, and commits it. Returns false if too few voters could, or a member was downgraded.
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
                (member.voter, copied.ok())
            });
        }
        let majority = async {
            while needed > 0 {
                match others.next().await {
                    Some((true, Some(true))) => needed -= 1,
                    Some((_, Some(false))) | None => return Ok(false),
                    Some(_) => {}
                }
            }
            let rest = others.all(|(_, copied)| ready(copied != Some(false)));
            let rest = timeout(begun.elapsed().max(MINORITY_WAIT_MIN), rest).await;
            Ok(rest.unwrap_or(true))
        };
        let ((), has_majority) =
            tokio::try_join!(self.history.make_copy(link, clock_ms), majority)?;
        if has_majority {
            let committed = timeout(COMMIT_WAIT, self.commit_copy(link, clock_ms)).await;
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
