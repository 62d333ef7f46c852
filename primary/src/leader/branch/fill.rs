//! The leader writes the first transaction of every pending branch.
//!
//! It does not matter which leader created the branch. The catalogue names its origin, and an empty copy shows that the
//! content is missing. Every try leads to the same position, and the state machine takes only the first that is
//! committed.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tidemark_engine::{LOCK_PAGE, StatePages, page_hash};
use tidemark_host::{Backoff, Deadline};
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::{
    Catalogue, DatabaseId, Failure, FailureKind, PAGE_SIZE, PageNo, StateChecksum,
};
use tokio::time::sleep;

use crate::failures::{no_database, not_leading, shut_down};
use crate::leader::{Leader, LeaderResources};
use crate::pipeline::DatabaseHandle;
use crate::sabotage;

/// The longest that one try may take.
const TRY_MAX: Duration = Duration::from_secs(600);
/// The pause after the first failed try. It doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// How often a pause is interrupted to check whether the branch still needs its content.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// Longest that handing over may take.
const HAND_OVER_WAIT: Duration = Duration::from_secs(2);

/// The task that fills one branch, in one term.
struct Fill<'p> {
    leader: Leader<'p>,
    branch: DatabaseId,
    origin: Origin,
    /// Whether its readers see a copy, which does not need the parent.
    has_copy: bool,
    /// Whether this node has yet to hand over for this branch. It does so once: the origin may be damaged everywhere.
    may_hand_over: bool,
}

/// Why a try failed.
enum FillError {
    /// The pages of the origin cannot be had on this node.
    NoOrigin(Failure),
    Other(Failure),
}

impl From<Failure> for FillError {
    fn from(failure: Failure) -> Self {
        Self::Other(failure)
    }
}

impl LeaderResources {
    /// Fills branches whenever this node leads, until it stops.
    pub(crate) async fn fill_branches(&self) {
        let mut fills = FuturesUnordered::new();
        let (mut begun, mut handed_over) = (HashSet::new(), HashSet::new());
        loop {
            let pending = self.pending_branches();
            handed_over.retain(|branch| pending.iter().any(|(listed, _)| listed == branch));
            let leader = self.leader();
            for (branch, origin) in pending {
                if begun.contains(&branch) || self.creating.lock().contains(&branch) {
                    continue;
                }
                let Some(leader) = leader else {
                    self.withdraw_origin(branch);
                    continue;
                };
                begun.insert(branch);
                let fill = Fill {
                    leader,
                    branch,
                    origin,
                    has_copy: false,
                    may_hand_over: !handed_over.contains(&branch),
                };
                fills.push(fill.run());
            }
            tokio::select! {
                () = self.branches.changed.notified() => {}
                Some(ended) = fills.next() => {
                    begun.remove(&ended.branch);
                    if !ended.may_hand_over {
                        handed_over.insert(ended.branch);
                    }
                }
            }
        }
    }

    fn pending_branches(&self) -> Vec<(DatabaseId, Origin)> {
        let Some(catalogue) = self.catalogue.get() else {
            return Vec::new();
        };
        let origins = catalogue.origins();
        origins
            .filter(|(branch, _)| self.lacks_content(*branch))
            .collect()
    }

    /// This is also true while its copy here is being replaced or is damaged.
    fn lacks_content(&self, branch: DatabaseId) -> bool {
        !self.databases.is_gone(branch) && self.databases.is_empty(branch)
    }

    /// Releases the pages of the origin that the branch's readers see.
    fn withdraw_origin(&self, branch: DatabaseId) {
        let handle = self.databases.get(branch);
        if let Some(shown) = handle.and_then(|handle| handle.database().withdraw()) {
            self.databases.release(shown);
        }
    }
}

impl Fill<'_> {
    /// Tries until the branch has its content or is deleted, or the term ends.
    async fn run(mut self) -> Self {
        let (leader, branch, origin) = (self.leader, self.branch, self.origin);
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let mut needs_copy = false;
        while self.is_wanted() {
            let deadline = Deadline::after(TRY_MAX);
            let tried = deadline.timeout(self.try_once(needs_copy, deadline)).await;
            let late = || Failure::new(FailureKind::Deadline, format!("it took over {TRY_MAX:?}"));
            match tried.unwrap_or_else(|_| Err(late().into())) {
                Ok(()) => tracing::info!(%branch, %origin, "a branch has its content"),
                Err(_) if !self.is_wanted() => {}
                Err(FillError::NoOrigin(error)) => {
                    tracing::error!(%branch, %origin, %error, "the origin of a branch cannot be read on this node");
                    self.hand_over().await;
                }
                Err(FillError::Other(error)) => {
                    tracing::warn!(%branch, %origin, %error, "a branch does not have its content yet");
                }
            }
            if !self.has_copy {
                // The parent's WAL may not be held up for longer than one try.
                leader.withdraw_origin(branch);
            }
            let pause = Deadline::after(backoff.pause());
            self.wait_while(|| !pause.has_passed()).await;
            // A copy can be read between tries, and the parent's snapshot needs no disk space. One of them may work.
            needs_copy = !needs_copy;
        }
        leader.withdraw_origin(branch);
        self
    }

    fn is_wanted(&self) -> bool {
        self.leader.tracker.term() == Some(self.leader.term)
            && self.leader.lacks_content(self.branch)
    }

    async fn wait_while(&self, waits: impl Fn() -> bool) {
        while self.is_wanted() && waits() {
            sleep(CHECK_EVERY).await;
        }
    }

    async fn try_once(&mut self, needs_copy: bool, deadline: Deadline) -> Result<(), FillError> {
        let leader = self.leader;
        let handle = leader.databases.handle(self.branch).await?;
        let content = match handle.database().shown() {
            Some(content) => content,
            None => self.show(&handle, needs_copy).await?,
        };
        self.wait_while(sabotage::holds_back_content).await;
        if !self.is_wanted() {
            return Err(not_leading().into());
        }
        let (pages, wanted) = (Arc::clone(&content), self.origin.position.checksum);
        let hashes = leader
            .context
            .on_sql_thread(move || hashes(&*pages, wanted));
        let hashes = hashes.await??;
        let catalogue = leader.catalogue.require()?;
        self.note_members(&catalogue)?;
        drop(catalogue);
        handle.fill(content, hashes, leader.term, deadline).await?;
        Ok(())
    }

    /// Finds the pages of the origin, and has the readers of the branch see them.
    async fn show(
        &mut self,
        handle: &DatabaseHandle,
        needs_copy: bool,
    ) -> Result<Arc<dyn StatePages>, FillError> {
        let (leader, origin) = (self.leader, self.origin);
        let permit = Arc::clone(&leader.branches.permits).acquire_owned().await;
        let permit = permit.map_err(|_| shut_down())?;
        let catalogue = leader.catalogue.require()?;
        let content = if needs_copy {
            leader.origin_copy(&catalogue, origin, permit).await
        } else {
            leader.origin_pages(&catalogue, origin, None, permit).await
        };
        let content = content.map_err(FillError::NoOrigin)?;
        self.has_copy = needs_copy;
        handle.database().show(origin.first(), Arc::clone(&content));
        handle.notify_readers();
        Ok(content)
    }

    /// Members that confirmed the origin can read a transaction of any size. Consensus must know that, because one of them
    /// may be down now, such as the last leader.
    fn note_members(&self, catalogue: &Catalogue) -> Result<(), Failure> {
        let entry = catalogue.get(self.branch);
        let entry = entry.ok_or_else(|| no_database(self.branch))?;
        let consensus = &self.leader.consensus;
        for member in consensus.members().members {
            let known = catalogue.member(member.node);
            if let Some(known) = known.filter(|known| known.joined_at < entry.created_at) {
                consensus.note_supports_interleaving(known.incarnation);
            }
        }
        Ok(())
    }

    /// Hands over to a voter whose history has the origin, if there is one.
    async fn hand_over(&mut self) {
        let leader = self.leader;
        if self.may_hand_over
            && let Some(voter) = leader.history.voter_that_keeps(self.origin).await
        {
            let transferred = leader.consensus.transfer(Some(voter), HAND_OVER_WAIT);
            match transferred.await {
                Ok(_) => self.may_hand_over = false,
                Err(error) => tracing::warn!(%voter, %error, "a voter did not take over"),
            }
        }
    }
}

/// The hash of every page, page 1 first. Fails unless they give this checksum.
fn hashes(content: &dyn StatePages, wanted: StateChecksum) -> Result<Vec<u64>, Failure> {
    let internal = |text| Failure::new(FailureKind::Internal, text);
    let mut image = [0; PAGE_SIZE];
    let hash = |page| {
        // It has no content, and its hash does not depend on any.
        if page != LOCK_PAGE {
            let read = content.page(page, &mut image);
            read.map_err(|error| internal(format!("page {page} cannot be read: {error}")))?;
        }
        Ok(page_hash(page, &image))
    };
    let hashes = (1..=content.page_count()).map(PageNo).map(hash);
    let hashes = hashes.collect::<Result<Vec<_>, Failure>>()?;
    let got = StateChecksum(hashes.iter().fold(0, |sum, hash| sum ^ hash));
    if got != wanted {
        let text = format!("the pages have the checksum {got}, expected {wanted}");
        return Err(internal(text));
    }
    Ok(hashes)
}
