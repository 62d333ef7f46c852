//! A replica's implementation of the traits that the gateway calls.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use tidemark_catalogue::count_commits;
use tidemark_engine::VERIFY_TIMEOUT;
use tidemark_protocol::attributes::{Attributes, Restrictions};
use tidemark_protocol::catalogue::CatalogueEntry;
use tidemark_protocol::cluster::CommitScope;
use tidemark_protocol::connection_state::TokenTag;
use tidemark_protocol::lease::Ticket;
use tidemark_protocol::node::{
    DatabaseInfo, DatabaseList, DatabaseStatus, Integrity, ListDatabases, NodeStatus,
    OperationResult, RefusedSource, RevokedToken, Role, Verification,
};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{
    Admin, Call, ClusterId, DatabaseId, Epoch, Execute, Executed, Failure, FailureKind, Health,
    Lists, LocalId, Names, Operation, Position, ReadContract, Reads, Region, Seq, Sql,
    StateChecksum,
};
use tidemark_replication::read::verify;
use tokio::time::Instant;

use crate::config::{FAILOVER_TIMEOUT, REOPEN_TIMEOUT};
use crate::copy::{DatabaseCopy, OpenCopy};
use crate::demand::ReadableCopy;
use crate::replica::Replica;
use crate::state::ReplicaState;
use crate::{demand, erasure, export, lag, read};

const NO_POSITION: Position = Position {
    epoch: Epoch(0),
    seq: Seq::ZERO,
    checksum: StateChecksum(0),
};

#[async_trait]
impl Sql for Replica {
    async fn execute(&self, mut request: Execute) -> Result<Executed, Failure> {
        if request.read == ReadContract::Primary
            && self.reads(request.database) == Reads::Global
            && let Some(bookmark) = read::global::bookmark(&self.state, &request)
        {
            request.read = ReadContract::Bookmark(bookmark);
        }
        read::execute(&self.state, request).await
    }
}

#[async_trait]
impl Admin for Replica {
    #[allow(clippy::wildcard_enum_match_arm)] // A new operation is the leader's.
    async fn perform(&self, call: Call, operation: Operation) -> Result<OperationResult, Failure> {
        Ok(match operation {
            Operation::Verify(database) => self.verify_copy(database).await?.into(),
            Operation::CheckIntegrity(database) => {
                self.check_integrity(database, &call).await?.into()
            }
            Operation::Export(database, options, output) => {
                let export = export::export(&self.state, database, options, call, output);
                export.await?.into()
            }
            Operation::RemoveRemains(erased) => {
                erasure::remove_remains(&self.state, erased).await?.into()
            }
            _ => return Err(Failure::needs_leader()),
        })
    }
}

#[async_trait]
impl Lists for Replica {
    async fn database(&self, name_or_id: &str) -> Result<Option<DatabaseInfo>, Failure> {
        let Some(entry) = find(&self.state, name_or_id, CatalogueEntry::clone) else {
            return Ok(None);
        };
        if let Some(ReadableCopy {
            copy, catalogue, ..
        }) = self.state.serving(entry.uuid)
        {
            if copy.is_unmeasured() {
                // Open the copy to measure it. If that fails, it is reported as empty.
                copy.ensure_open(Instant::now() + REOPEN_TIMEOUT).await;
            }
            if copy.lacks_first_state(&catalogue).is_some() {
                return Err(Failure::unfilled(entry.uuid));
            }
        }
        let infos = infos(&self.state, vec![entry]).await?;
        Ok(infos.into_iter().next())
    }

    async fn databases(&self, list: ListDatabases) -> Result<DatabaseList, Failure> {
        if !self.state.own.holds_catalogue || self.state.directory.has_cells() {
            let message = "this replica does not know all databases, and the leader that lists them cannot be reached";
            return Err(Failure::unavailable(message));
        }
        let Some(catalogue) = self.state.catalogue() else {
            return Err(no_catalogue(&self.state));
        };
        let (page, total) = catalogue.page(&list);
        let page = page.into_iter().cloned().collect();
        Ok(DatabaseList {
            databases: infos(&self.state, page).await?,
            total,
        })
    }

    fn revoked(&self) -> Vec<RevokedToken> {
        let catalogue = self.state.catalogue();
        let listed = catalogue.map(|catalogue| catalogue.revoked().collect());
        listed
            .or_else(|| Some(self.state.demand.settings.get()?.revoked.clone()))
            .unwrap_or_default()
    }

    async fn statuses(
        &self,
        after: Option<LocalId>,
        limit: usize,
    ) -> Vec<(LocalId, DatabaseStatus)> {
        let state = &*self.state;
        let catalogue = state.catalogue();
        let followed = state.demand.followed();
        let followed: HashMap<_, _> = followed.iter().map(|entry| (entry.id, entry)).collect();
        let entry = |id| {
            followed
                .get(&id)
                .copied()
                .or_else(|| catalogue.as_ref()?.get(id))
        };
        let name_of = |id| entry(id).map(|entry| entry.name.clone());
        let is_unfinished = |id| entry(id).is_some_and(CatalogueEntry::is_unfinished);
        // List a database only once: a child may follow it in its new cell before the local catalogue shows the move.
        let is_second = |id| {
            let first = followed.get(&id).and_then(|it| state.copy_by_uuid(it.uuid));
            first.is_some_and(|first| first.id() != id)
        };
        let is_child = !state.config.parents.is_empty();
        let mut copies = state.copies();
        copies.retain(|copy| Some(copy.id()) > after);
        copies.sort_by_cached_key(|copy| copy.id());
        copies
            .iter()
            .filter(|copy| !is_unfinished(copy.id()) && !is_second(copy.id()))
            .filter(|copy| !(is_child && copy.freshness().is_refused_by_parent))
            .map(|copy| {
                // A read may have found damage that the applier has not processed yet.
                let found = copy
                    .peek()
                    .and_then(|open| open.database.damage().map(str::to_owned));
                let status = copy.status();
                let status = DatabaseStatus {
                    uuid: entry(copy.id()).map_or(copy.id().uuid_if_first(), |entry| entry.uuid),
                    name: name_of(copy.id()).unwrap_or_default(),
                    position: status.position.unwrap_or(NO_POSITION),
                    damaged: found.or_else(|| status.damage().map(str::to_owned)),
                };
                (copy.id(), status)
            })
            .take(limit)
            .collect()
    }

    async fn commits(&self, counted: CommitScope<'_>) -> u64 {
        let state = &*self.state;
        let total = state.resources.commits.load(Ordering::Relaxed);
        let seq = |copy: Arc<DatabaseCopy>| Some(copy.with_status(|status| status.position)?.seq.0);
        let of_id = |id| state.copy(id).and_then(seq);
        let on_demand = match counted {
            CommitScope::All => 0,
            CommitScope::Listed(all) => {
                return all
                    .iter()
                    .filter_map(|uuid| state.copy_by_uuid(*uuid).and_then(seq))
                    .sum();
            }
            CommitScope::Matching(matches) => {
                let followed = state.demand.followed().into_iter();
                followed
                    .filter(|entry| matches(entry.uuid, &entry.name))
                    .filter_map(|entry| of_id(entry.id))
                    .sum()
            }
        };
        on_demand + count_commits(counted, state.catalogue().as_deref(), total, of_id)
    }
}

#[async_trait]
impl Names for Replica {
    fn resolve(&self, name_or_id: &str) -> Option<DatabaseId> {
        find(&self.state, name_or_id, |entry| entry.uuid)
    }

    fn missed(&self, name_or_id: &str) {
        self.state.demand.missed(name_or_id);
    }

    fn name(&self, database: DatabaseId) -> Option<String> {
        let name = |entry: &CatalogueEntry| entry.name.clone();
        listed(&self.state, database, name).or_else(|| self.state.demand.entry(database, name))
    }

    fn restrictions(&self, database: DatabaseId) -> Restrictions {
        let newer = self
            .state
            .copy_by_uuid(database)
            .and_then(|it| self.state.newer_restrictions(&it));
        // This comes even if newer ones are known, because it renews an old listing. Only that shows the end of a restriction.
        let stored = listed(&self.state, database, |it| it.attributes.restrictions)
            .or_else(|| self.state.demand.attribute(database, |it| it.restrictions));
        newer.or(stored).unwrap_or_default()
    }

    fn reads(&self, database: DatabaseId) -> Reads {
        listed(&self.state, database, |it| it.attributes.reads)
            .or_else(|| self.state.demand.attribute(database, |it| it.reads))
            .map_or(Reads::Fresh, Option::unwrap_or_default)
    }

    fn has_foreign_keys_off(&self, database: DatabaseId, token: TokenTag) -> bool {
        let has = |it: &Attributes| it.has_foreign_keys_off(token);
        listed(&self.state, database, |it| has(&it.attributes))
            .or_else(|| self.state.demand.attribute(database, has))
            .unwrap_or_default()
    }

    async fn catch_up(
        &self,
        database: DatabaseId,
        name: Option<&str>,
        is_own: bool,
    ) -> Result<(), Failure> {
        let (state, uuid) = (&self.state, database.to_string());
        demand::renew_listings(state, [Some(&*uuid), name].into_iter().flatten()).await?;
        let is_listed = || listed(state, database, |_| ()).is_some();
        if !state.own.holds_catalogue || !(is_own || is_listed()) {
            return Ok(());
        }
        let read_at = state.catalogue_read_at.subscribe();
        let directory = demand::directory(state);
        directory.catch_up(database, read_at, is_listed).await
    }

    fn has_catalogue(&self) -> bool {
        self.state.catalogue().is_some()
    }

    fn ticket(&self, name_or_id: &str) -> Option<Ticket> {
        let global =
            |it: &CatalogueEntry| (it.attributes.reads == Some(Reads::Global)).then_some(it.id);
        read::global::ticket(&self.state, find(&self.state, name_or_id, global)??)
    }

    fn uuid_of(&self, database: LocalId) -> DatabaseId {
        let catalogue = self.state.catalogue();
        let listed = catalogue.and_then(|it| Some(it.get(database)?.uuid));
        let uuid = listed.or_else(|| self.state.demand.uuid_of(database));
        uuid.unwrap_or(database.uuid_if_first())
    }

    fn cell_of(&self, database: DatabaseId) -> Option<CellId> {
        let state = &*self.state;
        listed(state, database, |_| state.cell_of(&state.own))
            .or_else(|| state.demand.owner(database))
    }

    fn is_revoked(&self, token: &str) -> bool {
        let is_listed = match self.state.catalogue() {
            Some(catalogue) => catalogue.is_revoked(token),
            None => self.state.demand.settings.is_revoked(token),
        };
        is_listed || self.state.is_revoked_at_a_source(token)
    }
}

#[async_trait]
impl Health for Replica {
    fn is_replica(&self) -> bool {
        true
    }

    async fn summary(&self) -> NodeStatus {
        let state = &*self.state;
        NodeStatus {
            node: state.config.node,
            role: Role::Replica,
            region: state.config.region.clone(),
            leading: false,
            term: state.own.terms.newest(),
            primary_url: self.upstream(),
            databases: Vec::new(),
            replicas: state.resources.children.all(),
            cell: None,
        }
    }

    fn cluster(&self) -> Option<ClusterId> {
        self.state.cluster()
    }

    fn upstream(&self) -> Option<String> {
        Some(self.state.own.sources.current().url)
    }

    fn parent(&self) -> Option<String> {
        let own = &self.state.own;
        own.sources.parent().filter(|_| own.is_connected())
    }

    fn refused(&self) -> Vec<RefusedSource> {
        self.state.refused()
    }

    fn election_wait(&self) -> Duration {
        FAILOVER_TIMEOUT.saturating_sub(self.state.own.disconnected_for())
    }

    fn check_lag(&self) -> Result<(), Failure> {
        lag::check_lag(&self.state)
    }

    fn ready(&self) -> Result<(), Failure> {
        let state = &*self.state;
        let is_ready = state.catalogue().is_some() || state.demand.is_loaded();
        is_ready.then_some(()).ok_or_else(|| no_catalogue(state))
    }
}

impl Replica {
    async fn copy_to_check(
        &self,
        database: DatabaseId,
    ) -> Result<(Arc<DatabaseCopy>, Arc<OpenCopy>), Failure> {
        let Some(copy) = self.state.copy_by_uuid(database) else {
            let message = format!("database {database} is not on this replica");
            return Err(Failure::new(FailureKind::NoDatabase, message));
        };
        let Some(open) = copy.ensure_open(Instant::now() + REOPEN_TIMEOUT).await else {
            let message = format!("the copy of database {database} cannot be read now");
            return Err(Failure::new(FailureKind::Damaged, message));
        };
        Ok((copy, open))
    }

    async fn check_integrity(
        &self,
        database: DatabaseId,
        call: &Call,
    ) -> Result<Integrity, Failure> {
        let (copy, open) = self.copy_to_check(database).await?;
        let until = call
            .expires
            .min((Instant::now() + VERIFY_TIMEOUT).into_std());
        let threads = &*self.state.resources.threads;
        let integrity = open.database.check_integrity(threads, until).await;
        copy.report_damage(&open.database);
        Ok(integrity)
    }

    async fn verify_copy(&self, database: DatabaseId) -> Result<Verification, Failure> {
        let (copy, open) = self.copy_to_check(database).await?;
        let verified = self.state.on_thread(move || {
            let verified = verify(&open.database);
            copy.report_damage(&open.database);
            verified
        });
        verified
            .await
            .ok_or_else(|| Failure::internal("verifying panicked"))?
    }
}

/// Calls `inspect` with a database's entry, from the catalogue or else from an on-demand copy that serves reads.
fn find<R>(
    state: &ReplicaState,
    name_or_id: &str,
    inspect: impl Fn(&CatalogueEntry) -> R,
) -> Option<R> {
    let listed = state
        .catalogue()
        .and_then(|catalogue| catalogue.find(name_or_id).map(&inspect));
    listed.or_else(|| state.demand.find(name_or_id, inspect))
}

/// Calls `inspect` with the catalogue's entry for a UUID.
fn listed<R>(
    state: &ReplicaState,
    uuid: DatabaseId,
    inspect: impl FnOnce(&CatalogueEntry) -> R,
) -> Option<R> {
    let catalogue = state.catalogue()?;
    catalogue.owned(catalogue.local(uuid)).map(inspect)
}

/// Combines catalogue entries with the sizes of the local copies. A copy that was never opened counts as empty.
async fn infos(
    state: &ReplicaState,
    entries: Vec<CatalogueEntry>,
) -> Result<Vec<DatabaseInfo>, Failure> {
    let first_region = first_region(state);
    let primary_region = state
        .own
        .source_region()
        .unwrap_or_else(|| first_region.clone());
    let copies: Vec<_> = entries.iter().map(|entry| state.copy(entry.id)).collect();
    let sizes = state.on_thread(move || {
        let measured = copies.into_iter().map(|copy| copy?.measure());
        measured.map(Option::unwrap_or_default).collect()
    });
    let sizes: Vec<(u64, u64)> = sizes
        .await
        .ok_or_else(|| Failure::internal("measuring databases panicked"))?;
    let cells = state.directory.cells();
    let cell = |id| {
        let cells = cells.as_ref()?;
        cells
            .all
            .get(&state.demand.cell_of(id).unwrap_or(cells.own))
    };
    let far = |id| {
        Some(
            &cell(id)
                .filter(|cell| cell.id != state.cell_of(&state.own))?
                .region,
        )
    };
    let info = |(entry, (file_size, num_tables)): (CatalogueEntry, (u64, u64))| {
        let first_region = far(entry.id).unwrap_or(&first_region);
        DatabaseInfo {
            file_size,
            num_tables,
            primary_region: far(entry.id).unwrap_or(&primary_region).clone(),
            ..DatabaseInfo::of_entry(&entry, cell(entry.id).map(|cell| cell.id), first_region)
        }
    };
    Ok(entries.into_iter().zip(sizes).map(info).collect())
}

fn first_region(state: &ReplicaState) -> Region {
    state
        .key_and_region()
        .map(|(_, region)| region)
        .or_else(|| state.own.source_region())
        .unwrap_or_else(|| state.config.region.clone())
}

fn no_catalogue(state: &ReplicaState) -> Failure {
    let message = match state.refused().first() {
        Some(RefusedSource { url, reason }) => {
            format!("this replica has no catalogue, and refuses {url}: {reason}")
        }
        None if !state.own.holds_catalogue => {
            let reason = state.demand.settings.failure();
            let reason = reason.as_deref().unwrap_or("no leader has answered");
            format!(
                "this replica has no cluster settings yet ({reason}). If the voters are of an older version, upgrade them or use --copies all"
            )
        }
        None => "this replica has no catalogue yet: it never reached its source".to_owned(),
    };
    Failure::unavailable(message)
}
