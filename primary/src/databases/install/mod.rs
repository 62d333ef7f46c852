//! Installs Raft's snapshot on a voter that is too far behind for the log. Only the pages that differ are fetched.
//!
//! Consensus passes on the peer's [`Manifest`]. [`Installer::install`] durably brings every database to its position in
//! the manifest, or further:
//!
//! 1. It removes the databases that the old manifest has and the new one lacks. It also removes those that the peer
//!    reports as deleted. That the peer lacks a database is no proof of a deletion.
//! 2. It makes a database durable that has already reached its position.
//! 3. It fetches every other one ([`fetch`], and [`serve`] on the peer). It sends the hash of each page, and the peer
//!    sends the pages that differ and its request table. A new file is built from both, verified against its position,
//!    and synced.
//! 4. [`Databases::replace`] closes the old files and puts the new ones in their place.
//! 5. The catalogue comes last, so that no request is sent to a database that is not there yet.
//!
//! The peer sends its applied state, which may be later than the manifest. The state machine still starts from the
//! manifest, and each writer skips what its files have, as after a restart.
//!
//! # Interruptions
//!
//! An error, a stop or a crash can interrupt this at any point. The next try does not fetch a database again that has
//! reached its position. It may use an older manifest, of another peer. A file that is being built or put in place is
//! finished, and another try at that database is refused until then.
//!
//! | interrupted | what is on disk | at the next start or try |
//! |---|---|---|
//! | while fetching | the old files, and `main.db.new` | the old files count, and the new one is removed |
//! | after the request table was replaced | the old content, a newer table | the table names only committed requests, and the replay adds none twice |
//! | after the old WAL was removed | the old content as of its last checkpoint | the log replays what follows, or the position is unknown and the database is fetched again |
//! | after the new file was renamed | the new content, the old journal of positions | the position is unknown, and all pages are fetched again |
//! | after the journal was replaced | the new state | the new state counts |
//! | before the manifest was saved | all databases, the old manifest | the log replays from the old manifest, and the writers skip that |
//! | before consensus recorded the snapshot | all databases, the new manifest | the state machine skips what the manifest covers |
//!
//! Meanwhile this voter lacks the log to win an election, so it never serves a half-installed state as the leader.
//!
//! # Bounds
//!
//! A receiver fetches [`fetch::FETCHES_MAX`] databases at once, and a sender sends four. Each has a few messages in
//! memory. A side that hears nothing for a while gives up, and the leader tries again.

mod body;
mod error;
mod fetch;

#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;

mod serve;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::{StreamExt, stream};
use tidemark_consensus::{Consensus, Manifest};
use tidemark_net::PeerClient;
use tidemark_protocol::{DatabaseId, NodeId, Position};

use self::error::InstallError;
use super::Databases;
use super::error::DatabasesError;
use crate::config::PrimaryConfig;

pub(crate) use self::serve::ImageServer;

#[derive(Debug)]
pub(crate) struct Installer {
    databases: Arc<Databases>,
    client: PeerClient,
    /// URLs that replace the addresses of some peers.
    via: HashMap<NodeId, String>,
}

impl Installer {
    pub(crate) fn new(databases: Arc<Databases>, config: &PrimaryConfig) -> Self {
        let connector = &databases.context.environment.connector;
        Self {
            client: PeerClient::new(&config.cluster_secret, connector, fetch::FETCHES_MAX),
            via: config.via.clone(),
            databases,
        }
    }

    /// Durably brings every database to its position in `manifest`, or further. `before` is the old manifest, and `source`
    /// the peer's base URL.
    pub(crate) async fn install(
        &self,
        manifest: &Manifest,
        before: &Manifest,
        source: &str,
    ) -> Result<(), InstallError> {
        let source = &self.route(source);
        self.remove_deleted(manifest, before);
        let mut ordinary: Vec<_> = manifest
            .positions
            .iter()
            .map(|(id, at)| (*id, *at))
            .collect();
        ordinary.retain(|(database, _)| *database != DatabaseId::CATALOGUE);
        let has_failed = AtomicBool::new(false);
        // Fetches that have begun run to their end, because none may still run when the log continues.
        stream::iter(ordinary)
            .map(async |(database, at)| {
                if has_failed.load(Ordering::Relaxed) {
                    return Ok(());
                }
                let installed = self.install_database(database, at, source).await;
                has_failed.fetch_or(installed.is_err(), Ordering::Relaxed);
                installed
            })
            .buffer_unordered(fetch::FETCHES_MAX)
            .fold(Ok(()), async |first, next| first.and(next))
            .await?;
        if let Some(at) = manifest.positions.get(&DatabaseId::CATALOGUE) {
            self.install_database(DatabaseId::CATALOGUE, *at, source)
                .await?;
        }
        self.databases.begin_at(manifest);
        Ok(())
    }

    /// Fetches a damaged database again, at the position `at` or later.
    pub(crate) async fn repair(
        &self,
        database: DatabaseId,
        at: Position,
        source: &str,
    ) -> Result<(), InstallError> {
        self.install_database(database, at, &self.route(source))
            .await?;
        if database == DatabaseId::CATALOGUE {
            self.databases.note_installed(HashSet::new());
        }
        Ok(())
    }

    /// Where the peer at this address is reached from here.
    fn route(&self, source: &str) -> String {
        let members = self
            .databases
            .context
            .consensus
            .get()
            .map(Consensus::members);
        let mut members = members.into_iter().flat_map(|members| members.members);
        let peer = members.find(|member| member.address == source);
        let via = peer.and_then(|peer| self.via.get(&peer.node));
        via.map_or_else(|| source.to_owned(), Clone::clone)
    }

    /// Removes the databases that the old manifest has and the new one lacks. Files that are in neither may come from an
    /// earlier try with a newer manifest, and the log will need them. The catalogue decides about those.
    fn remove_deleted(&self, manifest: &Manifest, before: &Manifest) {
        for database in before.positions.keys() {
            if *database != DatabaseId::CATALOGUE && !manifest.positions.contains_key(database) {
                self.databases.remove(*database);
            }
        }
    }

    /// Brings one database to `at`, or further.
    async fn install_database(
        &self,
        database: DatabaseId,
        at: Position,
        source: &str,
    ) -> Result<(), InstallError> {
        if self.databases.is_gone(database) || self.has(database, at).await? {
            return Ok(());
        }
        let reservation = match self.databases.reserve(database) {
            Err(DatabasesError::Gone { .. }) => return Ok(()),
            expected => expected?,
        };

        let begun = tokio::time::Instant::now();
        let Some((image, reservation)) = self.fetch(database, source, reservation).await? else {
            // The peer deleted it after it made the manifest.
            self.databases.remove(database);
            return Ok(());
        };
        let (position, fetched, kept) = (image.prepared.position(), image.received, image.kept);
        if !covers(position, at) {
            return Err(InstallError::Behind {
                database,
                position,
                at,
            });
        }
        match self.databases.replace(reservation, image.prepared).await {
            Err(DatabasesError::Gone { .. }) => return Ok(()),
            replaced => replaced?,
        }
        self.databases.context.metrics.installed_copy(fetched, kept);
        tracing::info!(
            %database, %position, fetched, kept, took = ?begun.elapsed(),
            "took over a peer's copy; page counts"
        );
        Ok(())
    }

    /// Whether the copy here has reached `at`. If so, it is made durable.
    async fn has(&self, database: DatabaseId, at: Position) -> Result<bool, InstallError> {
        let Some(handle) = self.databases.wake(database).await else {
            return Ok(false);
        };
        if !handle.drained().await || handle.is_damaged() {
            return Ok(false);
        }
        let position = handle.database().position();
        if !position.is_some_and(|position| covers(position, at)) {
            return Ok(false);
        }
        let durable = handle.persist().await.map_err(DatabasesError::from)?;
        if durable.reached(&at) {
            Ok(true)
        } else {
            Err(InstallError::NotDurable {
                database,
                durable,
                at,
            })
        }
    }
}

/// Whether a copy at `position` includes `at`. The same age with other content is damage.
fn covers(position: Position, at: Position) -> bool {
    position == at || position.age(&at).is_gt()
}
