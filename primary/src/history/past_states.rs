//! Finds and builds past states of databases, and explains to clients why one is missing.

mod cell_history;
mod changes;
mod copies;
mod deleted;
mod unrecorded;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidemark_archive::{ArchiveError, History, State};
use tidemark_catalogue::Catalogue;
use tidemark_catalogue::deletions::Deletion;
use tidemark_catalogue::epoch_ends::RestoreOutcome;
use tidemark_consensus::Consensus;
use tidemark_history::{Archive, Gap, HistoryError, PastPages, PastState};
use tidemark_host::budget::{Holder, Work, WorkingMemory};
use tidemark_host::{Deadline, SteadyClock};
use tidemark_moves::past::{CellHistory as _, FoundState, Search};
use tidemark_protocol::contract::LONG_WORK_MAX;
use tidemark_protocol::node::{HistoryList, HistoryQuery, Moment};
use tidemark_protocol::{
    Bookmark, BookmarkKey, CatalogueEntry, DatabaseId, Failure, FailureKind, LocalId, Position,
    ShortBookmark, with_causes,
};

use crate::catalogue::CatalogueView;
use crate::config::PrimaryConfig;
use crate::databases::Databases;
use crate::failures::{full, shut_down};
use crate::leader_tracker::LeaderTracker;
use crate::pipeline::DatabaseHandle;
use crate::stall_timeout::with_stall_timeout;

pub(crate) use self::changes::VoterPast;
pub(crate) use self::copies::{BODY_BYTES_MAX, copy_routes};

/// The retry delay suggested to clients while the history is busy.
const BUSY_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often to check whether a database was deleted or replaced, while one of its past states is being built.
const CLOSING_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Converts errors of a database's history into failures for clients, which name states by their bookmarks.
struct FailureContext {
    key: BookmarkKey,
    database: DatabaseId,
    /// Whether this voter may still fetch missing history from other voters.
    is_fetching: bool,
}

impl FailureContext {
    /// Builds the failure for an error in reading the state at `position`.
    fn of_position(&self, position: Position, error: HistoryError) -> Failure {
        let what = format!("the state of bookmark {}", self.bookmark(position));
        self.failure(&what, error)
    }

    fn bookmark(&self, position: Position) -> Bookmark {
        Bookmark::issue(&self.key, self.database, position)
    }

    /// Reports that `what` is not in the history, and which states are.
    fn not_kept(&self, what: &str, kept: &Gap) -> Failure {
        if self.is_fetching {
            return still_fetching(&format!("{what} of database {}", self.database));
        }
        let Gap { before, after } = kept;
        let before = before.map(|before| format!("up to bookmark {}", self.bookmark(before)));
        let after = after.map(|after| format!("from bookmark {} on", self.bookmark(after)));
        let kept = match (before, after) {
            (Some(before), Some(after)) => {
                format!(
                    "; there is a gap in its history, which is kept {before}, and again {after}"
                )
            }
            (Some(one), None) | (None, Some(one)) => format!("; its history is kept {one}"),
            (None, None) => String::new(),
        };
        let text = format!(
            "{what} of database {} is not in its history{kept}",
            self.database
        );
        Failure::bad_request(text)
    }

    fn failure(&self, what: &str, error: HistoryError) -> Failure {
        match error {
            HistoryError::Archive(ArchiveError::Gap { before, after, .. }) => {
                self.not_kept(what, &Gap { before, after })
            }
            HistoryError::Archive(ArchiveError::Unknown { .. }) => {
                self.not_kept(what, &Gap::default())
            }
            // Report a full disk as overload: restores and change streams retry after that, but not after a SQL error.
            HistoryError::Archive(error) | HistoryError::Large(error) if error.is_full() => {
                let text = format!(
                    "the leader's disk has no room for {what}: {}",
                    with_causes(&error)
                );
                Failure::overloaded(text).retry_after(BUSY_RETRY_DELAY)
            }
            HistoryError::Stopped => shut_down(),
            HistoryError::Remote(failure) | HistoryError::Memory(failure) => failure,
            error @ (HistoryError::Archive(_)
            | HistoryError::Engine(_)
            | HistoryError::Open(_)
            | HistoryError::Rebuild(_)
            | HistoryError::Busy
            | HistoryError::Large(_)) => {
                let error = with_causes(&error);
                tracing::error!(database = %self.database, %error, "history cannot be read");
                Failure::internal(format!("{what} cannot be read from the history: {error}"))
            }
        }
    }
}

/// Reports that this voter does not have `what` yet.
pub(crate) fn still_fetching(what: &str) -> Failure {
    let text = format!(
        "{what} is not in the leader's history yet: the leader is fetching it from the other voters. Try again"
    );
    Failure::unavailable(text).retry_after(BUSY_RETRY_DELAY)
}

/// Reports that the history lacks a database's newest state. The history skips transactions if its disk is full or hangs.
pub(crate) fn history_behind_error(archive: &Archive) -> Failure {
    match archive.is_paused() {
        true => full(
            "the leader's history is paused until its disk has room, and a branch is made from the history",
        ),
        false => Failure::overloaded(
            "the history has not kept up with the writes to this database; try again",
        )
        .retry_after(BUSY_RETRY_DELAY),
    }
}

/// A voter's access to the past states of its databases.
#[derive(Debug)]
pub(crate) struct PastStates {
    pub(crate) config: Arc<PrimaryConfig>,
    pub(crate) consensus: Consensus,
    pub(crate) tracker: Arc<LeaderTracker>,
    pub(crate) clock: Arc<SteadyClock>,
    pub(crate) databases: Arc<Databases>,
    pub(crate) catalogue: Arc<CatalogueView>,
    /// This is `None` if the voter keeps no history.
    pub(crate) archive: Option<Arc<Archive>>,
    /// Caches deletions found by searching the catalogue's history. `None` marks a database that was never visible to clients.
    pub(crate) unrecorded: tokio::sync::Mutex<HashMap<LocalId, Option<Deletion>>>,
}

impl PastStates {
    fn failures(&self, catalogue: &Catalogue, database: DatabaseId) -> FailureContext {
        FailureContext {
            key: *catalogue.bookmark_key(),
            database,
            is_fetching: self.is_fetching(),
        }
    }

    /// Whether this voter has missed history, and has not yet requested it from every other voter.
    pub(crate) fn is_fetching(&self) -> bool {
        self.consensus.has_other_voters()
            && self.archive.as_ref().is_some_and(|it| it.is_fetching())
    }

    pub(crate) fn archive(&self) -> Result<&Arc<Archive>, Failure> {
        self.archive.as_ref().ok_or_else(|| {
            Failure::bad_request("no past states are kept: this cell runs with history = 0s")
        })
    }

    /// Finds a past state. It may be in another cell, or under a former UUID.
    pub(crate) async fn find(
        &self,
        catalogue: &Catalogue,
        handle: &DatabaseHandle,
        past: Moment,
        search: &mut Search<'_>,
    ) -> Result<FoundState, Failure> {
        let entry = entry_of(catalogue, handle)?;
        match past {
            Moment::Time(_) | Moment::Ago(_) => search.at_time(entry, self.time_of(past)?).await,
            Moment::Short(short) => {
                let present = self.present(catalogue, handle, search).await?;
                match ShortBookmark::from(present.position) {
                    newest if short == newest => Ok(present),
                    newest if short < newest => search.at_short(entry, short).await,
                    newest => {
                        let text = format!(
                            "the state {short} does not exist: the database is at {newest}"
                        );
                        Err(Failure::bad_request(text))
                    }
                }
            }
            Moment::Bookmark(bookmark) => {
                search
                    .at_bookmark(entry, bookmark, catalogue.bookmark_key())
                    .await
            }
        }
    }

    /// Returns the newest state that was acknowledged.
    pub(crate) async fn present(
        &self,
        catalogue: &Catalogue,
        handle: &DatabaseHandle,
        search: &mut Search<'_>,
    ) -> Result<FoundState, Failure> {
        let stay = search.present(entry_of(catalogue, handle)?).await?;
        handle.caught_up().await?;
        present_position(handle).map(|position| FoundState { stay, position })
    }

    /// Lists the transactions of a database, newest first, also those from before moves and undeletions.
    pub(crate) async fn list(
        &self,
        catalogue: &Catalogue,
        handle: &DatabaseHandle,
        query: HistoryQuery,
        deadline: Deadline,
    ) -> Result<HistoryList, Failure> {
        let search = &mut Search::new(self, deadline);
        let until = match query.until {
            Some(moment) => self.find(catalogue, handle, moment, search).await?,
            None => self.present(catalogue, handle, search).await?,
        };
        let (entry, horizon_ms) = (entry_of(catalogue, handle)?, self.archive()?.horizon_ms());
        let bookmark = until.bookmark(catalogue.bookmark_key());
        let pool = &handle.database().budget().answer_bytes;
        let memory = WorkingMemory::new(pool, Holder::of(entry.id), Work::HISTORY);
        let entries = search
            .transactions(entry, until, query, horizon_ms, memory)
            .await?;
        // An undeletion begins the numbering again, so the recoveries on record say nothing about the states before it.
        let states = entries.iter().filter(|it| !it.before_undelete);
        let is_lost =
            |at: &Position| matches!(catalogue.fate(entry.id, *at), RestoreOutcome::Lost { .. });
        Ok(HistoryList {
            until: bookmark,
            abandoned: states
                .map(|it| it.bookmark.claimed())
                .filter(is_lost)
                .collect(),
            entries,
        })
    }

    /// Makes sure that the history has the present state of a database.
    pub(crate) async fn archive_current(
        &self,
        catalogue: &Catalogue,
        database: LocalId,
        present: Position,
    ) -> Result<(), Failure> {
        let archive = self.archive()?;
        let kept = archive.ensure_recorded(self, database, present);
        match kept.await {
            Err(error @ HistoryError::Busy) => {
                Err(Failure::overloaded(error.to_string()).retry_after(BUSY_RETRY_DELAY))
            }
            Err(HistoryError::Archive(error) | HistoryError::Large(error)) if error.is_full() => {
                Err(full(&format!(
                    "the leader's history has no room for the present state: {}",
                    with_causes(&error)
                )))
            }
            kept => {
                let failures = self.failures(catalogue, catalogue.uuid_of(database));
                kept.map_err(|error| failures.of_position(present, error))
            }
        }
    }

    /// How many pages a past state has. Fails if it is not in the history.
    pub(crate) async fn page_count(
        &self,
        catalogue: &Catalogue,
        database: LocalId,
        position: Position,
    ) -> Result<u32, Failure> {
        let failures = self.failures(catalogue, catalogue.uuid_of(database));
        let count = move |history: &History| history.page_count(position);
        let count = self.archive()?.read(database, count).await;
        count.map_err(|error| failures.of_position(position, error))
    }

    /// Builds a past state in an unnamed file, and verifies its checksum.
    pub(crate) async fn build(
        &self,
        catalogue: &Catalogue,
        database: LocalId,
        position: Position,
    ) -> Result<State, Failure> {
        let built = self.archive()?.build_state(database, position);
        let failures = self.failures(catalogue, catalogue.uuid_of(database));
        self.await_archive(built)
            .await?
            .map_err(|error| failures.of_position(position, error))
    }

    /// Returns the pages of a past state that [`Self::find`] has found.
    pub(crate) async fn pages(
        &self,
        handle: &DatabaseHandle,
        found: &FoundState,
        deadline: Deadline,
    ) -> Result<PastPages, Failure> {
        let (archive, present) = (self.archive()?, handle.database());
        let pages = async {
            if let Some(remote) = Search::new(self, deadline).elsewhere(found)? {
                return Ok(archive
                    .remote_pages(&*remote, Arc::downgrade(present))
                    .await);
            }
            let present = Some(Arc::clone(present));
            self.await_archive(archive.past_pages(found.stay.id, found.position, present))
                .await
        };
        self.map_history_error(found, while_open(handle, pages).await?)
    }

    /// Opens a past state that [`Self::find`] has found, for reading.
    pub(crate) async fn open(
        &self,
        handle: &DatabaseHandle,
        found: &FoundState,
        deadline: Deadline,
    ) -> Result<PastState, Failure> {
        let (archive, present, options) = (
            self.archive()?,
            handle.database(),
            self.config.databases.engine.clone(),
        );
        let state = async {
            if let Some(remote) = Search::new(self, deadline).elsewhere(found)? {
                return Ok(archive
                    .remote_state(remote, Arc::downgrade(present), options)
                    .await);
            }
            let present = Some(Arc::clone(present));
            self.await_archive(archive.past_state(found.stay.id, found.position, present, options))
                .await
        };
        self.map_history_error(found, while_open(handle, state).await?)
    }

    /// Like [`Self::open`], for a database that need not be in this cell. The next request finds the state in the cache.
    pub(crate) async fn open_without_copy(
        &self,
        found: &FoundState,
        deadline: Deadline,
    ) -> Result<PastState, Failure> {
        let Some(remote) = Search::new(self, deadline).elsewhere(found)? else {
            return self.rebuild(found).await;
        };
        let (archive, options) = (self.archive()?, self.config.databases.engine.clone());
        self.map_history_error(
            found,
            archive.remote_state(remote, Weak::new(), options).await,
        )
    }

    /// Waits for a past state while the archive makes progress.
    async fn await_archive<F: Future>(&self, work: F) -> Result<F::Output, Failure> {
        let (archive, deadline) = (self.archive()?, Deadline::after(LONG_WORK_MAX));
        with_stall_timeout(deadline, || archive.progress(), Box::pin(work)).await
    }

    fn map_history_error<T>(
        &self,
        found: &FoundState,
        made: Result<T, HistoryError>,
    ) -> Result<T, Failure> {
        let failures = self.failures_of(&found.stay)?;
        made.map_err(|error| failures.of_position(found.position, error))
    }
}

/// Waits for `work`, but fails if the database starts closing, so that the caller releases `handle`.
async fn while_open<T>(
    handle: &DatabaseHandle,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let mut work = Box::pin(work);
    loop {
        if let Ok(made) = tokio::time::timeout(CLOSING_POLL_INTERVAL, &mut work).await {
            return made;
        }
        if handle.is_closing() {
            return Err(handle.closing_failure());
        }
    }
}

fn entry_of<'c>(
    catalogue: &'c Catalogue,
    handle: &DatabaseHandle,
) -> Result<&'c CatalogueEntry, Failure> {
    catalogue
        .get(handle.id())
        .ok_or_else(|| Failure::no_database(handle.uuid()))
}

/// The newest state that readers see.
pub(crate) fn present_position(handle: &DatabaseHandle) -> Result<Position, Failure> {
    handle.database().position().ok_or_else(|| {
        let text = format!(
            "the copy of database {} on this node is damaged",
            handle.uuid()
        );
        Failure::new(FailureKind::Damaged, text)
    })
}
