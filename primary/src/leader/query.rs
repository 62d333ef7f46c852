//! The path of a query on the leader.
//!
//! 1. The leader opens the database.
//! 2. It checks that the request's bookmark, the last state that the client saw, is a state of this database.
//! 3. Unless the statements are known to write, it confirms that it still leads, as strictly as the request asks for.
//! 4. It runs the statements on a reader. If SQLite reports that they only read, the request is done.
//! 5. Otherwise the writer runs them ([`crate::pipeline`]). If they failed or are not allowed, it only looks up the request id.
//! 6. The answer leaves through [`super::exit`]. A commit proves that this node leads. If the writer wrote nothing, a majority must
//!    confirm that.

use std::time::Duration;

use futures_util::FutureExt;
use tidemark_catalogue::Catalogue;
use tidemark_catalogue::epoch_ends::{AncestryQuery, lost_bookmark};
use tidemark_engine::ReadError;
use tidemark_host::Deadline;
use tidemark_moves::past::Search;
use tidemark_protocol::attributes::DatabaseAccess;
use tidemark_protocol::lease::LeaseNote;
use tidemark_protocol::node::Answer;
use tidemark_protocol::render::RowShape;
use tidemark_protocol::sql::begins_with_write;
use tidemark_protocol::{
    Delivered, Execute, Failure, FailureKind, Freshness, Position, ReadContract, Reads, Right,
    Rules, Seq, failure_texts,
};
use tidemark_replication::read::{Comparison, compare};
use tidemark_replication::stream::Lineage;
use tokio::time::Instant;

use super::{Leader, LeaderError, Pending, or_timed_out};
use crate::catalogue::is_pending;
use crate::failures::{read_failure, shut_down, within};
use crate::pipeline::{DatabaseHandle, WriteResult};

/// Timeout for checking a bookmark from before a recovery against another cell's history.
const OTHER_CELL_TIMEOUT: Duration = Duration::from_secs(2);

impl Leader<'_> {
    pub(crate) fn execute(
        &self,
        request: Execute,
        deadline: Deadline,
    ) -> impl Future<Output = Pending<Answer>> {
        // An `async fn` would keep a second copy of the request in the future of every read.
        let ran = self.run_query(request, deadline);
        ran.map(|ran| ran.unwrap_or_else(Pending::from))
    }

    async fn run_query(
        &self,
        mut request: Execute,
        deadline: Deadline,
    ) -> Result<Pending<Answer>, LeaderError> {
        let (mut catalogue, uuid) = (self.catalogue.require()?, request.database);
        let database = catalogue.local(uuid);
        let check_owned = |catalogue: &Catalogue| match catalogue.owned(database) {
            Some(entry) => Ok((entry.attributes.reads, entry.attributes.restrictions.access)),
            None => Err(Failure::no_database(uuid)),
        };
        let (reads, access) = check_owned(&catalogue)?;
        let (is_global, rights) = (reads == Some(Reads::Global), request.call.rights);
        // The gateway may have judged the token while this voter was a follower, and had not applied the suspension yet.
        if access != DatabaseAccess::Full
            && rights.has(Right::Write)
            && !rights.has(Right::Administer)
        {
            if access == DatabaseAccess::None {
                return Err(failure_texts::suspended().into());
            }
            request.call.rights = access.limit(rights);
        }
        self.context.burst_pacer.note_request(database);
        let handle = match self.databases.get(database) {
            Some(handle) => handle.named(Some(uuid))?,
            None => {
                // Release the catalogue while this database opens. Otherwise each concurrent creation would have to clone it.
                drop(catalogue);
                let handle = self.databases.handle_as(database, Some(uuid)).await?;
                catalogue = self.catalogue.require()?;
                check_owned(&catalogue)?;
                handle
            }
        };
        if is_pending(&catalogue, &handle) {
            match Box::pin(self.catalogue.wait_filled(&handle, deadline)).await {
                Err(_) if !self.tracker.serves() => return Err(LeaderError::NotLeading),
                filled => filled?,
            }
        }
        let after = self.check_bookmark(&catalogue, &handle, request.read, deadline);
        let after = after.await?;
        let key = *catalogue.bookmark_key();
        // Release the catalogue before waiting for the write: while it is held, each update, such as a move's, must clone it.
        drop(catalogue);
        let answer = |written: WriteResult, delivered, lease| Answer {
            delivered,
            lease,
            ..written.into_answer(&key, database)
        };
        let mut delivered = Delivered::default();
        let (call, mut refusal) = (request.call, None);
        let may_write = call.rights.has(Right::Write);
        let is_described = request.shape.rows == RowShape::Descriptions;
        // Only the writer runs a script: a file of SQL, which may have its own BEGIN and COMMIT.
        if request.rules != Rules::Script
            && (is_described || !handle.known_writes.has_any(&request.statements))
        {
            let met = self.confirm_read(&handle, &request, deadline).await;
            delivered = met.ok_or(LeaderError::NotLeading)?;
            match self.read(&handle, &mut request, deadline).await.transpose() {
                None => {}
                // A SQL error may come from retrying a committed write, such as `CREATE TABLE`.
                Some(Err(failure))
                    if failure.kind == FailureKind::Sql && call.request.is_some() && may_write =>
                {
                    refusal = Some(Box::new(failure));
                }
                Some(read) => {
                    let is_plain = request.read == ReadContract::Primary
                        && request.freshness == Freshness::Any;
                    let lease = (is_global && is_plain).then_some(LeaseNote::GlobalRead);
                    return Ok(Pending::confirmed(
                        read.map(|it| answer(it, delivered, lease)),
                    ));
                }
            }
        }
        if !may_write {
            if call.request.is_none() {
                return Err(Failure::lacks(Right::Write).into());
            }
            refusal = Some(Box::new(Failure::lacks(Right::Write)));
        }
        self.check_not_written_before(&handle, call.request).await?;
        let written = match refusal {
            Some(failure) => Box::pin(handle.refuse(*failure, call, self.term, deadline)).await,
            None => Box::pin(handle.write(request, after, self.term, deadline)).await,
        };
        Ok(Pending::of_writer(database, written).map(|written| {
            if written.wrote || written.repeated {
                delivered.staleness = None;
            }
            answer(written, delivered, None)
        }))
    }

    /// Checks the request's bookmark (step 2). Returns its sequence number. The next write must exceed that number, which can be
    /// ahead of the database if a recovery lost some writes.
    pub(super) async fn check_bookmark(
        &self,
        catalogue: &Catalogue,
        handle: &DatabaseHandle,
        read: ReadContract,
        deadline: Deadline,
    ) -> Result<Seq, LeaderError> {
        let ReadContract::Bookmark(bookmark) = read else {
            return Ok(Seq::ZERO);
        };
        let wanted = bookmark
            .verify_local(catalogue.bookmark_key(), handle.id())
            .map_err(|error| Failure::new(FailureKind::BadBookmark, error.to_string()))?;
        let check = || self.check_reached(catalogue, handle, wanted, deadline);
        match check().await {
            // The bookmark may come from a faster follower or a newer leader. Confirm leadership, and check again.
            Err(failure) if failure.kind == FailureKind::LostBookmark => {
                if !or_timed_out(self.confirm_by_quorum(deadline).await, deadline)? {
                    return Err(LeaderError::NotLeading);
                }
                Box::pin(check()).await?;
            }
            checked => checked?,
        }
        Ok(wanted.seq)
    }

    /// Fails unless the history of the database contains `wanted`.
    async fn check_reached(
        &self,
        catalogue: &Catalogue,
        handle: &DatabaseHandle,
        wanted: Position,
        deadline: Deadline,
    ) -> Result<(), Failure> {
        if let Some(query) = catalogue.check_kept(handle.id(), wanted)? {
            // A bookmark in a gap of the history cannot be checked. It is accepted, because most of those are valid.
            let found =
                Box::pin(within(deadline, self.ancestry(catalogue, query, deadline))).await?;
            if found == Lineage::Lacks {
                return Err(lost_bookmark(wanted, query.end));
            }
        }
        let position = || handle.database().position();
        if position().is_some_and(|at| !at.reached(&wanted)) {
            // A replica may have shown a transaction that the writer here has received but not applied.
            within(deadline, handle.wait_drained()).await?;
        }
        let Some(current) = position() else {
            return Ok(());
        };
        if compare(current, wanted) != Comparison::Reached {
            let text = format!(
                "bookmark names position {wanted}, which the history of this database does not \
                 contain: it is at {current}; begin a new session"
            );
            return Err(Failure::new(FailureKind::LostBookmark, text));
        }
        Ok(())
    }

    /// Looks up a state from before a recovery, also in the database's former cells. An unreachable cell counts as a gap.
    async fn ancestry(
        &self,
        catalogue: &Catalogue,
        query: AncestryQuery,
        deadline: Deadline,
    ) -> Lineage {
        let here = self.shipper.ancestry(query).await;
        let moved = catalogue.get(query.database).filter(|it| it.has_moved());
        let Some(entry) = moved.filter(|_| here == Lineage::Unknown) else {
            return here;
        };
        let mut search = Search::new(
            &*self.history,
            Deadline::after(OTHER_CELL_TIMEOUT.min(deadline.remaining())),
        );
        let found = Box::pin(search.went_through(entry, query.state, query.end)).await;
        found.map_or(Lineage::Unknown, Lineage::from)
    }

    /// Confirms leadership for a read (step 3). Returns the read's freshness, or `None` if this node may no longer lead.
    async fn confirm_read(
        &self,
        handle: &DatabaseHandle,
        request: &Execute,
        deadline: Deadline,
    ) -> Option<Delivered> {
        let first_primary = request.read == ReadContract::FirstPrimary;
        let bounded = request.freshness != Freshness::Any;
        let plain = request.read == ReadContract::Primary;
        let (leads, proved) = if first_primary || request.freshness == Freshness::Linearizable {
            (self.confirm_by_quorum(deadline).await, true)
        } else if !self.consensus.has_other_voters() {
            (true, true)
        } else if plain || bounded {
            (self.confirm_by_lease(deadline).await, true)
        } else {
            (true, false)
        };
        if !leads {
            return None;
        }
        // A replica may have shown a state that is not applied here yet.
        let (sees_all, waited) = if first_primary || bounded {
            let begun = Instant::now();
            deadline.timeout(handle.caught_up()).await.ok()?.ok()?;
            (true, begun.elapsed())
        } else {
            (handle.is_caught_up(), Duration::ZERO)
        };
        Some(Delivered {
            waited,
            staleness: (proved && sees_all).then_some(Duration::ZERO),
            forwarded: None,
        })
    }

    /// Runs the request on a read-only connection (step 4). Returns `None` if the writer has to run it.
    async fn read(
        &self,
        handle: &DatabaseHandle,
        request: &mut Execute,
        deadline: Deadline,
    ) -> Result<Option<WriteResult>, Failure> {
        // A database that is seldom used would have to open a connection only to learn this.
        if request
            .statements
            .first()
            .is_some_and(|it| begins_with_write(&it.sql))
            && request.call.rights.has(Right::Write)
            && request.shape.rows != RowShape::Descriptions
        {
            handle.known_writes.note(&request.statements);
            return Ok(None);
        }
        let readers = self.context.readers(&self.context.served_by);
        let read = readers.run(handle.database(), request, deadline.expires.into_std());
        match read.await.ok_or_else(shut_down)? {
            Ok((rendered, position)) => Ok(Some(WriteResult::of_read(rendered, position))),
            Err(ReadError::NotReadOnly { .. }) => {
                handle.known_writes.note(&request.statements);
                Ok(None)
            }
            Err(error) => Err(read_failure(error, request.database, request.time_max())),
        }
    }
}
