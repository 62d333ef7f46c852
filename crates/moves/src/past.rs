//! Looks up past states of a database whose history is split by moves and undeletions.
//!
//! When a database moves, its history remains in the old cell. A [`Stay`] is the period that the database spent in one cell under one
//! local id; a move or a deletion ends it. A lookup walks back through the stays, and then queries the matching stay's cell.
//!
//! - A move's target serves the history from the handover position on. Its earlier states are copying steps, and are never used.
//! - The history of a finished stay is immutable, so even a deposed leader may serve it.
//! - Pages from another cell are verified against the position's checksum.
//! - A lookup by time fails if the history has expired or ends before the handover.

mod deleted;
mod lineage;
mod members;
mod remote;
mod stays;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tidemark_cells::Voter;
use tidemark_directory::Directory;
use tidemark_history::{Archive, HistoryError, PastState, Peer, RemoteState};
use tidemark_host::budget::WorkingMemory;
use tidemark_host::{Deadline, timestamp};
use tidemark_protocol::clock::TOLERANCE_MS;
use tidemark_protocol::node::{DeletedDatabase, HistoryEntry, HistoryQuery, Moment};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{
    Bookmark, BookmarkKey, CatalogueEntry, DatabaseId, Failure, FailureKind, LocalId, Position,
    ShortBookmark, failure_texts,
};

pub use self::lineage::{Lineage, Next};
use self::remote::{PAST_PATH, PastRequest, RemotePastState};
pub use self::remote::{cell_routes, member_routes};
pub use self::stays::{Arrival, End, Stay};
use self::stays::{Predecessor, Records};

/// A sentinel time that selects the newest state, regardless of timestamps.
pub const NEWEST_MS: u64 = u64::MAX;

/// The failure for a time that cannot be resolved to a state, because the leader's clock was wrong then.
pub fn doubtful_time(database: DatabaseId, time_ms: u64) -> Failure {
    failure_texts::doubtful_time(database, &timestamp(time_ms))
}

/// Queries on one voter's history, for local requests and for other cells.
#[async_trait]
pub trait CellHistory: Send + Sync + 'static {
    /// Returns the voter that keeps this history.
    fn voter(&self) -> &dyn Voter;

    /// Returns the voter's directory of cells.
    fn directory(&self) -> &std::sync::Arc<Directory>;

    /// Returns the voter's archive. Fails if it keeps no history.
    fn archive(&self) -> Result<&std::sync::Arc<Archive>, Failure>;

    /// Converts a time or an age to milliseconds since 1970. The moment `now` is [`NEWEST_MS`].
    fn time_of(&self, moment: Moment) -> Result<u64, Failure>;

    /// Returns the other members of the voter's cell.
    fn members(&self) -> Vec<Peer>;

    /// Returns the position of the voter's copy of a database, if it has an intact one.
    fn applied(&self, database: LocalId) -> Option<Position>;

    /// Converts an error in reading a past state into a failure for the client.
    fn explain(&self, state: &FoundState, error: HistoryError) -> Failure;

    /// Converts an error in reading the transaction after a state into a failure for the client.
    fn explain_next(&self, state: &FoundState, error: HistoryError) -> Failure;

    /// Returns the state that was the newest at a time.
    async fn position_at(&self, stay: &Stay, time_ms: u64) -> Result<Position, Failure>;

    /// Returns the state with this epoch and sequence number.
    async fn position_of(&self, stay: &Stay, short: ShortBookmark) -> Result<Position, Failure>;

    /// Whether `state` is an ancestor of `end`. `None` if the history lacks the data to decide.
    async fn went_through(&self, stay: &Stay, state: Position, end: Position) -> Option<bool>;

    /// Lists the transactions from the database's arrival in this cell up to `until`, newest first. Ignores the time in `query`.
    async fn transactions(
        &self,
        stay: &Stay,
        until: Option<Position>,
        query: HistoryQuery,
    ) -> Result<Vec<HistoryEntry>, Failure>;

    /// Returns the newest acknowledged state of a database of this cell, once the history has that state.
    async fn newest(&self, database: DatabaseId, deadline: Deadline)
    -> Result<FoundState, Failure>;

    /// Returns the number of a state's pages, without rebuilding it.
    async fn size(&self, state: &FoundState) -> Result<u32, Failure>;

    /// Rebuilds a state, or takes it from the cache.
    async fn rebuild(&self, state: &FoundState) -> Result<PastState, Failure>;

    /// Lists the databases that were deleted in this cell, or those of one name.
    async fn deleted_here(&self, name: Option<&str>) -> Result<Vec<DeletedDatabase>, Failure>;
}

/// A past state of a database, with the cell and local id whose history has it.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct FoundState {
    pub stay: Stay,
    pub position: Position,
}

impl FoundState {
    pub fn bookmark(&self, key: &BookmarkKey) -> Bookmark {
        Bookmark::issue(key, self.stay.uuid, self.position)
    }
}

/// One request's search through the histories of all cells.
#[derive(derive_more::Debug)]
#[debug("Search {{ own: {own:?}, .. }}")]
pub struct Search<'h> {
    history: &'h dyn CellHistory,
    own: CellId,
    deadline: Deadline,
    /// The timeout of a cheap request to another cell.
    lookup_timeout: std::time::Duration,
    records: Records,
}

impl<'h> Search<'h> {
    pub fn new(history: &'h dyn CellHistory, deadline: Deadline) -> Self {
        let cells = history.directory().cells();
        Self {
            history,
            own: cells.map_or(CellId::HOME, |cells| cells.own),
            deadline,
            lookup_timeout: remote::LOOKUP_TIMEOUT,
            records: Records::default(),
        }
    }

    /// Finds the newest acknowledged state of a database that `cell` owns.
    pub fn newest(
        &self,
        cell: CellId,
        database: DatabaseId,
    ) -> BoxFuture<'_, Result<FoundState, Failure>> {
        Box::pin(async move {
            if cell == self.own {
                return self.history.newest(database, self.deadline).await;
            }
            let question = PastRequest::Newest(database);
            let (directory, deadline) = (self.history.directory(), self.deadline_for(&question));
            directory.call(cell, PAST_PATH, &question, deadline).await
        })
    }

    /// Finds the state that was the newest at a time.
    pub fn at_time<'a>(
        &'a mut self,
        entry: &'a CatalogueEntry,
        time_ms: u64,
    ) -> BoxFuture<'a, Result<FoundState, Failure>> {
        Box::pin(async move {
            let mut stay = self.present(entry).await?;
            let mut last = stay.clone();
            while self.is_before(time_ms, &stay).await? {
                stay = match self.predecessor(&stay).await? {
                    Predecessor::Stay(earlier) => earlier,
                    Predecessor::Lost(failure) => return Err(failure),
                    Predecessor::Nothing => {
                        let (time, uuid, created) =
                            (timestamp(time_ms), entry.uuid, stay.created_at);
                        let text = format!(
                            "the state at {time} does not exist: database {uuid} was made at {created}"
                        );
                        return Err(Failure::bad_request(text));
                    }
                };
                if stay.end == End::Deleted {
                    last = stay.clone();
                }
            }
            let position = match stay.only_state() {
                Some(only) => only,
                None => self.position_at(&stay, time_ms).await?,
            };
            self.locate(last, stay.clamp_to_arrival(position)).await
        })
    }

    async fn position_at(&mut self, stay: &Stay, time_ms: u64) -> Result<Position, Failure> {
        match stay.cell == self.own {
            true => self.history.position_at(stay, time_ms).await,
            false => {
                self.ask(stay, PastRequest::Time(stay.clone(), time_ms))
                    .await
            }
        }
    }

    /// Whether a time is before the database's `stay` in a cell began. Fails if the clock may have been wrong then.
    async fn is_before(&mut self, time_ms: u64, stay: &Stay) -> Result<bool, Failure> {
        if time_ms >= stay.began_ms() {
            return Ok(false);
        }
        let is_in_future = stay.began_ms() > self.history.archive()?.now_ms() + TOLERANCE_MS;
        if is_in_future || is_time_doubtful(self.position_at(stay, time_ms).await.err())? {
            return Err(doubtful_time(stay.uuid, time_ms));
        }
        Ok(true)
    }

    /// Finds the state of a bookmark, which may name the database's UUID from before an undeletion.
    pub fn at_bookmark<'a>(
        &'a mut self,
        entry: &'a CatalogueEntry,
        bookmark: Bookmark,
        key: &'a BookmarkKey,
    ) -> BoxFuture<'a, Result<FoundState, Failure>> {
        Box::pin(async move {
            let mut stay = self.present(entry).await?;
            let error = match bookmark.verify(key, entry.uuid) {
                Ok(position) => return self.locate(stay, position).await,
                Err(error) => error,
            };
            while let Predecessor::Stay(earlier) = self.predecessor(&stay).await? {
                if let Ok(position) = bookmark.verify(key, earlier.uuid) {
                    return self.locate(earlier, position).await;
                }
                stay = earlier;
            }
            Err(Failure::new(FailureKind::BadBookmark, error.to_string()))
        })
    }

    /// Finds the state of a short bookmark (epoch and sequence number). Stops at an undeletion, which restarts the numbering.
    pub fn at_short<'a>(
        &'a mut self,
        entry: &'a CatalogueEntry,
        short: ShortBookmark,
    ) -> BoxFuture<'a, Result<FoundState, Failure>> {
        Box::pin(async move {
            let present = self.present(entry).await?;
            let stay = self.stay_with(present, short).await?;
            let position = match stay.first().filter(|first| short == (*first).into()) {
                Some(first) => first,
                None if stay.cell == self.own => self.history.position_of(&stay, short).await?,
                None => {
                    self.ask(
                        &stay,
                        PastRequest::Short(stay.clone(), short.epoch, short.seq),
                    )
                    .await?
                }
            };
            Ok(FoundState { stay, position })
        })
    }

    /// Like [`CellHistory::went_through`], in the cell that the database was in at the time of `state`.
    pub fn went_through<'a>(
        &'a mut self,
        entry: &'a CatalogueEntry,
        state: Position,
        end: Position,
    ) -> BoxFuture<'a, Result<Option<bool>, Failure>> {
        Box::pin(async move {
            let present = self.present(entry).await?;
            let stay = self.stay_with(present, state.into()).await?;
            // If the database left that cell before `end`, check up to the handover, on which all later states build.
            let end = stay.last().filter(|last| end.reached(last)).unwrap_or(end);
            if stay.cell == self.own {
                return Ok(self.history.went_through(&stay, state, end).await);
            }
            self.ask(&stay, PastRequest::Ancestry(stay.clone(), state, end))
                .await
        })
    }

    /// Lists the transactions that led to `until`, newest first. `until` must come from this search. The list omits expired history,
    /// and stops at a move older than `horizon_ms`. Fails if a cell is unreachable.
    pub fn transactions<'a>(
        &'a mut self,
        entry: &'a CatalogueEntry,
        until: FoundState,
        mut query: HistoryQuery,
        horizon_ms: u64,
        mut memory: WorkingMemory,
    ) -> BoxFuture<'a, Result<Vec<HistoryEntry>, Failure>> {
        Box::pin(async move {
            let (mut stay, mut until) = (until.stay, Some(until.position));
            let mut all = Vec::new();
            while query.limit > 0 {
                let mut listed = if stay.only_state().is_some()
                    || self.history.directory().is_removed(stay.cell)
                {
                    Vec::new()
                } else if stay.cell == self.own {
                    self.history.transactions(&stay, until, query).await?
                } else {
                    let question = PastRequest::Transactions {
                        stay: stay.clone(),
                        until,
                        schema_only: query.schema_only,
                        limit: query.limit,
                    };
                    self.ask(&stay, question).await?
                };
                for transaction in &mut listed {
                    memory.grow(transaction.memory_bytes())?;
                    transaction.before_undelete = stay.uuid != entry.uuid;
                }
                query.limit = query.limit.saturating_sub(listed.len());
                all.append(&mut listed);
                if query.limit == 0 || stay.arrival.is_some_and(|it| it.at_ms < horizon_ms) {
                    break;
                }
                match self.predecessor(&stay).await? {
                    Predecessor::Stay(earlier) => (until, stay) = (earlier.last(), earlier),
                    Predecessor::Lost(_) | Predecessor::Nothing => break,
                }
            }
            Ok(all)
        })
    }

    /// Returns the source of a state's pages, unless this cell has them.
    pub fn elsewhere(&self, state: &FoundState) -> Result<Option<Box<dyn RemoteState>>, Failure> {
        if state.stay.cell == self.own {
            return Ok(None);
        }
        self.check_not_removed(&state.stay)?;
        Ok(Some(Box::new(RemotePastState::new(self, state.clone()))))
    }

    /// Finds the cell whose history has a position, following the database's moves backwards from `last`.
    async fn locate(&mut self, last: Stay, position: Position) -> Result<FoundState, Failure> {
        let stay = self.stay_with(last, position.into()).await?;
        Ok(FoundState { stay, position })
    }

    async fn stay_with(&mut self, mut stay: Stay, state: ShortBookmark) -> Result<Stay, Failure> {
        while stay.first().is_some_and(|first| state < first.into()) {
            stay = match self.predecessor(&stay).await? {
                Predecessor::Stay(earlier) => earlier,
                Predecessor::Lost(failure) => return Err(failure),
                Predecessor::Nothing => {
                    unreachable!("a stay that began with a move is not the first")
                }
            };
        }
        Ok(stay)
    }
}

/// Returns whether a lookup by time was refused because of a wrong clock. Fails if the history could not check the clocks.
fn is_time_doubtful(refusal: Option<Failure>) -> Result<bool, Failure> {
    match refusal {
        Some(failure) if failure_texts::is_doubtful_time(&failure) => Ok(true),
        Some(failure) if failure.kind != FailureKind::BadRequest => Err(failure),
        // A bad request only means that this part of the history has no state of that time.
        Some(_) | None => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cell_that_cannot_check_its_clocks_is_not_taken_for_one_without_doubts() {
        let unavailable = Failure::unavailable("the wall clocks disagree");
        assert_eq!(
            is_time_doubtful(Some(unavailable.clone())),
            Err(unavailable)
        );
        let doubtful = doubtful_time(DatabaseId::CATALOGUE, 0);
        assert_eq!(is_time_doubtful(Some(doubtful)), Ok(true));
        let expired = Failure::bad_request("the state is not in the history");
        assert_eq!(is_time_doubtful(Some(expired)), Ok(false));
    }
}
