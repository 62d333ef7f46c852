//! Installs Raft's snapshot on a voter that is too far behind to catch up from the Raft log. Only the pages that differ are fetched.
//!
//! The snapshot is a [`Manifest`], which lists the position of each of the peer's databases. [`Installer::install`] durably brings every database to its position in the
//! manifest, or further:
//!
//! 1. It removes the databases that the old manifest has and the new one lacks. It also removes those that the peer
//!    reports as deleted. That the peer lacks a database is no proof of a deletion.
//! 2. If a database's pages and its request table (which deduplicates retries) are up to date, it only syncs them to disk.
//! 3. It fetches every other one ([`fetch`], and [`serve`] on the peer). It sends the hash of each page, and the peer sends the pages that differ and the missing entries of the
//!    request table.
//! 4. A few pages are applied in place. Many make a new file, which [`Databases::replace`] puts in place of the old ones.
//! 5. The catalogue comes last, so that no request is sent to a database that is not there yet.
//!
//! The peer sends its applied state, which may be later than the manifest. The state machine still starts from the
//! manifest, and each writer skips what its files have, as after a restart.
//!
//! The leader purges its log meanwhile, so another manifest may follow. Each install fetches only what changed since the last, so installs get shorter until the voter can
//! catch up from the log.
//!
//! In a cell of many databases, the small ones of which this voter has no files come first, by a shorter way ([`batch`]).
//!
//! # Interruptions
//!
//! An error, a stop or a crash can interrupt this at any point. The next try does not fetch a database again that has
//! reached its position. It may use an older manifest, of another peer. A file that is being built or put in place is
//! finished, and another try at that database is refused until then.
//!
//! | interrupted | what is on disk | at the next start or try |
//! |---|---|---|
//! | while fetching | the old files, and `main.db.part` | the old files are used, and the pages that arrived are not fetched again |
//! | after the request table was replaced | the old content, a newer table | the table names only committed requests, and the replay adds none twice |
//! | while pages are applied in place | the old state or the new one | that state is used; if a power loss took its journal entry, the position is unknown and the copy is fetched as a damaged one |
//! | after the old WAL was removed | the old content as of its last checkpoint | the log replays what follows, or the copy is fetched as a damaged one |
//! | after the new file was renamed | the new content, the old journal of positions | the position is unknown, and the copy is fetched as a damaged one |
//! | after the journal was replaced | the new state | the new state is used |
//! | before the manifest was saved | all databases, the old manifest | the log replays from the old manifest, and the writers skip that |
//! | before consensus recorded the snapshot | all databases, the new manifest | the state machine skips what the manifest covers |
//!
//! Meanwhile this voter's Raft log is too old to win an election, so it never serves a half-installed state as the leader.
//!
//! # Bounds
//!
//! A receiver fetches [`FETCHES_MAX`] databases at once, and a sender sends four. Each has a few messages in memory. Either side times out if it receives nothing, and the leader
//! tries again.

mod batch;
mod body;
mod download;
mod error;
mod fetch;

pub(crate) mod fuzzing;

mod serve;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tidemark_consensus::{Consensus, Manifest};
use tidemark_engine::genesis_position;
use tidemark_net::PeerClient;
use tidemark_protocol::{LocalId, NodeId, Position};
use tokio::time::{Instant, timeout};

use self::error::InstallError;
use self::fetch::Fetch;
use super::Databases;
use super::durability::are_many;
use super::error::DatabasesError;
use crate::config::PrimaryConfig;
use crate::pipeline::DatabaseHandle;

pub(super) use self::batch::INCOMING;
pub(crate) use self::serve::ImageServer;

/// Databases that are fetched at once.
const FETCHES_MAX: usize = 2;
/// Once a repair's download round is this short, applying the Raft log may be paused for the final round.
const ROUND_SHORT: Duration = Duration::from_millis(500);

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
            client: PeerClient::new(&config.cluster_secret, connector, batch::DOWNLOADS_MAX),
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
        let ordinary = manifest.positions.iter().map(|(id, at)| (*id, *at));
        let mut ordinary = Vec::from_iter(ordinary.filter(|(id, _)| *id != LocalId::CATALOGUE));
        if are_many(ordinary.len()) {
            for wanted in std::mem::take(&mut ordinary).chunks(batch::BATCH_MAX) {
                ordinary.extend(self.install_batch(wanted.to_vec(), source).await?);
            }
        }
        let install = |(database, at): (LocalId, Position)| async move {
            let is_logged = before.positions.get(&database) == Some(&at);
            ok_if_deleted(self.install_database(database, at, is_logged, source).await)
        };
        run_until_failure(ordinary, FETCHES_MAX, install).await.1?;
        if let Some(at) = manifest.positions.get(&LocalId::CATALOGUE) {
            install((LocalId::CATALOGUE, *at)).await?;
        }
        self.databases.begin_at(manifest);
        Ok(())
    }

    /// Replaces a damaged copy by a peer's, while the Raft log continues to be applied.
    ///
    /// The new copy must include every transaction applied meanwhile, so it is fetched in rounds, each with the changes since the
    /// last. Once rounds are short or stop shrinking, applying is paused for a final round. If that round times out, applying resumes
    /// and more rounds follow.
    pub(crate) async fn repair(
        &self,
        database: LocalId,
        source: &str,
        consensus: &Consensus,
    ) -> Result<(), InstallError> {
        let source = self.route(source);
        ok_if_deleted(self.repair_in_rounds(database, &source, consensus).await)?;
        if database == LocalId::CATALOGUE {
            self.databases.context.catalogue_changed.notify_one();
        }
        Ok(())
    }

    async fn repair_in_rounds(
        &self,
        database: LocalId,
        source: &str,
        consensus: &Consensus,
    ) -> Result<(), InstallError> {
        let mut fetch = Fetch::begin(self, database, source, None).await?;
        let mut took_before = Duration::MAX;
        // Check each round: applying the Raft log may still bring the copy to a known position, and make the repair unnecessary.
        while self.intact_copy(database).await.is_none() {
            let begun = Instant::now();
            let mut position = fetch.fetch_round().await?;
            let took = begun.elapsed();
            let shrinks = took < std::mem::replace(&mut took_before, took) / 4 * 3;
            let pause = consensus
                .pause(database)
                .await
                .ok_or(InstallError::Stopped)?;
            let at = pause.position.unwrap_or_else(genesis_position);
            if !covers(position, at) {
                if shrinks && took > ROUND_SHORT {
                    continue;
                }
                let mut round = pin!(fetch.fetch_round());
                let Ok(last) = timeout(2 * took.max(ROUND_SHORT), &mut round).await else {
                    drop(pause);
                    round.await?;
                    continue;
                };
                position = last?;
                check_covers(database, position, at)?;
            }
            if pause.is_active() {
                return fetch.finish(position).await;
            }
        }
        fetch.discard().await
    }

    /// Returns the URL by which this node reaches the peer that advertises `source`.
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

    /// Removes the databases that the old manifest has and the new one lacks. Databases in neither are kept: an interrupted install
    /// of a newer manifest may have fetched them. They are checked against the catalogue later.
    fn remove_deleted(&self, manifest: &Manifest, before: &Manifest) {
        for database in before.positions.keys() {
            if *database != LocalId::CATALOGUE && !manifest.positions.contains_key(database) {
                self.databases.remove(*database);
            }
        }
    }

    /// Brings one database to `at`, or further. `is_logged` means that the Raft log or an earlier manifest already reached `at`.
    async fn install_database(
        &self,
        database: LocalId,
        at: Position,
        is_logged: bool,
        source: &str,
    ) -> Result<(), InstallError> {
        let asleep = self.databases.asleep(database);
        if asleep.is_some_and(|it| (is_logged || it.is_fetched) && covers(it.durable, at)) {
            return Ok(());
        }
        let intact = self.intact_copy(database).await;
        if let Some(copy) = intact.as_ref().filter(|copy| has_reached(copy, at)) {
            // After a crash, the files may contain transactions that are missing from the request table.
            let newest = copy.with_requests(|table| table.newest()).await.flatten();
            if is_logged || newest.is_some_and(|newest| newest.reached(&at)) {
                return persist(copy, at).await;
            }
        }
        let mut fetch = Fetch::begin(self, database, source, intact).await?;
        let position = fetch.fetch_round().await?;
        check_covers(database, position, at)?;
        fetch.finish(position).await
    }

    /// Returns the local copy once it has applied its queued transactions, unless it is damaged or at no known position.
    async fn intact_copy(&self, database: LocalId) -> Option<Arc<DatabaseHandle>> {
        let copy = self.databases.visit(database).await?;
        (copy.wait_drained().await && copy.damage().is_none()).then_some(copy)
    }
}

/// Fetches up to `at_once` databases at a time. Returns what the fetches that succeeded gave, and the first failure. After a failure it
/// starts no more, but awaits the running ones: none may still run when applying the log resumes.
async fn run_until_failure<T, F: Future<Output = Result<T, InstallError>>>(
    wanted: Vec<(LocalId, Position)>,
    at_once: usize,
    fetch: impl Fn((LocalId, Position)) -> F,
) -> (Vec<T>, Result<(), InstallError>) {
    let (mut wanted, mut running) = (wanted.into_iter(), FuturesUnordered::new());
    let (mut fetched, mut outcome) = (Vec::new(), Ok(()));
    loop {
        if outcome.is_ok() {
            let room = at_once - running.len();
            running.extend(wanted.by_ref().take(room).map(&fetch));
        }
        let Some(result) = running.next().await else {
            return (fetched, outcome);
        };
        outcome = outcome.and(result.map(|it| fetched.push(it)));
    }
}

/// Treats the fetch of a database that was deleted meanwhile as a success.
fn ok_if_deleted(fetched: Result<(), InstallError>) -> Result<(), InstallError> {
    match fetched {
        Err(InstallError::Databases(DatabasesError::Gone { .. })) => Ok(()),
        fetched => fetched,
    }
}

/// Makes a copy and its request table durable, at least up to `at`.
async fn persist(copy: &DatabaseHandle, at: Position) -> Result<(), InstallError> {
    let (database, durable) = (
        copy.id(),
        copy.persist().await.map_err(DatabasesError::from)?,
    );
    let behind = InstallError::NotDurable {
        database,
        durable,
        at,
    };
    durable.reached(&at).then_some(()).ok_or(behind)
}

fn has_reached(copy: &DatabaseHandle, at: Position) -> bool {
    let position = copy.database().position();
    position.is_some_and(|position| covers(position, at))
}

fn check_covers(database: LocalId, position: Position, at: Position) -> Result<(), InstallError> {
    let behind = InstallError::Behind {
        database,
        position,
        at,
    };
    covers(position, at).then_some(()).ok_or(behind)
}

/// Whether a copy at `position` includes `at`. False if only the checksums differ, which means corruption.
fn covers(position: Position, at: Position) -> bool {
    position == at || position.age(&at).is_gt()
}
