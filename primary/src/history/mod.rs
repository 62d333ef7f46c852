//! Connects a voter to `tidemark_history`: opens its archive, gives it access to the databases and the members, and starts its tasks.

mod past_states;
mod read_index;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use prometheus_client::registry::Registry;
use tidemark_catalogue::erasures;
use tidemark_catalogue::moves::{self, RowState};
use tidemark_cells::Voter as _;
use tidemark_consensus::{LogIndex, MemberStatus};
use tidemark_engine::{Database, OpenDatabase};
use tidemark_history::{Archive, ArchiveConfig, Databases, Peer, backup};
use tidemark_host::{Environment, Tasks};
use tidemark_net::PeerClient;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{Failure, FailureKind, LocalId, Position};
use tokio_util::sync::CancellationToken;

use self::past_states::copy_routes;
use crate::config::PrimaryConfig;
use crate::databases::Row;
use crate::error::PrimaryError;
use crate::pipeline::DatabaseHandle;

pub(crate) use self::past_states::{
    BODY_BYTES_MAX, PastStates, VoterPast, history_behind_error, present_position,
};

/// The time between two checks whether the voter has caught up with the leader.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Opens the voter's archive, unless the history is disabled. Raft log entries after `index` will be replayed into it.
pub(crate) async fn open_archive(
    config: &PrimaryConfig,
    index: Option<LogIndex>,
    environment: &Environment,
    registry: &mut Registry,
) -> Result<Option<Arc<Archive>>, PrimaryError> {
    if config.history.is_zero() {
        return Ok(None);
    }
    let own = ArchiveConfig {
        directory: config.directory.clone(),
        folder: config.archive.clone(),
        incarnation: config.incarnation,
        retention: config.history,
    };
    let index = index.map(|index| index.0);
    let archive = Archive::open(&own, index, environment.clone(), registry);
    let archive = archive.map_err(PrimaryError::History)?;
    if let Some(store) = &config.backup {
        if config.home.is_some() && index.is_none() {
            backup::check_new_cell_store(store)
                .await
                .map_err(PrimaryError::Backup)?;
        }
        let admitted = backup::admit(&archive, store).await;
        admitted
            .map_err(PrimaryError::History)?
            .map_err(PrimaryError::Backup)?;
    }
    Ok(Some(archive))
}

/// Starts the tasks that maintain the history and its backup.
pub(crate) fn spawn_history_tasks(
    history: &Arc<PastStates>,
    tasks: &Tasks,
    stop: &CancellationToken,
) {
    let Some(archive) = &history.archive else {
        return;
    };
    let (databases, archive) = (|| Arc::clone(history), || Arc::clone(archive));
    tasks.spawn("keep the history", archive().run(databases(), stop.clone()));
    let voter = Arc::clone(history);
    let backfill = archive().backfill(databases(), Box::new(move || peers(&voter)), stop.clone());
    tasks.spawn("fetch missed history", backfill);
    if let Some(store) = history.config.backup.clone() {
        let test_bytes = history.config.backup_test_bytes;
        let upload = backup::run(databases(), archive(), store, test_bytes, stop.clone());
        tasks.spawn("copy the history", upload);
    }
}

/// Lets the history and the backup be dated at this voter's stop. Consensus must still run.
pub(crate) async fn confirm_last_date(history: &PastStates) {
    if let Some(archive) = &history.archive {
        archive.confirm_date().await;
    }
}

/// Waits a limited time for the backup to get the last transactions. The voter must commit nothing more, and its tasks must still run.
pub(crate) async fn finish_backup(history: &PastStates) {
    let config = &history.config;
    // A voter without a catalogue has never been part of a cell, so it has nothing to upload.
    if let Some(archive) = &history.archive
        && config.backup.is_some()
        && history.catalogue.get().is_some()
    {
        backup::finish(archive, config.backup_stop_wait).await;
    }
}

/// Returns the other members of the cell, or `None` while this voter is not a member.
fn peers(history: &PastStates) -> Option<Vec<Peer>> {
    let config = &history.config;
    let connector = &history.databases.context.environment.connector;
    let mut members = history.consensus.members().members;
    members.remove(members.iter().position(|it| it.node == config.node)?);
    let peer = |member: &MemberStatus| {
        let url = config.via.get(&member.node).unwrap_or(&member.address);
        let client = PeerClient::new(&config.cluster_secret, connector, 1);
        Peer::new(member.node, member.incarnation, url, client)
    };
    Some(members.iter().map(peer).collect())
}

/// Returns the routes by which the other members read this voter's history.
pub(crate) fn history_routes(history: &Arc<PastStates>) -> Router {
    let threads = Arc::clone(&history.databases.context.environment.threads);
    tidemark_history::routes(history.archive.clone())
        .merge(tidemark_moves::past::member_routes(
            history.clone(),
            threads,
        ))
        .merge(copy_routes(Arc::clone(history)))
}

#[async_trait]
impl Databases for PastStates {
    fn has(&self, database: LocalId) -> bool {
        self.databases.has(database)
    }

    fn position(&self, database: LocalId) -> Option<Position> {
        self.databases.position(database)
    }

    fn positions(&self) -> Vec<(LocalId, Position)> {
        let all = self.databases.walk(None, |database, row| match row {
            Row::Open(handle) => Some((database, handle.database().position()?)),
            Row::Asleep(position) => Some((database, position)),
        });
        all.collect()
    }

    async fn wake(&self, database: LocalId) -> Option<Arc<dyn OpenDatabase>> {
        Some(self.databases.visit(database).await?)
    }

    async fn jurisdiction(&self, database: LocalId) -> Result<Option<String>, Failure> {
        PastStates::jurisdiction(self, database).await
    }

    fn listed_name(&self, database: LocalId) -> Option<String> {
        Some(self.catalogue.get()?.get(database)?.final_name().to_owned())
    }

    async fn may_hold(&self, database: LocalId) -> Result<bool, Failure> {
        if database == LocalId::CATALOGUE || self.databases.has(database) {
            return Ok(true);
        }
        if erasures::newest_number(&*self.catalogue, &[database])
            .await?
            .is_some()
        {
            return Ok(false);
        }
        let (regions, own) = (&self.config.regions, &self.config.declared_region());
        match PastStates::jurisdiction(self, database).await {
            Ok(jurisdiction) => Ok(regions.allow(jurisdiction.as_deref(), own)),
            // The database is newer than this voter's catalogue, or an earlier release deleted it without a record.
            Err(failure) if failure.kind == FailureKind::NoDatabase => Ok(true),
            Err(failure) => Err(failure),
        }
    }

    async fn caught_up(&self) {
        let mut wanted = None;
        loop {
            let has_leader = self.consensus.leadership().borrow().leader.is_some();
            let now = self.consensus.metrics();
            wanted = wanted.or(now.cell_committed.filter(|_| has_leader));
            if wanted.is_some() && now.applied >= wanted {
                return;
            }
            tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
        }
    }

    async fn read_index(&self) -> Option<u64> {
        read_index::confirmed(self).await
    }

    fn sabotaged_read_index(&self) -> Option<(u64, u64)> {
        read_index::sabotaged(self)
    }

    fn applied_index(&self) -> Option<u64> {
        Some(self.consensus.metrics().applied?.0)
    }

    fn has_damaged_copy(&self) -> bool {
        self.databases
            .all()
            .iter()
            .any(|handle| handle.is_damaged())
    }

    async fn cell(&self) -> Option<CellId> {
        // This cannot fail, because `self` holds the sender.
        let _ = self
            .catalogue
            .catalogue_position()
            .wait_for(Option::is_some)
            .await;
        Some(self.catalogue.get()?.cells()?.own)
    }

    async fn is_cancelled_copy(&self, database: LocalId) -> bool {
        let attempt = moves::attempt(&*self.catalogue, database).await;
        matches!(attempt, Ok(Some(row)) if row.state == RowState::Dropped)
    }
}

#[async_trait]
impl OpenDatabase for DatabaseHandle {
    fn database(&self) -> &Arc<Database> {
        DatabaseHandle::database(self)
    }

    fn is_damaged(&self) -> bool {
        DatabaseHandle::is_damaged(self)
    }

    async fn caught_up(&self) {
        // Ignore a failure: the archive checks the copy's position itself.
        let _ = DatabaseHandle::caught_up(self).await;
    }

    fn is_leaving(&self) -> bool {
        DatabaseHandle::is_closing(self)
    }
}
