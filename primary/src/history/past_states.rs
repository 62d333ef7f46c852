//! Finds and builds past states of databases, and explains to clients why one is missing.

mod copies;
mod deleted;
mod origins;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tidemark_archive::{ArchiveError, History, State};
use tidemark_consensus::{Consensus, RpcServer};
use tidemark_history::{Archive, Gap, HistoryError, PastPages, PastState};
use tidemark_host::{Deadline, timestamp};
use tidemark_protocol::catalogue::Deletion;
use tidemark_protocol::contract::LONG_WORK_MAX;
use tidemark_protocol::node::{HistoryEntry, HistoryQuery, Moment};
use tidemark_protocol::{
    Bookmark, BookmarkKey, Catalogue, DatabaseId, Failure, FailureKind, Position, Seq,
    ShortBookmark,
};

use crate::catalogue::CatalogueView;
use crate::config::PrimaryConfig;
use crate::databases::Databases;
use crate::failures::shut_down;
use crate::pipeline::DatabaseHandle;
use crate::standstill::while_moving;

pub(crate) use self::copies::copy_routes;
pub(crate) use self::origins::origin_routes;

/// The pause that a client should make while the history is busy.
const BUSY_WAIT: Duration = Duration::from_secs(1);
/// The time between two checks whether a database is deleted or replaced, while a past state of it is made.
const CLOSING_CHECK: Duration = Duration::from_secs(1);

/// Words the failures of a database's history. It names states by their bookmarks.
struct FailureContext<'c> {
    key: &'c BookmarkKey,
    database: DatabaseId,
    /// This voter may still fetch missing history from the others.
    is_fetching: bool,
}

impl FailureContext<'_> {
    /// Why the state at a position cannot be had.
    fn of_position(&self, position: Position, error: HistoryError) -> Failure {
        let what = format!("the state of bookmark {}", self.bookmark(position));
        self.failure(&what, error)
    }

    fn bookmark(&self, position: Position) -> Bookmark {
        Bookmark::issue(self.key, self.database, position)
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
        Failure::new(FailureKind::BadRequest, text)
    }

    fn failure(&self, what: &str, error: HistoryError) -> Failure {
        match error {
            HistoryError::Archive(ArchiveError::Gap { before, after, .. }) => {
                self.not_kept(what, &Gap { before, after })
            }
            HistoryError::Archive(ArchiveError::Unknown { .. }) => {
                self.not_kept(what, &Gap::default())
            }
            HistoryError::Stopped => shut_down(),
            error @ (HistoryError::Archive(_)
            | HistoryError::Engine(_)
            | HistoryError::Open(_)
            | HistoryError::Rebuild(_)
            | HistoryError::Busy
            | HistoryError::Large(_)) => {
                tracing::error!(database = %self.database, %error, "history cannot be read");
                let text = format!("{what} cannot be read from the history: {error}");
                Failure::new(FailureKind::Internal, text)
            }
        }
    }
}

/// Reports that this voter does not have `what` yet.
pub(crate) fn still_fetching(what: &str) -> Failure {
    let text = format!(
        "{what} is not in the leader's history yet: the leader is fetching it from the other voters. Try again"
    );
    Failure::new(FailureKind::Unavailable, text).retry_after(BUSY_WAIT)
}

/// A voter's access to the past states of its databases.
#[derive(Debug)]
pub(crate) struct PastStates {
    pub(crate) config: Arc<PrimaryConfig>,
    pub(crate) consensus: Consensus,
    pub(crate) rpc: Arc<RpcServer>,
    pub(crate) databases: Arc<Databases>,
    pub(crate) catalogue: Arc<CatalogueView>,
    /// This is `None` if the voter keeps no history.
    pub(crate) archive: Option<Arc<Archive>>,
    /// This caches the deletions that the catalogue has no record of. `None` marks a database that no client ever saw.
    pub(crate) unrecorded: tokio::sync::Mutex<HashMap<DatabaseId, Option<Deletion>>>,
}

impl PastStates {
    fn failures<'c>(&self, catalogue: &'c Catalogue, database: DatabaseId) -> FailureContext<'c> {
        FailureContext {
            key: catalogue.bookmark_key(),
            database,
            is_fetching: self.is_fetching(),
        }
    }

    /// Whether this voter has missed history, and has not yet asked each of the others for it.
    pub(crate) fn is_fetching(&self) -> bool {
        self.consensus.has_other_voters()
            && self.archive.as_ref().is_some_and(|it| it.is_fetching())
    }

    pub(crate) fn archive(&self) -> Result<&Arc<Archive>, Failure> {
        self.archive.as_ref().ok_or_else(|| {
            let text = "no past states are kept: this cell runs with history = 0s";
            Failure::new(FailureKind::BadRequest, text)
        })
    }

    /// Finds a past state. Returns its position, and the UUID under which it is kept: a former one if the database was
    /// undeleted since.
    pub(crate) async fn find(
        &self,
        catalogue: &Catalogue,
        handle: &DatabaseHandle,
        past: Moment,
    ) -> Result<(DatabaseId, Position), Failure> {
        match past {
            Moment::Time(_) | Moment::Ago(_) => {
                let time_ms = past.time_ms(self.archive()?.now_ms()).expect("a time");
                self.position_at(catalogue, handle, time_ms).await
            }
            Moment::Short(short) => Ok((
                handle.id(),
                self.find_short(catalogue, handle, short).await?,
            )),
            Moment::Bookmark(bookmark) => {
                let of = |uuid| {
                    bookmark
                        .verify(catalogue.bookmark_key(), uuid)
                        .map(|position| (uuid, position))
                };
                of(handle.id()).or_else(|error| {
                    let found = catalogue
                        .former(handle.id())
                        .find_map(|former| of(former.uuid).ok());
                    found.ok_or_else(|| Failure::new(FailureKind::BadBookmark, error.to_string()))
                })
            }
        }
    }

    /// Former UUIDs are not searched, because each of them counted its transactions from 1.
    async fn find_short(
        &self,
        catalogue: &Catalogue,
        handle: &DatabaseHandle,
        short: ShortBookmark,
    ) -> Result<Position, Failure> {
        handle.caught_up().await?;
        let present = present_position(handle)?;
        let newest = ShortBookmark::from(present);
        if short == newest {
            return Ok(present);
        }
        let what = format!("the state {short}");
        if short > newest {
            let text = format!("{what} does not exist: the database is at {newest}");
            return Err(Failure::new(FailureKind::BadRequest, text));
        }
        let failures = self.failures(catalogue, handle.id());
        let found = self
            .archive()?
            .read(handle.id(), move |history| history.find_short(short));
        let found = found
            .await
            .map_err(|error| failures.failure(&what, error))?;
        found.ok_or_else(|| failures.not_kept(&what, &Gap::default()))
    }

    /// Lists the transactions of a database, newest first, also those under its former UUIDs.
    pub(crate) async fn list(
        &self,
        catalogue: &Catalogue,
        handle: &DatabaseHandle,
        mut query: HistoryQuery,
    ) -> Result<Vec<HistoryEntry>, Failure> {
        handle.caught_up().await?;
        let (newest, until) = match query.until {
            Some(moment) => self.find(catalogue, handle, moment).await?,
            None => (handle.id(), present_position(handle)?),
        };
        let former = catalogue.former(newest).map(|former| (former.uuid, None));
        let mut entries = Vec::new();
        for (uuid, until) in Vec::from_iter([(newest, Some(until))].into_iter().chain(former)) {
            if query.limit == 0 {
                break;
            }
            let failures = self.failures(catalogue, uuid);
            let commits = self.archive()?.commits(uuid, until, query).await;
            let commits = commits.map_err(|error| failures.failure("the transactions", error))?;
            query.limit -= commits.len();
            entries.extend(commits.into_iter().map(|commit| HistoryEntry {
                time: timestamp(commit.point.clock_ms),
                bookmark: failures.bookmark(commit.point.position),
                previous_bookmark: failures.bookmark(commit.base),
                pages: commit.pages.len().try_into().unwrap_or(u32::MAX),
                before_undelete: uuid != handle.id(),
                schema: commit.schema,
            }));
        }
        Ok(entries)
    }

    /// Makes sure that the history has the present state of a database.
    pub(crate) async fn keep_present(
        &self,
        catalogue: &Catalogue,
        database: DatabaseId,
        present: Position,
    ) -> Result<(), Failure> {
        let archive = self.archive()?;
        let kept = archive.ensure_recorded(self, database, present);
        match kept.await {
            Err(error @ HistoryError::Busy) => {
                Err(Failure::new(FailureKind::Unavailable, error.to_string())
                    .retry_after(BUSY_WAIT))
            }
            kept => {
                let failures = self.failures(catalogue, database);
                kept.map_err(|error| failures.of_position(present, error))
            }
        }
    }

    /// How many pages a past state has. Fails if it is not in the history.
    pub(crate) async fn page_count(
        &self,
        catalogue: &Catalogue,
        database: DatabaseId,
        position: Position,
    ) -> Result<u32, Failure> {
        let failures = self.failures(catalogue, database);
        let count = move |history: &History| history.page_count(position);
        let count = self.archive()?.read(database, count).await;
        count.map_err(|error| failures.of_position(position, error))
    }

    /// Builds a past state in an unnamed file, and verifies its checksum.
    pub(crate) async fn build(
        &self,
        catalogue: &Catalogue,
        database: DatabaseId,
        position: Position,
    ) -> Result<State, Failure> {
        let built = self.archive()?.build_state(database, position);
        self.watch(catalogue, None, (database, position), built)
            .await
    }

    /// Returns the pages of a past state that [`Self::find`] has found.
    pub(crate) async fn pages(
        &self,
        catalogue: &Catalogue,
        handle: &DatabaseHandle,
        found @ (kept_as, position): (DatabaseId, Position),
    ) -> Result<PastPages, Failure> {
        let present = Some(Arc::clone(handle.database()));
        let pages = self.archive()?.past_pages(kept_as, position, present);
        self.watch(catalogue, Some(handle), found, pages).await
    }

    /// Opens a past state that [`Self::find`] has found, for reading.
    pub(crate) async fn open(
        &self,
        catalogue: &Catalogue,
        handle: &DatabaseHandle,
        found @ (kept_as, position): (DatabaseId, Position),
    ) -> Result<PastState, Failure> {
        let (present, options) = (Arc::clone(handle.database()), self.config.engine.clone());
        let state = self
            .archive()?
            .past_state(kept_as, position, Some(present), options);
        self.watch(catalogue, Some(handle), found, state).await
    }

    /// Waits for a past state while the archive makes progress, and the voter does not wait for `handle` to be dropped.
    async fn watch<T>(
        &self,
        catalogue: &Catalogue,
        handle: Option<&DatabaseHandle>,
        (database, position): (DatabaseId, Position),
        work: impl Future<Output = Result<T, HistoryError>>,
    ) -> Result<T, Failure> {
        let (archive, failures) = (self.archive()?, self.failures(catalogue, database));
        let deadline = Deadline::after(LONG_WORK_MAX);
        let mut work = Box::pin(while_moving(
            deadline,
            || archive.progress(),
            Box::pin(work),
        ));
        loop {
            if let Ok(made) = tokio::time::timeout(CLOSING_CHECK, &mut work).await {
                return made?.map_err(|error| failures.of_position(position, error));
            }
            if let Some(handle) = handle.filter(|handle| handle.is_closing()) {
                return Err(handle.closing_failure());
            }
        }
    }

    /// The newest state at this time.
    async fn position_at(
        &self,
        catalogue: &Catalogue,
        handle: &DatabaseHandle,
        time_ms: u64,
    ) -> Result<(DatabaseId, Position), Failure> {
        let archive = self.archive()?;
        let what = format!("the state at {}", timestamp(time_ms));
        let database = uuid_at(catalogue, handle.id(), time_ms).map_err(|created| {
            let text = format!(
                "{what} does not exist: database {} was made at {created}",
                handle.id()
            );
            Failure::new(FailureKind::BadRequest, text)
        })?;
        let failures = self.failures(catalogue, database);
        let since_ms = archive.since_ms();
        handle.caught_up().await?;
        let present = (database == handle.id()).then_some(present_position(handle)?);
        match archive
            .position_at(database, time_ms, since_ms, present)
            .await
        {
            Ok(Ok(position)) => match catalogue.origin(database) {
                // A branch had its first state from the moment it was made, though the transaction came later.
                Some(origin) if position.seq == Seq::ZERO => Ok((database, origin.first())),
                Some(_) | None => Ok((database, position)),
            },
            Ok(Err(kept)) => Err(failures.not_kept(&what, &kept)),
            Err(error) => Err(failures.failure(&what, error)),
        }
    }
}

/// The UUID that a database had at this time. Fails with the time at which it was first made, if that was later.
fn uuid_at(
    catalogue: &Catalogue,
    database: DatabaseId,
    time_ms: u64,
) -> Result<DatabaseId, jiff::Timestamp> {
    let own = catalogue
        .get(database)
        .map(|entry| (database, &entry.created_at));
    let former = catalogue
        .former(database)
        .map(|former| (former.uuid, &former.created_at));
    let mut found = Ok(database);
    for (uuid, created) in own.into_iter().chain(former) {
        match created.parse::<jiff::Timestamp>() {
            Ok(created) if i128::from(time_ms) < i128::from(created.as_millisecond()) => {
                found = Err(created)
            }
            _ => return Ok(uuid),
        }
    }
    found
}

/// The newest state that readers see.
pub(crate) fn present_position(handle: &DatabaseHandle) -> Result<Position, Failure> {
    handle.database().position().ok_or_else(|| {
        let text = format!(
            "the copy of database {} on this node is damaged",
            handle.id()
        );
        Failure::new(FailureKind::Damaged, text)
    })
}
