//! Reads this voter's archive for [`tidemark_moves::past`]. A `Stay` is a period that a database spent in one cell.

use std::convert::identity;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tidemark_cells::Voter;
use tidemark_directory::Directory;
use tidemark_history::{Archive, Gap, HistoryError, PastState, Peer, StateAtTime};
use tidemark_host::{Deadline, timestamp};
use tidemark_moves::past::{CellHistory, End, FoundState, NEWEST_MS, Search, Stay, doubtful_time};
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::clock::ClockStep;
use tidemark_protocol::node::{DeletedDatabase, HistoryEntry, HistoryQuery, Moment};
use tidemark_protocol::{DatabaseId, Failure, LocalId, Position, Seq, ShortBookmark};

use super::{BUSY_RETRY_DELAY, FailureContext, PastStates, present_position};

impl PastStates {
    pub(super) fn failures_of(&self, stay: &Stay) -> Result<FailureContext, Failure> {
        Ok(self.failures(&*self.catalogue.require()?, stay.uuid))
    }

    fn check_clock(&self) -> Result<(), Failure> {
        let has_open_step = (self.catalogue.get())
            .is_some_and(|it| it.clock_steps().iter().any(ClockStep::is_open));
        if !self.clock.is_in_doubt() && !has_open_step {
            return Ok(());
        }
        let text = "no time can name a state now, because the wall clocks of the cell's voters have jumped or disagree: \
                    synchronize them and try again in two minutes, or name the state by its bookmark, which `tidemark db history` lists";
        Err(Failure::unavailable(text).retry_after(BUSY_RETRY_DELAY))
    }

    /// Returns all known jumps of the cell's clock. Fails while the clock is unreliable and may jump again.
    fn clock_steps(&self) -> Result<Vec<ClockStep>, Failure> {
        self.check_clock()?;
        // Read the clock first, so that a jump which is saved to the catalogue meanwhile is in one of the two lists.
        let mut steps = self.clock.unrecorded_steps(&[]);
        steps.extend(self.catalogue.require()?.clock_steps());
        Ok(steps)
    }
}

#[async_trait]
impl CellHistory for PastStates {
    fn voter(&self) -> &dyn Voter {
        &*self.catalogue
    }

    fn directory(&self) -> &Arc<Directory> {
        &self.catalogue.directory
    }

    fn archive(&self) -> Result<&Arc<Archive>, Failure> {
        PastStates::archive(self)
    }

    fn time_of(&self, moment: Moment) -> Result<u64, Failure> {
        let now_ms = self.archive()?.now_ms();
        if moment == Moment::Ago(Duration::ZERO) {
            return Ok(NEWEST_MS);
        }
        self.check_clock()?;
        let time_ms = moment.time_ms(now_ms).expect("a time or an age");
        match time_ms > now_ms + tidemark_protocol::clock::SKEW_MAX_MS {
            true => Err(Failure::bad_request(format!(
                "that time is in the future: it is now {}. Check the time zone, or write 'now'",
                timestamp(now_ms)
            ))),
            false => Ok(time_ms),
        }
    }

    fn members(&self) -> Vec<Peer> {
        crate::history::peers(self).unwrap_or_default()
    }

    fn applied(&self, database: LocalId) -> Option<Position> {
        self.databases.position(database)
    }

    fn explain(&self, state: &FoundState, error: HistoryError) -> Failure {
        let failures = self.failures_of(&state.stay);
        failures.map_or_else(identity, |it| it.of_position(state.position, error))
    }

    fn explain_next(&self, state: &FoundState, error: HistoryError) -> Failure {
        self.failures_of(&state.stay).map_or_else(identity, |it| {
            let what = format!(
                "the transaction after bookmark {}",
                it.bookmark(state.position)
            );
            it.failure(&what, error)
        })
    }

    async fn position_at(&self, stay: &Stay, time_ms: u64) -> Result<Position, Failure> {
        let (archive, failures) = (self.archive()?, self.failures_of(stay)?);
        let (since_ms, last) = if stay.end == End::Open {
            let (since_ms, handle) = (archive.since_ms(), self.databases.handle(stay.id).await?);
            handle.caught_up().await?;
            (since_ms, Some(present_position(&handle)?))
        } else {
            // The database has left this cell. `u64::MAX` keeps an expired history from being mistaken for a time without writes.
            (u64::MAX, stay.last())
        };
        let what = format!("the state at {}", timestamp(time_ms.min(archive.now_ms())));
        let steps = (time_ms != NEWEST_MS)
            .then(|| self.clock_steps())
            .transpose()?;
        let found = archive
            .position_at(stay.id, time_ms, since_ms, last, steps)
            .await;
        let position = match found.map_err(|error| failures.failure(&what, error))? {
            StateAtTime::Known(position) => position,
            StateAtTime::Missing(gap) => return Err(failures.not_kept(&what, &gap)),
            StateAtTime::Doubtful => return Err(doubtful_time(stay.uuid, time_ms)),
        };
        if position.seq != Seq::ZERO {
            return Ok(position);
        }
        // Report a branch's initial content, not an empty state, for times between its creation and its first transaction.
        let origin = self.origin(stay.id).await?;
        Ok(origin.map_or(position, |origin| origin.first()))
    }

    async fn position_of(&self, stay: &Stay, short: ShortBookmark) -> Result<Position, Failure> {
        let (failures, what) = (self.failures_of(stay)?, format!("the state {short}"));
        let found = self
            .archive()?
            .read(stay.id, move |it| it.find_short_bookmark(short));
        let found = found
            .await
            .map_err(|error| failures.failure(&what, error))?;
        found.ok_or_else(|| failures.not_kept(&what, &Gap::default()))
    }

    async fn went_through(&self, stay: &Stay, state: Position, end: Position) -> Option<bool> {
        self.archive
            .as_ref()?
            .went_through(stay.id, state, Some(end))
            .await
    }

    async fn transactions(
        &self,
        stay: &Stay,
        until: Option<Position>,
        query: HistoryQuery,
    ) -> Result<Vec<HistoryEntry>, Failure> {
        let Some(archive) = &self.archive else {
            return Ok(Vec::new());
        };
        if !self.databases.has(stay.id) {
            self.check_in_jurisdiction(stay.id).await?;
        }
        let failures = self.failures_of(stay)?;
        let commits = archive.commits(stay.id, (stay.first(), until), query).await;
        let commits = commits.map_err(|error| failures.failure("the transactions", error))?;
        let entries = commits.into_iter().map(|commit| HistoryEntry {
            time: timestamp(commit.point.clock_ms),
            bookmark: failures.bookmark(commit.point.position),
            previous_bookmark: failures.bookmark(commit.base),
            pages: commit.pages,
            before_undelete: false,
            schema: commit.schema,
        });
        Ok(entries.collect())
    }

    async fn newest(
        &self,
        database: DatabaseId,
        deadline: Deadline,
    ) -> Result<FoundState, Failure> {
        let catalogue = self.catalogue.require()?;
        let handle = self.catalogue.open_listed(&catalogue, database, deadline);
        let handle = handle.await?;
        let search = &mut Search::new(self, deadline);
        let found = self.present(&catalogue, &handle, search).await?;
        if found.position.seq != Seq::ZERO {
            let (database, position) = (handle.id(), found.position);
            self.pin_origin(&catalogue, Origin { database, position })
                .await?;
        }
        Ok(found)
    }

    async fn size(&self, state: &FoundState) -> Result<u32, Failure> {
        let (archive, position) = (self.archive()?, state.position);
        let count = archive.read(state.stay.id, move |it| it.page_count(position));
        self.map_history_error(state, count.await)
    }

    async fn rebuild(&self, state: &FoundState) -> Result<PastState, Failure> {
        let (archive, options) = (self.archive()?, self.config.databases.engine.clone());
        let rebuilt = archive.past_state(state.stay.id, state.position, None, options);
        self.map_history_error(state, self.await_archive(rebuilt).await?)
    }

    async fn deleted_here(&self, name: Option<&str>) -> Result<Vec<DeletedDatabase>, Failure> {
        self.list_deleted_as(name).await
    }
}
