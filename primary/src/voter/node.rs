//! The gateway's requests to a voter.
//!
//! 1. If this node serves as the leader, its [`Leader`] runs the request.
//! 2. Otherwise it answers a session's read from its own copy ([`super::follower_copy`]).
//! 3. All other requests are forwarded to the leader. During an election they wait for its end. Once an election should
//!    be over and there is no leader, they fail at once.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use tidemark_host::Deadline;
use tidemark_moves::past::Search;
use tidemark_protocol::cluster::Counted;
use tidemark_protocol::dump::{DumpOptions, DumpOutput};
use tidemark_protocol::embedded::{Pull, Pulled};
use tidemark_protocol::index_advice::IndexAdvice;
use tidemark_protocol::interactive::{Step, StepResult};
use tidemark_protocol::node::{
    Answer, Branch, CreateDatabase, DatabaseInfo, DatabaseList, DatabaseReplicas, DatabaseStatus,
    DeletedDatabase, EditDatabase, FirstAnswer, HistoryEntry, HistoryQuery, Import, ListDatabases,
    Moment, NodeStatus, Preview, ReplicaStatus, Restore, Restored, RevokedToken, Role, Undelete,
    Verification,
};
use tidemark_protocol::placement::{CellId, MoveAction, MoveStatus};
use tidemark_protocol::{
    Bookmark, ClusterId, DatabaseId, Execute, Executed, Exported, Failure, FailureKind, Freshness,
    LocalId, Node, NodeId, ReadContract, RequestId,
};

use super::Primary;
use crate::catalogue::describe;
use crate::failures::{no_database, shut_down, within};
use crate::leader::{Leader, pull_timed_out};
use crate::leader_tracker::OUTAGE_WAIT;

#[async_trait]
impl Node for Primary {
    async fn execute(&self, mut request: Execute) -> Result<Executed, Failure> {
        self.resources.check_rejoined()?;
        let deadline = Deadline::after(request.deadline);
        let (database, by_uuid) = self.to_local(request.database);
        // A follower cannot prove how old its copy is, so it leaves reads with a freshness bound to the leader.
        let in_session = request.freshness == Freshness::Any
            && matches!(
                request.read,
                ReadContract::FirstUnconstrained | ReadContract::Bookmark(_)
            );
        if in_session
            && !self.tracker.serves_with_quorum()
            && let Some(answer) = Box::pin(self.read_copy(database, &mut request))
                .await
                .map_err(by_uuid)?
        {
            return Ok(Executed::Answer(answer));
        }
        let forward = || self.tracker.forward().map(Executed::Forward);
        let Some(leader) = self.leader_soon(Some(deadline)).await else {
            return forward();
        };
        if let Freshness::At(past) = request.freshness {
            let read = Box::pin(within(
                deadline,
                leader.read_past(database, request, past, deadline),
            ));
            return read.await?.map(Executed::Answer).map_err(by_uuid);
        }
        match leader.execute(database, request, deadline).await {
            Ok(Some(answer)) => self.acknowledge(Executed::Answer(answer)).await,
            Ok(None) => forward(),
            // The log refused it for lack of a majority, and would refuse a quick retry too.
            Err(failure)
                if failure.kind == FailureKind::Unavailable && self.election_wait().is_zero() =>
            {
                Err(failure.retry_after(OUTAGE_WAIT))
            }
            Err(failure) => Err(by_uuid(failure)),
        }
    }

    fn leader(&self) -> Option<&dyn tidemark_protocol::Leader> {
        Some(self)
    }

    async fn database(&self, name_or_id: &str) -> Result<Option<DatabaseInfo>, Failure> {
        self.resources.check_rejoined()?;
        let catalogue = self.catalogue.require()?;
        let Some(entry) = catalogue.find(name_or_id) else {
            return Ok(None);
        };
        let info = describe(&catalogue, entry, self.membership.region_of_leader());
        self.catalogue.measure(&catalogue, info).await.map(Some)
    }

    fn resolve(&self, name_or_id: &str) -> Option<DatabaseId> {
        Some(self.catalogue.get()?.find(name_or_id)?.uuid)
    }

    fn name(&self, database: DatabaseId) -> Option<String> {
        let catalogue = self.catalogue.get()?;
        Some(catalogue.owned(catalogue.local(database))?.name.clone())
    }

    async fn locate(&self, name_or_id: &str, limit: Duration) -> Result<Option<CellId>, Failure> {
        self.resources.check_rejoined()?;
        self.moves.locate(name_or_id, Deadline::after(limit)).await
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
        let part = list.name.as_deref().unwrap_or_default();
        let wanted = || catalogue.finished().filter(|it| it.name.contains(part));
        let skip = usize::try_from(list.offset).unwrap_or(usize::MAX);
        let take = usize::try_from(list.limit).unwrap_or(usize::MAX);
        let page = wanted().skip(skip).take(take);
        let databases = page.map(|entry| describe(&catalogue, entry, region.clone()));
        Ok(DatabaseList {
            databases: databases.collect(),
            total: wanted().count() as u64,
        })
    }

    async fn verify(&self, database: DatabaseId) -> Result<Verification, Failure> {
        // Hidden copies count too.
        let local = self.catalogue.local(database);
        let is_listed = self
            .catalogue
            .get()
            .is_some_and(|it| it.get(local).is_some());
        if database != DatabaseId::CATALOGUE && !is_listed {
            return Err(no_database(database));
        }
        let handle = self.databases.handle(local).await?;
        let source = Arc::clone(handle.database());
        let verified = self
            .context
            .on_sql_thread(move || tidemark_replication::read::verify(&source));
        verified.await?
    }

    async fn export(
        &self,
        database: DatabaseId,
        options: DumpOptions,
        limit: Duration,
        output: DumpOutput,
    ) -> Result<Exported, Failure> {
        let (database, by_uuid) = self.to_local(database);
        self.resources.check_rejoined()?;
        self.export_database(database, options, limit, output)
            .await
            .map_err(by_uuid)
    }

    async fn status(&self) -> NodeStatus {
        let catalogue = self.catalogue.get();
        let (handles, asleep) = self.databases.all_and_asleep();
        let open = handles.into_iter().map(|handle| {
            let position = handle.database().position();
            let position = position.unwrap_or_else(|| handle.durable());
            (handle.id(), position, handle.damage())
        });
        let asleep = asleep
            .into_iter()
            .map(|(id, position)| (id, position, None));
        let databases = open.chain(asleep).filter_map(|(id, position, damaged)| {
            let (uuid, name) = match catalogue.as_ref().and_then(|known| known.get(id)) {
                Some(entry) => entry
                    .is_visible()
                    .then(|| (entry.uuid, entry.name.clone()))?,
                // A replay of the log brings back copies that have moved away, for a moment.
                None if self.catalogue.directory.has_cells() && id != LocalId::CATALOGUE => {
                    return None;
                }
                None => (id.uuid_if_first(), String::new()),
            };
            Some(DatabaseStatus {
                uuid,
                name,
                position,
                damaged,
            })
        });
        NodeStatus {
            databases: databases.collect(),
            ..self.summary().await
        }
    }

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

    async fn commits(&self, counted: Counted<'_>) -> u64 {
        let feed = &self.context.feed;
        let seq = |database| Some(feed.newest(database)?.seq.0);
        counted.sum(self.catalogue.get().as_deref(), feed.commits(), seq)
    }

    fn is_revoked(&self, token: &str) -> bool {
        let catalogue = self.catalogue.get();
        catalogue.is_some_and(|catalogue| catalogue.is_revoked(token))
    }

    fn revoked(&self) -> Vec<RevokedToken> {
        let catalogue = self.catalogue.get();
        catalogue.map_or_else(Vec::new, |catalogue| catalogue.revoked().collect())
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

    fn has_caught_up(&self) -> bool {
        self.caught_up.load(Ordering::Relaxed)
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

#[async_trait]
impl tidemark_protocol::Leader for Primary {
    async fn import(&self, import: Import) -> Result<Answer, Failure> {
        let (database, by_uuid) = self.to_local(import.database);
        let (leader, deadline) = self.leader_within(import.deadline).await?;
        let answer = leader
            .import(database, import, deadline)
            .await
            .map_err(by_uuid)?;
        self.acknowledge(answer).await
    }

    async fn step(&self, step: Step) -> Result<StepResult, Failure> {
        self.resources.check_rejoined()?;
        let (database, by_uuid) = self.to_local(step.database);
        let deadline = Deadline::after(step.deadline);
        match self.leader_soon(Some(deadline)).await {
            Some(leader) => {
                let result = leader
                    .step(database, step, deadline)
                    .await
                    .map_err(by_uuid)?;
                self.acknowledge(result).await
            }
            None => self.tracker.forward().map(StepResult::Forward),
        }
    }

    fn abandon(&self, database: DatabaseId, transaction: RequestId) {
        if let Some(handle) = self.databases.get(self.catalogue.local(database)) {
            handle.abandon(transaction);
        }
    }

    async fn first_answer(&self, request: RequestId) -> Result<Option<FirstAnswer>, Failure> {
        // What is committed holds in any term, so this node need not lead.
        match self.catalogue.get() {
            Some(_) => self.resources.cluster.first_answer(request).await,
            None => Ok(None),
        }
    }

    async fn create(&self, create: CreateDatabase) -> Result<DatabaseInfo, Failure> {
        self.require_leader().await?.create(create).await
    }

    async fn delete(&self, id: DatabaseId, request: Option<RequestId>) -> Result<(), Failure> {
        let (id, by_uuid) = self.to_local(id);
        self.require_leader()
            .await?
            .delete(id, request)
            .await
            .map_err(by_uuid)
    }

    async fn edit(&self, id: DatabaseId, edit: EditDatabase) -> Result<DatabaseInfo, Failure> {
        let (id, by_uuid) = self.to_local(id);
        self.require_leader()
            .await?
            .edit(id, edit)
            .await
            .map_err(by_uuid)
    }

    async fn pull(&self, pull: Pull, output: DumpOutput) -> Result<Pulled, Failure> {
        let (database, by_uuid) = self.to_local(pull.database);
        let deadline = Deadline::after(pull.deadline);
        let pulled = async {
            let leader = self.require_leader().await?;
            leader
                .pull(database, pull, output, deadline)
                .await
                .map_err(by_uuid)
        };
        let pulled = deadline.timeout(pulled).await;
        pulled.map_err(|_| pull_timed_out(deadline.limit))?
    }

    async fn bookmark_at(
        &self,
        id: DatabaseId,
        moment: Moment,
        limit: Duration,
    ) -> Result<Bookmark, Failure> {
        let (id, by_uuid) = self.to_local(id);
        let (leader, deadline) = self.leader_within(limit).await?;
        within(deadline, leader.bookmark_at(id, moment, deadline))
            .await?
            .map_err(by_uuid)
    }

    async fn history(
        &self,
        id: DatabaseId,
        query: HistoryQuery,
        limit: Duration,
    ) -> Result<Vec<HistoryEntry>, Failure> {
        let (id, by_uuid) = self.to_local(id);
        let (leader, deadline) = self.leader_within(limit).await?;
        within(deadline, leader.list_history(id, query, deadline))
            .await?
            .map_err(by_uuid)
    }

    async fn export_past(
        &self,
        id: DatabaseId,
        at: Moment,
        options: DumpOptions,
        limit: Duration,
        output: DumpOutput,
    ) -> Result<Exported, Failure> {
        let (id, by_uuid) = self.to_local(id);
        let (leader, deadline) = self.leader_within(limit).await?;
        let export = leader.export_past(id, at, options, deadline, output);
        within(deadline, export).await?.map_err(by_uuid)
    }

    async fn deleted(&self, limit: Duration) -> Result<Vec<DeletedDatabase>, Failure> {
        let (_leader, deadline) = self.leader_within(limit).await?;
        within(
            deadline,
            Search::new(&*self.history, deadline).deleted(None),
        )
        .await?
    }

    async fn deleted_named(
        &self,
        name: &str,
        limit: Duration,
    ) -> Result<Vec<DeletedDatabase>, Failure> {
        let (_leader, deadline) = self.leader_within(limit).await?;
        within(
            deadline,
            Search::new(&*self.history, deadline).deleted(Some(name)),
        )
        .await?
    }

    async fn restore(&self, restore: Restore) -> Result<Restored, Failure> {
        let (database, by_uuid) = self.to_local(restore.database);
        let (leader, deadline) = self.leader_within(restore.deadline).await?;
        let restored = leader
            .restore(database, restore, deadline)
            .await
            .map_err(by_uuid)?;
        self.acknowledge(restored).await
    }

    async fn suggest_indexes(
        &self,
        database: DatabaseId,
        sql: String,
        limit: Duration,
    ) -> Result<IndexAdvice, Failure> {
        let (database, by_uuid) = self.to_local(database);
        let (leader, deadline) = self.leader_within(limit).await?;
        within(deadline, leader.suggest_indexes(database, sql, deadline))
            .await?
            .map_err(by_uuid)
    }

    async fn preview(
        &self,
        id: DatabaseId,
        to: Moment,
        limit: Duration,
    ) -> Result<Preview, Failure> {
        let (id, by_uuid) = self.to_local(id);
        let (leader, deadline) = self.leader_within(limit).await?;
        within(deadline, leader.preview(id, to, deadline))
            .await?
            .map_err(by_uuid)
    }

    async fn undelete(&self, undelete: Undelete) -> Result<DatabaseInfo, Failure> {
        let (leader, deadline) = self.leader_within(undelete.deadline).await?;
        leader.undelete(undelete, deadline).await
    }

    async fn former_name(&self, id: DatabaseId, limit: Duration) -> Result<String, Failure> {
        let (leader, deadline) = self.leader_within(limit).await?;
        within(deadline, leader.former_name(id)).await?
    }

    async fn branch(&self, branch: Branch) -> Result<DatabaseInfo, Failure> {
        let (database, by_uuid) = self.to_local(branch.source);
        let (leader, deadline) = self.leader_within(branch.deadline).await?;
        leader
            .branch(database, branch, deadline)
            .await
            .map_err(by_uuid)
    }

    async fn replicas(&self, database: DatabaseId) -> Result<DatabaseReplicas, Failure> {
        let tracker = &self.tracker;
        if !(tracker.serves() && tracker.contact.is_certainly_fresh(&self.consensus).await) {
            return Err(tracker.no_leader());
        }
        let handle = self
            .databases
            .handle(self.catalogue.local(database))
            .await?;
        let position = handle.database().position().unwrap_or(handle.durable());
        Ok(DatabaseReplicas {
            uuid: database,
            position,
            replicas: self
                .context
                .feed
                .replicas_of(self.catalogue.local(database), position),
        })
    }

    async fn move_database(
        &self,
        uuid: DatabaseId,
        action: MoveAction,
        request: Option<RequestId>,
        limit: Duration,
    ) -> Result<MoveStatus, Failure> {
        let (_leader, deadline) = self.leader_within(limit).await?;
        self.moves.act_once(uuid, action, request, deadline).await
    }

    async fn revoke(&self, token: RevokedToken) -> Result<(), Failure> {
        self.require_leader().await?.revoke(token).await
    }
}

impl Primary {
    /// Returns the local id of a database, and what puts the UUID in its place in the text of a failure.
    fn to_local(&self, uuid: DatabaseId) -> (LocalId, impl Fn(Failure) -> Failure + Copy + use<>) {
        let local = self.catalogue.local(uuid);
        let by_uuid = move |mut failure: Failure| {
            if local != LocalId::first(uuid) {
                failure.message = failure
                    .message
                    .replace(&local.to_string(), &uuid.to_string());
            }
            failure
        };
        (local, by_uuid)
    }

    /// Returns the leader if this node serves, now or after a running election. The wait leaves a quarter of the deadline.
    async fn leader_soon(&self, deadline: Option<Deadline>) -> Option<Leader<'_>> {
        let mut leader = self.resources.leader();
        if leader.is_none() {
            let limit = deadline.map_or(Duration::MAX, |deadline| deadline.remaining() / 4 * 3);
            Box::pin(self.tracker.wait_for_leader(limit)).await;
            leader = self.resources.leader();
        }
        if !leader?.passes_check(deadline).await {
            return None;
        }
        // Without a majority nothing commits, and a request would only queue behind the writes in flight.
        let (leader, contact) = (leader?, &self.tracker.contact);
        let has_quorum = contact.is_certainly_fresh(&self.consensus).await;
        // The contact is also fresh if another leader has just been heard.
        (has_quorum && leader.is_current()).then_some(leader)
    }

    /// Lets an answer leave, unless the cell was replaced while the request ran. That takes a pause of this process.
    async fn acknowledge<T>(&self, answer: T) -> Result<T, Failure> {
        let check = &self.tracker.check;
        if check.passes(None).await {
            return Ok(answer);
        }
        let why = check.failure().map(|failure| failure.message);
        let why = why.unwrap_or_else(|| "this cell may have been replaced".to_owned());
        let text = format!("the outcome is unknown, because {why}");
        Err(Failure::new(FailureKind::Unknown, text))
    }

    async fn require_leader(&self) -> Result<Leader<'_>, Failure> {
        self.resources.check_rejoined()?;
        let leader = self.leader_soon(None).await;
        leader.ok_or_else(|| self.tracker.no_leader())
    }

    /// Begins a deadline, and waits for the leader within it.
    async fn leader_within(&self, limit: Duration) -> Result<(Leader<'_>, Deadline), Failure> {
        let deadline = Deadline::after(limit);
        Ok((within(deadline, self.require_leader()).await??, deadline))
    }
}
