//! Connects a voter to `tidemark_history`: opens its archive, shows it the databases and the members, and starts its tasks.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use async_trait::async_trait;
use axum::Router;
use axum::http::HeaderMap;
use axum::response::IntoResponse;
use prometheus_client::registry::Registry;
use tidemark_consensus::{LogIndex, MemberStatus};
use tidemark_engine::Database;
use tidemark_history::{Archive, ArchiveConfig, Databases, OpenDatabase, Peer, backup};
use tidemark_host::Environment;
use tidemark_net::{PeerClient, unauthorized};
use tidemark_protocol::{DatabaseId, Failure, Position};
use tokio_util::sync::CancellationToken;

use crate::cell::Primary;
use crate::config::PrimaryConfig;
use crate::error::PrimaryError;
use crate::pipeline::Line;
use crate::routes::meant_for;

/// Opens the voter's archive, unless it keeps no history. The log replays what came after `index`.
pub(crate) async fn open(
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
        let admitted = backup::admit(&archive, store).await;
        admitted
            .map_err(PrimaryError::History)?
            .map_err(PrimaryError::Backup)?;
    }
    Ok(Some(archive))
}

/// Starts the tasks that maintain the history and its backup.
pub(crate) fn spawn_tasks(primary: &Arc<Primary>, stop: &CancellationToken) {
    let Some(archive) = &primary.archive else {
        return;
    };
    let (databases, archive) = (|| Arc::clone(primary), || Arc::clone(archive));
    primary.spawn("keep the history", archive().run(databases(), stop.clone()));
    let voter = Arc::clone(primary);
    let backfill = archive().backfill(databases(), Box::new(move || peers(&voter)), stop.clone());
    primary.spawn("fetch missed history", backfill);
    if let Some(store) = primary.config.backup.clone() {
        let test_bytes = primary.config.backup_test_bytes;
        let upload = backup::run(databases(), archive(), store, test_bytes, stop.clone());
        primary.spawn("copy the history", upload);
    }
}

/// Returns the other members of the cell, or `None` while this voter is not a member.
fn peers(primary: &Primary) -> Option<Vec<Peer>> {
    let config = &primary.config;
    let mut members = primary.consensus.members().members;
    members.remove(members.iter().position(|it| it.node == config.node)?);
    let peer = |member: &MemberStatus| {
        let url = config.via.get(&member.node).unwrap_or(&member.address);
        let client = PeerClient::new(&config.cluster_secret, &primary.environment.connector, 1);
        Peer::new(member.node, member.incarnation, url, client)
    };
    Some(members.iter().map(peer).collect())
}

/// Returns the routes by which other members read this voter's history.
pub(crate) fn routes<S>(primary: &Arc<Primary>) -> Router<S> {
    let voter = Arc::clone(primary);
    let refuse = move |headers: &HeaderMap| {
        if voter.config.cluster_secret.admit(headers).is_none() {
            return Some(unauthorized());
        }
        Some(meant_for(&voter, headers).err()?.into_response())
    };
    tidemark_history::routes(primary.archive.clone(), Box::new(refuse))
}

#[async_trait]
impl Databases for Primary {
    fn has(&self, database: DatabaseId) -> bool {
        self.databases.has(database)
    }

    fn position(&self, database: DatabaseId) -> Option<Position> {
        self.databases.position(database)
    }

    fn positions(&self) -> Vec<(DatabaseId, Position)> {
        let (open, asleep) = self.databases.all_and_asleep();
        let open = open
            .iter()
            .filter_map(|line| Some((line.id(), line.database().position()?)));
        open.chain(asleep).collect()
    }

    async fn wake(&self, database: DatabaseId) -> Option<Arc<dyn OpenDatabase>> {
        Some(self.databases.wake(database).await?)
    }

    async fn jurisdiction(&self, database: DatabaseId) -> Result<Option<String>, Failure> {
        Primary::jurisdiction(self, database).await
    }
}

#[async_trait]
impl OpenDatabase for Line {
    fn database(&self) -> &Arc<Database> {
        Line::database(self)
    }

    async fn caught_up(&self) {
        Line::caught_up(self).await;
    }

    fn is_leaving(&self) -> bool {
        Line::is_leaving(self)
    }
}
