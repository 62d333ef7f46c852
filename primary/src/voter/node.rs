//! The gateway's requests to a voter.
//!
//! 1. If this node serves as the leader, its [`Leader`] runs the request.
//! 2. Otherwise it answers a session's read from its own copy ([`super::follower_copy`]).
//! 3. All other requests are forwarded to the leader. During an election they wait for its end. Once an election should
//!    be over and there is no leader, they fail at once.

use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use tidemark_catalogue::{count_commits, moves};
use tidemark_host::{Deadline, poll_until};
use tidemark_moves::past::Search;
use tidemark_protocol::attributes::Restrictions;
use tidemark_protocol::cluster::CommitScope;
use tidemark_protocol::connection_state::TokenTag;
use tidemark_protocol::interactive::{Step, StepResult};
use tidemark_protocol::node::{
    DatabaseInfo, DatabaseList, DatabaseStatus, DeletedDatabase, FirstAnswer, ListDatabases,
    NodeStatus, ReplicaStatus, RevokedToken, Role,
};
use tidemark_protocol::{
    Call, CellId, ClusterId, DatabaseId, Execute, Executed, Failure, FailureKind, Freshness,
    Health, Lists, LocalId, Names, NodeId, ReadContract, Reads, RequestId, Sql, Why,
};
use tokio::time::{sleep, timeout};

use super::Primary;
use crate::catalogue::describe;
use crate::databases::Row;
use crate::failures::{shut_down, within};
use crate::leader::{Leader, LeaderError, Pending};
use crate::leader_tracker::OUTAGE_RETRY_DELAY;

/// The pause before retrying a leadership confirmation that timed out, as may happen on a busy machine.
const CONFIRM_AGAIN_AFTER: Duration = Duration::from_millis(50);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the answer to a signed token waits until a follower has read the catalogue that its log has.
const CATALOGUE_READ_WAIT: Duration = Duration::from_secs(2);

#[async_trait]
impl Sql for Primary {
    async fn execute(&self, mut request: Execute) -> Result<Executed, Failure> {
        self.resources.check_rejoined()?;
        let deadline = Deadline::of(&request.call);
        // A follower cannot prove how old its copy is, so it leaves reads with a freshness bound to the leader.
        let in_session = request.freshness == Freshness::Any
            && matches!(
                request.read,
                ReadContract::FirstUnconstrained | ReadContract::Bookmark(_)
            );
        if in_session && !self.tracker.serves_with_quorum() {
            self.consensus.note_session();
            if let Some(answer) = Box::pin(self.read_copy(&mut request)).await? {
                return Ok(Executed::Answer(answer));
            }
        }
        let forward = || self.tracker.forward().map(Executed::Forward);
        let Some(leader) = self.await_leader(Some(deadline)).await else {
            return forward();
        };
        let call = request.call;
        let pending = if let Freshness::At(past) = request.freshness {
            let read = Box::pin(within(deadline, leader.read_past(request, past, deadline)));
            Pending::unconfirmed(read.await.and_then(|read| read))
        } else {
            leader.execute(request, deadline).await
        };
        match leader.release(pending, &call).await {
            Ok((mut answer, waited)) => {
                answer.lease = waited.or(answer.lease);
                Ok(Executed::Answer(answer))
            }
            Err(LeaderError::NotLeading) => forward(),
            // Raft refused the write for lack of a majority, and would refuse a quick retry too.
            Err(LeaderError::Failed(failure))
                if failure.kind == FailureKind::Unavailable && self.election_wait().is_zero() =>
            {
                Err(failure.retry_after(OUTAGE_RETRY_DELAY))
            }
            Err(LeaderError::Failed(failure)) => Err(failure),
        }
    }

    async fn step(&self, step: Step) -> Result<StepResult, Failure> {
        self.resources.check_rejoined()?;
        let (call, deadline) = (step.call, Deadline::of(&step.call));
        let forward = || self.tracker.forward().map(StepResult::Forward);
        let Some(leader) = self.await_leader(Some(deadline)).await else {
            return forward();
        };
        let pending = leader.step(step, deadline).await;
        match leader.release(pending, &call).await {
            Ok((mut result, waited)) => {
                if let StepResult::Answer(answer) = &mut result {
                    answer.lease = waited;
                }
                Ok(result)
            }
            Err(LeaderError::NotLeading) => forward(),
            Err(LeaderError::Failed(failure)) => Err(failure),
        }
    }

    fn abandon(&self, database: DatabaseId, transaction: RequestId) {
        if let Some(handle) = self.databases.get(self.catalogue.local(database)) {
            handle.abandon(transaction);
        }
    }

    async fn note_foreign_keys(
        &self,
        call: Call,
        database: DatabaseId,
        token: TokenTag,
        are_on: bool,
    ) -> Result<Option<Why>, Failure> {
        self.resources.check_rejoined()?;
        let (deadline, forward) = (Deadline::of(&call), || self.tracker.forward().map(Some));
        let Some(leader) = self.await_leader(Some(deadline)).await else {
            return forward();
        };
        let noted = within(deadline, leader.note_foreign_keys(database, token, are_on)).await?;
        match leader.release(Pending::unconfirmed(noted), &call).await {
            Ok(_) => Ok(None),
            Err(LeaderError::NotLeading) => forward(),
            Err(LeaderError::Failed(failure)) => Err(failure),
        }
    }
}

#[async_trait]
impl Lists for Primary {
    async fn database(&self, name_or_id: &str) -> Result<Option<DatabaseInfo>, Failure> {
        self.resources.check_rejoined()?;
        let catalogue = self.catalogue.require()?;
        let Some(entry) = catalogue.find(name_or_id) else {
            return Ok(None);
        };
        let info = describe(&catalogue, entry, self.membership.region_of_leader());
        self.catalogue.measure(&catalogue, info).await.map(Some)
    }

    async fn databases(&self, list: ListDatabases) -> Result<DatabaseList, Failure> {
        self.resources.check_rejoined()?;
        if self.resources.cluster.uses_registry() {
            return self.resources.cluster.list(&list).await;
        }
        let (catalogue, region) = (
            self.catalogue.require()?,
            self.membership.region_of_leader(),
        );
        let (page, total) = catalogue.page(&list);
        let databases = page
            .iter()
            .map(|entry| describe(&catalogue, entry, region.clone()));
        Ok(DatabaseList {
            databases: databases.collect(),
            total,
        })
    }

    async fn statuses(
        &self,
        after: Option<LocalId>,
        limit: usize,
    ) -> Vec<(LocalId, DatabaseStatus)> {
        let catalogue = self.catalogue.get();
        let all = self.databases.walk(after, |id, row| match row {
            Row::Open(handle) => {
                let position = handle.database().position();
                Some((
                    id,
                    position.unwrap_or_else(|| handle.durable()),
                    handle.damage(),
                ))
            }
            Row::Asleep(position) => Some((id, position, None)),
        });
        let listed = all.filter_map(|(id, position, damaged)| {
            let (uuid, name) = match catalogue.as_ref().and_then(|known| known.get(id)) {
                Some(entry) => entry
                    .is_visible()
                    .then(|| (entry.uuid, entry.name.clone()))?,
                // Hide unlisted databases: a Raft log replay briefly brings back copies that have moved to another cell.
                None if self.catalogue.directory.has_cells() && id != LocalId::CATALOGUE => {
                    return None;
                }
                None => (id.uuid_if_first(), String::new()),
            };
            let status = DatabaseStatus {
                uuid,
                name,
                position,
                damaged,
            };
            Some((id, status))
        });
        listed.take(limit).collect()
    }

    async fn commits(&self, counted: CommitScope<'_>) -> u64 {
        let feed = &self.context.feed;
        let seq = |database| Some(feed.newest(database)?.seq.0);
        count_commits(
            counted,
            self.catalogue.get().as_deref(),
            feed.commits(),
            seq,
        )
    }

    fn revoked(&self) -> Vec<RevokedToken> {
        let catalogue = self.catalogue.get();
        catalogue.map_or_else(Vec::new, |catalogue| catalogue.revoked().collect())
    }

    async fn last_move_ms(&self, database: DatabaseId) -> Result<Option<u64>, Failure> {
        let newest = moves::newest_of_database(&*self.catalogue, database);
        Ok(newest.await?.map(|row| row.at_ms))
    }

    async fn first_answer(&self, request: RequestId) -> Result<Option<FirstAnswer>, Failure> {
        // A committed answer stays valid in every term, so this node need not lead.
        if self.catalogue.get().is_none() {
            return Ok(None);
        }
        let Some(first) = self.resources.cluster.first_answer(request).await? else {
            return Ok(None);
        };
        // But a cell that has replaced this one may lack the commit.
        self.tracker.check.ok_unless_replaced(Ok(Some(first))).await
    }

    async fn deleted(
        &self,
        call: Call,
        name: Option<&str>,
    ) -> Result<Vec<DeletedDatabase>, Failure> {
        let deadline = Deadline::of(&call);
        let leader = self.confirmed_leader(deadline).await?;
        let search = Search::new(&*self.history, deadline);
        let deleted = within(deadline, search.deleted(name)).await?;
        let (deleted, _) = leader.release(Pending::unconfirmed(deleted), &call).await?;
        Ok(deleted)
    }

    async fn former_name(&self, call: Call, database: DatabaseId) -> Result<String, Failure> {
        let deadline = Deadline::of(&call);
        let leader = self.confirmed_leader(deadline).await?;
        let name = within(deadline, leader.former_name(database)).await?;
        let (name, _) = leader.release(Pending::unconfirmed(name), &call).await?;
        Ok(name)
    }
}

#[async_trait]
impl Names for Primary {
    fn resolve(&self, name_or_id: &str) -> Option<DatabaseId> {
        Some(self.catalogue.get()?.find(name_or_id)?.uuid)
    }

    fn name(&self, database: DatabaseId) -> Option<String> {
        let catalogue = self.catalogue.get()?;
        Some(catalogue.owned(catalogue.local(database))?.name.clone())
    }

    fn restrictions(&self, database: DatabaseId) -> Restrictions {
        let catalogue = self.context.catalogue.read();
        let entry = catalogue.as_ref().and_then(|it| it.get(it.local(database)));
        entry
            .map(|it| it.attributes.restrictions)
            .unwrap_or_default()
    }

    async fn wait_for_restrictions(&self) -> Result<(), Failure> {
        // A leader reads its catalogue before it acknowledges a change.
        if self.tracker.serves() {
            return Ok(());
        }
        if !self.context.is_installing.load(Ordering::SeqCst) {
            let Some(logged) = self.databases.newest_committed(LocalId::CATALOGUE) else {
                return Ok(());
            };
            let mut read_at = self.catalogue.position.subscribe();
            let read = read_at.wait_for(|at| at.is_some_and(|at| at.reached(&logged)));
            if timeout(CATALOGUE_READ_WAIT, read).await.is_ok() {
                return Ok(());
            }
        }
        Err(Failure::unavailable(
            "this voter is catching up, and cannot tell yet whether the token is still valid: try another node",
        ))
    }

    fn reads(&self, database: DatabaseId) -> Reads {
        let catalogue = self.context.catalogue.read();
        let entry = catalogue.as_ref().and_then(|it| it.get(it.local(database)));
        entry.map_or(Reads::Fresh, |it| it.attributes.reads.unwrap_or_default())
    }

    fn has_foreign_keys_off(&self, database: DatabaseId, token: TokenTag) -> bool {
        let catalogue = self.context.catalogue.read();
        let entry = catalogue.as_ref().and_then(|it| it.get(it.local(database)));
        entry.is_some_and(|it| it.attributes.has_foreign_keys_off(token))
    }

    async fn catch_up(
        &self,
        database: DatabaseId,
        _: Option<&str>,
        is_own: bool,
    ) -> Result<(), Failure> {
        let is_listed = || self.resolve(&database.to_string()).is_some();
        if !is_own && !is_listed() {
            return Ok(());
        }
        // A leader reads its catalogue before it acknowledges a change.
        let Some(leader) = self.tracker.upstream() else {
            return self.confirm_lead(CONFIRM_TIMEOUT).await;
        };
        let directory = &self.catalogue.directory;
        directory.note_leader(directory.own(), leader);
        let read_at = self.catalogue.position.subscribe();
        directory.catch_up(database, read_at, is_listed).await
    }

    fn uuid_of(&self, database: LocalId) -> DatabaseId {
        let catalogue = self.catalogue.get();
        catalogue.map_or(database.uuid_if_first(), |it| it.uuid_of(database))
    }

    async fn locate(&self, name_or_id: &str, limit: Duration) -> Result<Option<CellId>, Failure> {
        self.resources.check_rejoined()?;
        self.moves.locate(name_or_id, Deadline::after(limit)).await
    }

    fn is_revoked(&self, token: &str) -> bool {
        let catalogue = self.catalogue.get();
        catalogue.is_some_and(|catalogue| catalogue.is_revoked(token))
    }
}

#[async_trait]
impl Health for Primary {
    async fn summary(&self) -> NodeStatus {
        let leadership = self.consensus.leadership().borrow().clone();
        NodeStatus {
            node: self.config.node,
            role: Role::Primary,
            region: self.config.region.clone(),
            leading: self.tracker.serves_with_quorum(),
            term: leadership.term,
            primary_url: leadership.leader.map(|leader| leader.address),
            databases: Vec::new(),
            replicas: self.context.feed.replicas(),
            cell: Some(self.membership.cell_status()),
        }
    }

    fn children(&self) -> Vec<(NodeId, ReplicaStatus)> {
        self.context.feed.children()
    }

    fn cluster(&self) -> Option<ClusterId> {
        Some(self.catalogue.get()?.cluster())
    }

    fn upstream(&self) -> Option<String> {
        self.tracker.upstream()
    }

    fn election_wait(&self) -> Duration {
        self.tracker.contact.election_wait()
    }

    async fn confirm_lead(&self, limit: Duration) -> Result<(), Failure> {
        self.confirmed_leader(Deadline::after(limit)).await?;
        Ok(())
    }

    fn broken_links(&self) -> Vec<(NodeId, NodeId)> {
        self.membership.broken_links()
    }

    fn has_caught_up(&self) -> bool {
        self.caught_up.load(Ordering::Relaxed)
    }

    async fn wait_for_leader(&self, limit: Duration) -> Result<(), Failure> {
        // A voter remembers its last leader across a restart. That one may be down, and this voter may be elected instead.
        let is_following = || {
            self.tracker.other_leader().is_some()
                && self.consensus.metrics().cell_committed.is_some()
        };
        let is_settled =
            || self.tracker.serves() || is_following() || self.election_wait().is_zero();
        // The wait for an election may end just after the limit.
        match poll_until(limit.min(self.election_wait()), is_settled).await || is_settled() {
            true => Ok(()),
            false => Err(self.tracker.no_leader()),
        }
    }

    fn check_lag(&self) -> Result<(), Failure> {
        if let Some(leader) = self.tracker.other_leader() {
            self.tracker.check_link_to(&leader)?;
        }
        self.progress.lock().check_ready()
    }

    fn ready(&self) -> Result<(), Failure> {
        self.resources.check_rejoined()?;
        if self.membership.is_retiring() {
            // The node still serves requests. This only tells load balancers to send no more.
            return Err(shut_down());
        }
        // A leader without a majority may have been replaced. A follower needs the catalogue to forward requests.
        let follows = || self.upstream().is_some() && self.catalogue.get().is_some();
        match self.tracker.serves_with_quorum() || follows() {
            true => Ok(()),
            false => Err(self.tracker.no_leader()),
        }
    }
}

impl Primary {
    /// Returns the leader if this node serves, now or after a running election. Waits at most 3/4 of the remaining time.
    async fn await_leader(&self, deadline: Option<Deadline>) -> Option<Leader<'_>> {
        let mut leader = self.resources.leader();
        if leader.is_none() {
            let limit = deadline.map_or(Duration::MAX, |deadline| deadline.remaining() / 4 * 3);
            Box::pin(self.tracker.wait_for_leader(limit)).await;
            leader = self.resources.leader();
        }
        if !leader?.wait_replacement_check(deadline).await {
            return None;
        }
        // Without a majority nothing commits, and a request would only queue behind the writes in flight.
        let (leader, contact) = (leader?, &self.tracker.contact);
        let has_quorum = contact.is_certainly_fresh(&self.consensus).await;
        // Check the term too: a recent message from another leader also counts as fresh quorum contact.
        (has_quorum && leader.is_current()).then_some(leader)
    }

    pub(super) async fn require_leader(&self) -> Result<Leader<'_>, Failure> {
        self.resources.check_rejoined()?;
        // Wait out a brief loss of quorum contact here, because the router retries queries but not operations.
        let (tracker, contact) = (&self.tracker, &self.tracker.contact);
        let is_settled = || contact.is_steady() || !tracker.serves();
        if !is_settled() {
            Box::pin(poll_until(contact.election_wait(), is_settled)).await;
        }
        let leader = self.await_leader(None).await;
        leader.ok_or_else(|| self.tracker.no_leader())
    }

    /// Returns the leader once a majority has confirmed that this node still leads. Without that, a deposed leader could act on a
    /// stale catalogue, as when it finds that there is nothing to change.
    pub(super) async fn confirmed_leader(&self, deadline: Deadline) -> Result<Leader<'_>, Failure> {
        let confirmed = async {
            loop {
                // This fails, and ends the loop, once quorum contact has been lost for long.
                let leader = self.require_leader().await?;
                if leader.confirm_or_time_out(deadline).await? {
                    return Ok(leader);
                }
                sleep(CONFIRM_AGAIN_AFTER).await;
            }
        };
        within(deadline, Box::pin(confirmed)).await?
    }
}
