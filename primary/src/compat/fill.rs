//! Completes pending branches: databases that an earlier release listed in the catalogue before copying their pages.
//!
//! The leader reads the branch's origin (the source database and position) from the history, and commits it as the branch's first
//! transaction. Any leader can retry this safely: every try produces the same state, and only the first to commit is applied.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tidemark_host::{Backoff, Deadline};
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::contract::LONG_WORK_MAX;
use tidemark_protocol::{Failure, LocalId};
use tokio::time::sleep;

use crate::failures::not_leading;
use crate::leader::{Leader, LeaderResources};
use crate::sabotage;
use crate::stall_timeout::commit_deadline;

/// The pause after the first failed try. It doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// How often a pause is interrupted to check whether the branch still needs its content.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// The task that writes the initial content of one pending branch, during one term.
struct Fill<'p> {
    leader: Leader<'p>,
    branch: LocalId,
    origin: Origin,
}

/// The reason why a try failed.
#[derive(derive_more::From)]
enum FillError {
    /// This node cannot read the state that the branch was created from.
    NoOrigin(Failure),
    #[from]
    Other(Failure),
}

impl LeaderResources {
    /// Writes the initial content of pending branches whenever this node leads, until shutdown.
    pub(crate) async fn fill_branches(&self) {
        let mut fills = FuturesUnordered::new();
        let mut begun = HashSet::new();
        loop {
            let pending = self.pending_branches();
            let leader = self.leader();
            for (branch, origin) in pending {
                if begun.contains(&branch) || self.creating.lock().contains(&branch) {
                    continue;
                }
                let Some(leader) = leader else {
                    continue;
                };
                begun.insert(branch);
                let fill = Fill {
                    leader,
                    branch,
                    origin,
                };
                fills.push(fill.run());
            }
            tokio::select! {
                () = self.refreshed.notified() => {}
                Some(branch) = fills.next() => {
                    begun.remove(&branch);
                }
            }
        }
    }

    fn pending_branches(&self) -> Vec<(LocalId, Origin)> {
        let Some(catalogue) = self.catalogue.get() else {
            return Vec::new();
        };
        let origins = catalogue.origins();
        origins
            .filter(|(branch, _)| self.lacks_content(*branch))
            .collect()
    }

    /// Whether the branch is still empty. Also true while its local copy is damaged or being replaced.
    fn lacks_content(&self, branch: LocalId) -> bool {
        !self.databases.is_gone(branch) && self.databases.is_empty(branch)
    }
}

impl Fill<'_> {
    /// Tries until the branch has its content or is deleted, or the term ends. Returns the branch.
    async fn run(self) -> LocalId {
        let (branch, origin) = (self.branch, self.origin);
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        while self.is_needed() {
            match self.try_once().await {
                Ok(()) => tracing::info!(%branch, %origin, "a branch has its content"),
                Err(_) if !self.is_needed() => {}
                Err(FillError::NoOrigin(error)) => {
                    tracing::error!(%branch, %origin, %error, "the origin of a branch cannot be read on this node: let another voter lead, with `tidemark voters transfer`");
                }
                Err(FillError::Other(error)) => {
                    tracing::warn!(%branch, %origin, %error, "a branch does not have its content yet");
                }
            }
            let pause = Deadline::after(backoff.pause());
            self.wait_while(|| !pause.has_passed()).await;
        }
        branch
    }

    fn is_needed(&self) -> bool {
        self.leader.tracker.term() == Some(self.leader.term)
            && self.leader.lacks_content(self.branch)
    }

    async fn wait_while(&self, waits: impl Fn() -> bool) {
        while self.is_needed() && waits() {
            sleep(CHECK_EVERY).await;
        }
    }

    async fn try_once(&self) -> Result<(), FillError> {
        let (leader, Origin { database, position }) = (self.leader, self.origin);
        self.wait_while(sabotage::holds_back_content).await;
        if !self.is_needed() {
            return Err(not_leading().into());
        }
        let handle = leader.databases.handle(self.branch).await?;
        let catalogue = leader.catalogue.require()?;
        let content = leader.history.build(&catalogue, database, position).await;
        let content = content.map_err(FillError::NoOrigin)?;
        drop(catalogue);
        let deadline = commit_deadline(Deadline::after(LONG_WORK_MAX), content.hashes().len());
        handle.fill(content.into(), leader.term, deadline).await?;
        Ok(())
    }
}
