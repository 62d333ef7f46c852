//! The leader gives every branch that lacks its content its first transaction.
//!
//! It does not matter who made the branch: the catalogue says what it begins with, and an empty copy says that this is still to do.
//! Every try leads to the same position, and the state machine takes only the first that is committed.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tidemark_engine::{LOCK_PAGE, StatePages, page_hash};
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::{
    Catalogue, DatabaseId, Failure, FailureKind, PAGE_SIZE, PageNo, StateChecksum, Term,
};
use tokio::time::{Instant, sleep, timeout_at};

use crate::cell::Primary;
use crate::failures::{no_database, not_leading, shut_down};
use crate::pipeline::Line;
use crate::sabotage;

/// Longest that one try may take.
const TRY_MAX: Duration = Duration::from_secs(600);
/// Pause after the first try that failed, and at most after many.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// How often a pause is interrupted, to see whether there is still something to do.
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// Longest that handing over may take.
const HAND_OVER_WAIT: Duration = Duration::from_secs(2);

/// One branch that is being filled under one leadership.
struct Filling<'p> {
    primary: &'p Primary,
    branch: DatabaseId,
    origin: Origin,
    term: Term,
    /// Whether its readers see a copy, which does not need the parent.
    has_copy: bool,
    /// Whether this node has yet to hand over for this branch. It does so once: the origin may be damaged everywhere.
    may_hand_over: bool,
}

/// Why a try failed.
enum Setback {
    /// The pages of the origin cannot be had on this node.
    NoOrigin(Failure),
    /// Anything else.
    Other(Failure),
}

impl From<Failure> for Setback {
    fn from(failure: Failure) -> Self {
        Self::Other(failure)
    }
}

impl Primary {
    /// Fills branches whenever this node leads, until it stops.
    pub(crate) async fn fill_branches(self: Arc<Self>) {
        let mut fillings = FuturesUnordered::new();
        let (mut begun, mut handed_over) = (HashSet::new(), HashSet::new());
        loop {
            let unfilled = self.unfilled_branches();
            handed_over.retain(|branch| unfilled.iter().any(|(listed, _)| listed == branch));
            let serving = *self.serving.borrow();
            for (branch, origin) in unfilled {
                if begun.contains(&branch) || self.makings.has(branch) {
                    continue;
                }
                let Some(term) = serving else {
                    self.withdraw_origin(branch);
                    continue;
                };
                begun.insert(branch);
                let filling = Filling {
                    primary: &self,
                    branch,
                    origin,
                    term,
                    has_copy: false,
                    may_hand_over: !handed_over.contains(&branch),
                };
                fillings.push(filling.run());
            }
            tokio::select! {
                () = self.branches.changed.notified() => {}
                Some(ended) = fillings.next() => {
                    begun.remove(&ended.branch);
                    if !ended.may_hand_over {
                        handed_over.insert(ended.branch);
                    }
                }
            }
        }
    }

    fn unfilled_branches(&self) -> Vec<(DatabaseId, Origin)> {
        let Some(catalogue) = self.catalogue() else {
            return Vec::new();
        };
        let origins = catalogue.origins();
        origins
            .filter(|(branch, _)| self.lacks_content(*branch))
            .collect()
    }

    /// Also if its copy here is being replaced or is damaged: then it is not known.
    fn lacks_content(&self, branch: DatabaseId) -> bool {
        !self.databases.is_gone(branch) && self.databases.is_empty(branch)
    }

    /// Lets go of the pages that the readers of a branch were shown.
    fn withdraw_origin(&self, branch: DatabaseId) {
        let line = self.databases.get(branch);
        if let Some(shown) = line.and_then(|line| line.database().withdraw()) {
            // Closing is file work.
            self.environment.threads.run(Box::new(move || drop(shown)));
        }
    }
}

impl Filling<'_> {
    /// Tries until the branch has its content or is deleted, or this leadership ends.
    async fn run(mut self) -> Self {
        let (primary, branch, origin) = (self.primary, self.branch, self.origin);
        let mut failures = 0;
        while self.is_wanted() {
            let expires = Instant::now() + TRY_MAX;
            // A copy can be read between tries, and the parent's snapshot needs no room: one of them may work.
            let needs_copy = failures % 2 == 1;
            let tried = timeout_at(expires, self.try_once(needs_copy, expires)).await;
            let late = || Failure::new(FailureKind::Deadline, format!("it took over {TRY_MAX:?}"));
            match tried.unwrap_or_else(|_| Err(late().into())) {
                Ok(()) => tracing::info!(%branch, %origin, "a branch has its content"),
                Err(_) if !self.is_wanted() => {}
                Err(Setback::NoOrigin(error)) => {
                    tracing::error!(%branch, %origin, %error, "the origin of a branch cannot be read on this node");
                    self.hand_over().await;
                }
                Err(Setback::Other(error)) => {
                    tracing::warn!(%branch, %origin, %error, "a branch does not have its content yet");
                }
            }
            if !self.has_copy {
                // The parent's WAL may not be held up for longer than one try.
                primary.withdraw_origin(branch);
            }
            let pause = PAUSE_MIN.saturating_mul(2_u32.saturating_pow(failures));
            let until = Instant::now() + pause.min(PAUSE_MAX);
            self.wait_while(|| Instant::now() < until).await;
            failures = failures.saturating_add(1);
        }
        primary.withdraw_origin(branch);
        self
    }

    fn is_wanted(&self) -> bool {
        let serving = *self.primary.serving.borrow();
        serving == Some(self.term) && self.primary.lacks_content(self.branch)
    }

    async fn wait_while(&self, waits: impl Fn() -> bool) {
        while self.is_wanted() && waits() {
            sleep(LOOK_AGAIN).await;
        }
    }

    async fn try_once(&mut self, needs_copy: bool, expires: Instant) -> Result<(), Setback> {
        let primary = self.primary;
        let line = primary.line(self.branch).await?;
        let content = match line.database().shown() {
            Some(content) => content,
            None => self.show(&line, needs_copy).await?,
        };
        self.wait_while(sabotage::holds_back_content).await;
        if !self.is_wanted() {
            return Err(not_leading().into());
        }
        let (pages, wanted) = (Arc::clone(&content), self.origin.position.checksum);
        let hashes = primary.on_sql_thread(move || hashes(&*pages, wanted));
        let hashes = hashes.await??;
        let catalogue = primary.catalogue().ok_or_else(not_leading)?;
        self.note_members(&catalogue)?;
        drop(catalogue);
        let limits = (TRY_MAX, expires);
        line.fill(content, hashes, self.term, limits).await?;
        Ok(())
    }

    /// Finds the pages of the origin, and has the readers of the branch see them.
    async fn show(
        &mut self,
        line: &Line,
        needs_copy: bool,
    ) -> Result<Arc<dyn StatePages>, Setback> {
        let (primary, origin) = (self.primary, self.origin);
        let place = Arc::clone(&primary.branches.places).acquire_owned().await;
        let place = place.map_err(|_| shut_down())?;
        let catalogue = primary.catalogue().ok_or_else(not_leading)?;
        let content = if needs_copy {
            primary.origin_copy(&catalogue, origin, place).await
        } else {
            primary.origin_pages(&catalogue, origin, None, place).await
        };
        let content = content.map_err(Setback::NoOrigin)?;
        self.has_copy = needs_copy;
        line.database().show(origin.first(), Arc::clone(&content));
        line.tell_readers();
        Ok(content)
    }

    /// Members that confirmed the origin can read a transaction of any size. One of them may be down now, such as the last
    /// leader, and could not say so.
    fn note_members(&self, catalogue: &Catalogue) -> Result<(), Failure> {
        let entry = catalogue.get(self.branch);
        let entry = entry.ok_or_else(|| no_database(&self.branch.to_string()))?;
        let consensus = &self.primary.consensus;
        for member in consensus.members().members {
            let known = catalogue.member(member.node);
            if let Some(known) = known.filter(|known| known.joined_at < entry.created_at) {
                consensus.note_supports_interleaving(known.incarnation);
            }
        }
        Ok(())
    }

    /// Has a voter lead whose history has the origin, if there is one.
    async fn hand_over(&mut self) {
        let primary = self.primary;
        if self.may_hand_over
            && let Some(voter) = primary.voter_that_keeps(self.origin).await
        {
            match primary
                .consensus
                .transfer(Some(voter), HAND_OVER_WAIT)
                .await
            {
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
