//! Gives change streams access to the history, at the leader and at followers. [`Lineage`] locates the states.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use tidemark_archive::BlockReader;
use tidemark_catalogue::Catalogue;
use tidemark_engine::genesis_position;
use tidemark_history::PastPages;
use tidemark_host::Deadline;
use tidemark_moves::past::{Lineage, Next};
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::{
    DatabaseId, Failure, LocalId, Moment, PAGE_SIZE, PageNo, Position, with_causes,
};
use tidemark_watch::changes::past::{
    Blocks, Commit, EmptyState, HistoryStep, Pages, Past, PastState, PutPage,
};

use super::{PastStates, entry_of, present_position, while_open};
use crate::failures::within;
use crate::pipeline::DatabaseHandle;

#[derive(Debug)]
pub(crate) struct VoterPast(pub(crate) Arc<PastStates>);

#[async_trait]
impl Past for VoterPast {
    fn leads(&self) -> bool {
        self.0.catalogue.tracker.serves()
    }

    async fn resolve(&self, database: DatabaseId, moment: Moment) -> Result<Position, Failure> {
        let (catalogue, handle) = self.open(database).await?;
        let mut lineage = self.lineage(&catalogue, &handle)?;
        drop(handle);
        match self.0.await_lookup(lineage.resolve(moment)).await {
            Err(failure) => Err(lineage.explain(None, failure).await),
            found => found,
        }
    }

    async fn state(
        &self,
        database: DatabaseId,
        at: Position,
    ) -> Result<Box<dyn PastState>, Failure> {
        if at == genesis_position() {
            return Ok(Box::new(EmptyState::default()));
        }
        let (catalogue, handle) = self.open(database).await?;
        let mut lineage = self.lineage(&catalogue, &handle)?;
        let state = while_open(&handle, self.build(&mut lineage, &handle, at)).await;
        drop(handle);
        match state {
            Ok(state) => Ok(Box::new(state)),
            Err(failure) => Err(lineage.explain(Some(at), failure).await),
        }
    }

    async fn following(&self, database: DatabaseId, at: Position) -> Result<HistoryStep, Failure> {
        let (catalogue, handle) = self.open(database).await?;
        let mut lineage = self.lineage(&catalogue, &handle)?;
        drop(handle);
        Ok(match self.0.await_lookup(lineage.next(at)).await {
            Ok(Next::Nothing) => HistoryStep::Nothing,
            Ok(Next::Blocks(reader, until)) => {
                HistoryStep::Blocks(Box::new(ArchivedBlocks { reader, until }))
            }
            Ok(Next::Epoch(position)) => HistoryStep::Epoch(position),
            Ok(Next::FirstState(position)) => HistoryStep::FirstState(position),
            Err(failure) => return Err(lineage.explain(Some(at), failure).await),
        })
    }
}

impl VoterPast {
    async fn open(
        &self,
        uuid: DatabaseId,
    ) -> Result<(Arc<Catalogue>, Arc<DatabaseHandle>), Failure> {
        let (view, deadline) = (&self.0.catalogue, Deadline::after(DEADLINE_MAX));
        let catalogue = view.require()?;
        let handle = view.open_listed(&catalogue, uuid, deadline).await?;
        Ok((catalogue, handle))
    }

    fn lineage<'h>(
        &'h self,
        catalogue: &'h Catalogue,
        handle: &DatabaseHandle,
    ) -> Result<Lineage<'h>, Failure> {
        let (entry, present) = (entry_of(catalogue, handle)?, present_position(handle)?);
        Ok(Lineage::new(&*self.0, catalogue, entry, present))
    }

    async fn build(
        &self,
        lineage: &mut Lineage<'_>,
        handle: &DatabaseHandle,
        at: Position,
    ) -> Result<VoterState, Failure> {
        let history = Arc::clone(&self.0);
        let found = history.await_lookup(lineage.find(at)).await?;
        // If the requested state is the current one, use a snapshot instead of the history.
        let (database, position) = (Arc::clone(handle.database()), found.position);
        let present = history.databases.context.on_sql_thread(move || {
            let snapshot = database.snapshot().ok()?;
            (snapshot.position() == position).then(|| PastPages::of_snapshot(database, snapshot))
        });
        let pages = match present.await? {
            Some(pages) => pages,
            None => {
                let own = history.pages(handle, &found, Deadline::after(DEADLINE_MAX));
                lineage
                    .pages(&found, own, Arc::downgrade(handle.database()))
                    .await?
            }
        };
        Ok(VoterState {
            history,
            local: handle.id(),
            pages,
        })
    }
}

impl PastStates {
    /// Like [`Self::await_archive`], also for a voter without a history.
    async fn await_lookup<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        match self.archive {
            Some(_) => self.await_archive(work).await?,
            None => within(Deadline::after(DEADLINE_MAX), Box::pin(work)).await?,
        }
    }
}

#[derive(Debug)]
struct VoterState {
    history: Arc<PastStates>,
    local: LocalId,
    pages: PastPages,
}

impl Pages for VoterState {
    fn page_count(&self) -> u32 {
        u32::try_from(self.hashes().len()).expect("page numbers are 32 bits wide")
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        self.pages.page(page, into)
    }
}

#[async_trait]
impl PastState for VoterState {
    fn hashes(&self) -> &[u64] {
        self.pages.hashes()
    }

    fn release(&mut self) {
        self.pages.release();
    }

    async fn resume(&mut self) -> bool {
        let history = &self.history;
        let handle = history.databases.wake(self.local).await;
        let Some((archive, handle)) = history.archive.as_ref().zip(handle) else {
            return false;
        };
        let resumed =
            history.await_archive(archive.reattach_pages(&mut self.pages, handle.database()));
        while_open(&handle, resumed).await.unwrap_or(false)
    }
}

#[derive(Debug)]
struct ArchivedBlocks {
    reader: BlockReader,
    until: Position,
}

impl Blocks for ArchivedBlocks {
    fn is_done(&self) -> bool {
        self.reader.is_done(self.until)
    }

    fn read_block(&mut self, put: &mut PutPage<'_>) -> Result<Vec<Commit>, Failure> {
        let points = self.reader.read_block(self.until, put).map_err(|error| {
            let text = format!(
                "the history cannot be read: {}. Try again",
                with_causes(&error)
            );
            Failure::unavailable(text)
        })?;
        let commits = points.into_iter().map(|point| Commit {
            position: point.position,
            page_count: point.pages,
            ts_ms: Some(point.clock_ms),
            request: point.request,
        });
        Ok(commits.collect())
    }
}
