//! Walks a database's history forwards for change streams, from a past state to the present, across moves and recoveries.
//!
//! It returns only ancestors of the current state. That excludes states lost in a recovery, the intermediate copies of a move, and
//! states from before an undeletion.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tidemark_archive::BlockReader;
use tidemark_catalogue::Catalogue;
use tidemark_engine::{Database, genesis_position};
use tidemark_history::PastPages;
use tidemark_host::Deadline;
use tidemark_protocol::catalogue::EpochEnd;
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::{
    Bookmark, CatalogueEntry, Epoch, Failure, FailureKind, Moment, Position, Seq, ShortBookmark,
};

use super::remote::RemotePastState;
use super::stays::Predecessor;
use super::{CellHistory, FoundState, Search};

/// The lookup timeout. An unreachable cell must fail a change stream before its first heartbeat signals "no change".
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);

/// The chain of states that led to a database's current state. Pass each failure through [`Lineage::explain`].
#[derive(Debug)]
pub struct Lineage<'h> {
    search: Search<'h>,
    catalogue: &'h Catalogue,
    entry: &'h CatalogueEntry,
    present: Position,
}

/// The next step in a database's history after a given state.
#[derive(Debug)]
pub enum Next {
    /// The state is the present one.
    Nothing,
    /// The next transactions are in these archive blocks. Read no further than the given position.
    Blocks(BlockReader, Position),
    /// A recovery began a new epoch, in which the unchanged content has this position.
    Epoch(Position),
    /// The initial position of a large branch. The history has its pages, but no transaction that leads to it.
    FirstState(Position),
}

impl<'h> Lineage<'h> {
    /// Creates the lineage that ends at `present`, the newest state that the voter has applied.
    pub fn new(
        history: &'h dyn CellHistory,
        catalogue: &'h Catalogue,
        entry: &'h CatalogueEntry,
        present: Position,
    ) -> Self {
        Self {
            search: Search {
                lookup_timeout: LOOKUP_TIMEOUT,
                ..Search::new(history, Deadline::after(DEADLINE_MAX))
            },
            catalogue,
            entry,
            present,
        }
    }

    /// Returns the position that a moment names. A time before the database was made names the empty state.
    pub fn resolve(&mut self, moment: Moment) -> BoxFuture<'_, Result<Position, Failure>> {
        Box::pin(async move {
            let (entry, search) = (self.entry, &mut self.search);
            let found = match moment {
                Moment::Short(short) if short == genesis_position().into() => {
                    return Ok(genesis_position());
                }
                Moment::Short(short) if short == self.present.into() => return Ok(self.present),
                Moment::Short(short) if short > self.present.into() => {
                    let newest = ShortBookmark::from(self.present);
                    let text =
                        format!("the state {short} does not exist: the database is at {newest}");
                    return Err(Failure::new(FailureKind::BadBookmark, text));
                }
                Moment::Short(short) => search.at_short(entry, short).await?,
                Moment::Bookmark(bookmark) => {
                    search
                        .at_bookmark(entry, bookmark, self.catalogue.bookmark_key())
                        .await?
                }
                Moment::Time(_) | Moment::Ago(_) => {
                    let time_ms = search.history.time_of(moment)?;
                    let mut stay = search.present(entry).await?;
                    while search.is_before(time_ms, &stay).await? {
                        stay = match search.predecessor(&stay).await? {
                            Predecessor::Stay(earlier) if earlier.uuid == entry.uuid => earlier,
                            Predecessor::Stay(_) => return Err(self.before_undeletion()),
                            Predecessor::Lost(failure) => return Err(failure),
                            Predecessor::Nothing => return Ok(genesis_position()),
                        };
                    }
                    search.at_time(entry, time_ms).await?
                }
            };
            match found.stay.uuid == entry.uuid {
                true => Ok(found.position),
                false => Err(self.before_undeletion()),
            }
        })
    }

    /// Finds the cell and position under which a state's pages are stored. An epoch's last state is stored as the next one's first.
    pub fn find(&mut self, mut at: Position) -> BoxFuture<'_, Result<FoundState, Failure>> {
        Box::pin(async move {
            while let Some(end) = self.epoch_end(at)? {
                if at != end.position {
                    let is_kept = self.search.went_through(self.entry, at, end.position);
                    if is_kept.await? == Some(false) {
                        return Err(self.lost(at));
                    }
                    break;
                }
                at = next_epoch_start(end);
            }
            self.locate(at).await
        })
    }

    /// Returns the pages of a state. `own` reads them from this voter's history. If another voter must send them, pages that
    /// `present` still has are not downloaded.
    pub async fn pages(
        &self,
        found: &FoundState,
        own: impl Future<Output = Result<PastPages, Failure>>,
        present: std::sync::Weak<Database>,
    ) -> Result<PastPages, Failure> {
        let history = self.search.history;
        let archive = history.archive()?;
        match self.local_or_remote(found, own).await? {
            Ok(pages) => Ok(pages),
            Err(remote) => {
                let pages = archive.remote_pages(&remote, present).await;
                pages.map_err(|error| history.explain(found, error))
            }
        }
    }

    /// Returns what follows a state that [`Lineage::find`] accepts.
    pub fn next(&mut self, after: Position) -> BoxFuture<'_, Result<Next, Failure>> {
        Box::pin(async move {
            let until = match self.epoch_end(after)? {
                None if after == self.present => return Ok(Next::Nothing),
                None => self.present,
                Some(end) if after == end.position => {
                    return Ok(Next::Epoch(next_epoch_start(end)));
                }
                Some(end) => end.position,
            };
            let found = self.locate(after).await?;
            let handover = found.stay.last().filter(|last| until.reached(last));
            match self.blocks(&found).await {
                Ok(blocks) => Ok(Next::Blocks(blocks, handover.unwrap_or(until))),
                Err(failure)
                    if after.seq == Seq::ZERO && failure.kind == FailureKind::BadRequest =>
                {
                    let first = Moment::Short(ShortBookmark {
                        epoch: Epoch::FIRST,
                        seq: Seq(1),
                    });
                    self.resolve(first).await.map(Next::FirstState)
                }
                Err(failure) => Err(failure),
            }
        })
    }

    /// Turns a failure about the state `at` into one for a consumer of changes.
    pub fn explain(&mut self, at: Option<Position>, failure: Failure) -> BoxFuture<'_, Failure> {
        Box::pin(async move {
            if failure.kind == FailureKind::Deadline {
                return Failure::unavailable(failure.message);
            }
            if failure.kind != FailureKind::BadRequest {
                return failure;
            }
            self.search.deadline = Deadline::after(DEADLINE_MAX);
            if let Some(at) = at.filter(|at| at.epoch == self.present.epoch)
                && self.search.went_through(self.entry, at, self.present).await == Ok(Some(false))
            {
                return self.lost(at);
            }
            let oldest = self.oldest().await.unwrap_or(self.present);
            let text = format!(
                "{failure}. Changes can be served from bookmark {} on, or begin again with since=snapshot",
                self.bookmark(oldest)
            );
            Failure::new(FailureKind::Gone, text)
        })
    }

    /// Returns the oldest state from which this voter's own history leads to the present.
    async fn oldest(&mut self) -> Option<Position> {
        let arrival = self.search.present(self.entry).await.ok()?;
        let archive = self.search.history.archive().ok()?;
        let newest = archive.read(self.entry.id, |it| Ok(it.stretches().pop()));
        let newest = newest
            .await
            .ok()?
            .filter(|it| it.last.reached(&self.present))?;
        Some(arrival.clamp_to_arrival(newest.restorable?))
    }

    /// Returns where a recovery ended the epoch of a state, or `None` for the present epoch. Fails for a state beyond the end.
    fn epoch_end(&self, at: Position) -> Result<Option<EpochEnd>, Failure> {
        let (uuid, present) = (self.entry.uuid, self.present);
        if !present.reached(&at) {
            let text = format!(
                "database {uuid} is at position {present} on this node, and not yet at {at}: try again"
            );
            return Err(Failure::unavailable(text));
        }
        let (mut found, mut last) = (None, present);
        // A recovery may have restored an epoch older than the previous one. Skip the ends of the epochs in between.
        for end in self.catalogue.epoch_ends(self.entry.id).into_iter().rev() {
            if last.epoch > at.epoch && end.next == last.epoch {
                (found, last) = (Some(end), end.position);
            }
        }
        if last.epoch > at.epoch {
            let text = format!(
                "position {at} of database {uuid} is from before a recovery that did not record what it lost"
            );
            return Err(Failure::bad_request(text));
        }
        match at != last && at.reached(&last) {
            true => Err(self.lost(at)),
            false => Ok(found),
        }
    }

    async fn locate(&mut self, at: Position) -> Result<FoundState, Failure> {
        let present = self.search.present(self.entry).await?;
        self.search.locate(present, at).await
    }

    async fn blocks(&self, found: &FoundState) -> Result<BlockReader, Failure> {
        let (history, id, after) = (self.search.history, found.stay.id, found.position);
        let archive = history.archive()?;
        let explain = |error| history.explain_next(found, error);
        let own = async { archive.blocks(id, after).await.map_err(explain) };
        match self.local_or_remote(found, own).await? {
            Ok(blocks) => Ok(blocks),
            Err(remote) => {
                let blocks = archive.download_blocks(id, after, |offset| remote.blocks(offset));
                blocks.await.map_err(explain)
            }
        }
    }

    /// Runs `own` if the state is in this cell's history. Otherwise, or if that fails, the inner `Err` is the remote source.
    async fn local_or_remote<T>(
        &self,
        found: &FoundState,
        own: impl Future<Output = Result<T, Failure>>,
    ) -> Result<Result<T, RemotePastState>, Failure> {
        let search = &self.search;
        if found.stay.cell != search.own {
            search.check_not_removed(&found.stay)?;
            return Ok(Err(RemotePastState::at_any_voter(search, found.clone())));
        }
        let members = |failure| RemotePastState::at_members(search, found.clone(), failure);
        Ok(own.await.map_err(members))
    }

    fn bookmark(&self, at: Position) -> Bookmark {
        Bookmark::issue(self.catalogue.bookmark_key(), self.entry.uuid, at)
    }

    fn lost(&self, at: Position) -> Failure {
        let text = format!(
            "the state of bookmark {} was lost: database {} does not build on it any more. Begin again with since=snapshot",
            self.bookmark(at),
            self.entry.uuid
        );
        Failure::new(FailureKind::LostCursor, text)
    }

    fn before_undeletion(&self) -> Failure {
        let uuid = self.entry.uuid;
        let text = format!("that state is from before database {uuid} was undeleted");
        Failure::bad_request(text)
    }
}

/// Returns the first position of the epoch that followed. The empty database enters it with the sequence number 1.
fn next_epoch_start(end: EpochEnd) -> Position {
    Position {
        epoch: end.next,
        seq: end.position.seq.max(Seq(1)),
        ..end.position
    }
}
