//! Serves a read from the node's local copy. The request's bookmark names the last state that the client's session saw, and the read
//! must not see an older one.
//!
//! A follower and a replica both call [`by_bookmark`]. Where they differ, it calls their [`LocalCopy`].
//!
//! 1. **Contract.** The node forwards a request that only the leader may answer ([`needs_leader`]), and one for a database that
//!    it lacks.
//! 2. **Bookmark.** Its signature is verified. It names the position that the session has seen. If a recovery of the cluster may
//!    have lost that position, the leader must look it up ([`needs_history`]).
//! 3. **Empty copy.** A new database or branch is listed before its content arrives. The node must not answer from that empty copy.
//! 4. **Wait.** The node waits until its copy has reached the position, for a part of the request's deadline
//!    ([`LocalCopy::wait`]). If it does not, the request's [`OnMiss`] decides: forward, read an older state, or fail.
//! 5. **Run.** The statements run on one snapshot: first on the calling thread, and on a SQL thread if they take long
//!    ([`Readers::run`]). If one writes or the copy is damaged, the node forwards the request ([`LocalCopy::failed`]).
//! 6. **Check.** The files may have been replaced since step 4, so the state that was read is compared with the bookmark again
//!    ([`LocalCopy::check`]).
//! 7. **Answer.** Its bookmark names exactly the state that was read ([`answer`]).
//!
//! The leader has every committed state and no node to forward to. So it [compares](compare) the bookmark with its copy, confirms that
//! it still leads, and then runs steps 5 and 7.

mod readers;
mod whole_copy;

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Instant;

use tidemark_catalogue::Catalogue;
use tidemark_engine::{Database, ReadError};
use tidemark_protocol::node::Answer;
use tidemark_protocol::render::Rendered;
use tidemark_protocol::trace::TARGET;
use tidemark_protocol::{
    Bookmark, BookmarkError, Delivered, Execute, Failure, Freshness, LocalId, OnMiss, Position,
    ReadContract, Rules, Why,
};
use tracing::field::{self, Empty};
use tracing::{Span, debug_span};

pub use self::readers::{INLINE_TIMEOUT, Readers};
pub use self::whole_copy::{export_failure, export_permit, verify};

/// The reason why a node does not answer a read from its copy.
#[derive(Debug, derive_more::From)]
pub enum Declined {
    Forward(Why),
    #[from]
    Fail(Failure),
}

/// The oldest state that a read accepts.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The read accepts this position and later ones. `None` accepts any.
    pub wanted: Option<Position>,
    /// Whether the copy is a branch whose initial content has not arrived, so that even [`OnMiss::Stale`] cannot read it.
    pub is_pending_branch: bool,
}

/// A copy that may be read now.
#[derive(Debug)]
pub struct Ready<T> {
    pub open: Arc<T>,
    /// The deadline for the statements.
    pub expires: Instant,
    /// The wait time and freshness to report in the response.
    pub delivered: Delivered,
}

/// One node's copy of a database, during one read.
pub trait LocalCopy {
    /// Keeps the database open while statements run on it.
    type Open: Borrow<Database> + Send + Sync + 'static;

    fn id(&self) -> LocalId;

    /// Decides whether to forward or fail a request whose bookmark does not verify.
    fn bad_bookmark(request: &Execute, bookmark: Bookmark, error: BookmarkError) -> Declined;

    /// Whether the node expects that a forwarded request would reach a leader.
    fn has_leader(&self) -> bool;

    /// Whether the copy is at the position before the first write.
    fn is_empty(&self) -> bool;

    /// Returns the initial position of a branch, if the local copy has not reached it yet.
    fn lacks_first_state(&self, catalogue: &Catalogue) -> Option<Position>;

    /// Waits until the copy has reached the target, and applies the request's [`OnMiss`] if it does not.
    fn wait(
        &mut self,
        request: &mut Execute,
        target: Target,
    ) -> impl Future<Output = Result<Ready<Self::Open>, Declined>> + Send;

    /// Decides whether to forward or fail a request after a read error. `error` is `None` if the SQL thread gave no result.
    fn failed(&self, request: &Execute, error: Option<ReadError>) -> Declined;

    /// Checks that `read`, the position that the statements saw, satisfies the request.
    fn check(
        &self,
        request: &Execute,
        read: Position,
    ) -> impl Future<Output = Result<(), Declined>> + Send;
}

/// Returns why only the leader may answer a request, if so. Call it before looking up the local copy (step 1 above).
#[inline]
pub fn needs_leader(request: &Execute) -> Option<Why> {
    let by_contract = matches!(
        request.read,
        ReadContract::Primary | ReadContract::FirstPrimary
    );
    // Only voters keep past states.
    let by_freshness = matches!(
        request.freshness,
        Freshness::Linearizable | Freshness::At(_)
    );
    if by_contract || by_freshness {
        return Some(Why::Contract);
    }
    (request.rules == Rules::Script).then_some(Why::Write)
}

/// Answers a read from `copy`: steps 2 to 7 of the module documentation.
pub async fn by_bookmark<C: LocalCopy>(
    copy: &mut C,
    catalogue: &Catalogue,
    readers: Readers<'_>,
    request: &mut Execute,
) -> Result<Answer, Declined> {
    let target = resolve_target(copy, catalogue, request)?;
    let ready = copy.wait(request, target).await?;
    let (rendered, position) = match readers.run(&ready.open, request, ready.expires).await {
        Some(Ok(read)) => read,
        Some(Err(error)) => return Err(copy.failed(request, Some(error))),
        None => return Err(copy.failed(request, None)),
    };
    copy.check(request, position).await?;
    Ok(answer(
        catalogue,
        copy.id(),
        position,
        rendered,
        ready.delivered,
    ))
}

/// Verifies the bookmark, handles a copy that is still empty, and returns the position to wait for.
fn resolve_target<C: LocalCopy>(
    copy: &C,
    catalogue: &Catalogue,
    request: &Execute,
) -> Result<Target, Declined> {
    let mut seen = None;
    if let ReadContract::Bookmark(bookmark) = request.read {
        let verified = bookmark.verify(catalogue.bookmark_key(), request.database);
        let position = verified.map_err(|error| C::bad_bookmark(request, bookmark, error))?;
        if needs_history(copy, catalogue, request, position)? {
            return Err(Declined::Forward(Why::Bookmark));
        }
        seen = Some(position);
    }
    let first = copy.lacks_first_state(catalogue);
    let may_forward = request.on_miss == OnMiss::Forward;
    if may_forward && (first.is_some() || (seen.is_none() && copy.is_empty())) {
        return Err(Declined::Forward(Why::Behind));
    }
    Ok(Target {
        wanted: seen.or(first),
        is_pending_branch: first.is_some(),
    })
}

/// Returns whether the leader must look up `wanted` in its history. Fails if the catalogue shows that a recovery lost that state.
///
/// A read that accepts a stale state skips the lookup while there is no leader.
pub fn needs_history(
    copy: &impl LocalCopy,
    catalogue: &Catalogue,
    request: &Execute,
    wanted: Position,
) -> Result<bool, Failure> {
    let is_unproved = catalogue.check_kept(copy.id(), wanted)?.is_some();
    Ok(is_unproved && (request.on_miss != OnMiss::Stale || copy.has_leader()))
}

/// How the position of a copy compares with the one that a session has seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Comparison {
    /// The copy is at the session's position or a later one.
    Reached,
    Behind,
    /// The two positions have the same epoch and sequence number, but different checksums.
    Diverged,
}

/// Compares the position of a copy with the one that a session has seen.
#[inline]
pub fn compare(copy: Position, seen: Position) -> Comparison {
    if !copy.reached(&seen) {
        Comparison::Behind
    } else if copy.age(&seen).is_eq() && copy != seen {
        Comparison::Diverged
    } else {
        Comparison::Reached
    }
}

/// Returns the tracing span of a wait for a position. The caller records in its field `met` whether the wait succeeded.
pub fn wait_span(database: LocalId, request: &Execute, wanted: Option<Position>) -> Span {
    debug_span!(
        target: TARGET,
        "wait",
        db = %database,
        request = request.call.request.map(field::display),
        wanted = wanted.map(field::display),
        met = Empty,
    )
}

/// Makes the answer of statements that saw the database at `position`.
#[inline]
pub fn answer(
    catalogue: &Catalogue,
    database: LocalId,
    position: Position,
    rendered: Rendered,
    delivered: Delivered,
) -> Answer {
    Answer {
        results: rendered.results,
        bookmark: Bookmark::issue_local(catalogue.bookmark_key(), database, position),
        repeated: false,
        tally: rendered.tally,
        connection: rendered.connection,
        delivered,
        lease: None,
    }
}
