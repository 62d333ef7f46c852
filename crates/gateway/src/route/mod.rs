//! Runs a request at this node, or forwards it to the leader of its database.
//!
//! Every request that may need the leader goes through [`DatabaseRoute::run`], which repeats these steps:
//!
//! 1. Try the request here, unless only the leader can run it and another node leads. An answer ends the request.
//! 2. If this node does not know the database, a leader elsewhere may: go to step 4. If there is none and this node is
//!    not ready, wait and start over.
//! 3. If this node did nothing because it has lost the lead, wait and start over. Any other failure ends the request.
//! 4. Forward the request to the leader ([`forwarder`]). Every try has the same request id, so it counts once.
//! 5. If the request certainly did not run there, wait and start over: this node may win the election.
//! 6. Otherwise return the other node's answer, or the failure. An unknown outcome stays unknown.
//!
//! All waits belong to one [`LeaderSearch`], which ends with the election or the deadline. Some requests start over in
//! one more case ([`ExtraRetry`]). Only upload and download links use the forwarder directly, and do not start over.
//!
//! With several cells, or on a replica without a catalogue, [`cell_search`] takes the place of these steps.

pub(crate) mod bookmark_cache;
mod cell_search;
pub(crate) mod forwarder;
mod handler;
mod leader_search;
mod names;
pub(crate) mod outcome;
pub(crate) mod read_only_check;

use std::time::Duration;

use axum::response::Response;
use tidemark_directory::Directory;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{Failure, FailureKind, Node, RequestId, Why};
use tokio::time::Instant;

use self::cell_search::CellSearch;
use self::forwarder::{Forwarded, Forwarder, Outgoing, is_outage};
use self::leader_search::LeaderSearch;
use crate::access::Caller;
use crate::http::envelope;
use crate::http::options::RequestOptions;
use crate::trace;

/// The way from this node to the leader of a database.
#[derive(Clone, Copy)]
pub(crate) struct DatabaseRoute<'r> {
    pub(crate) caller: &'r Caller<'r>,
    pub(crate) forwarder: &'r Forwarder,
    /// The name or UUID in the request. It is `None` if the request concerns the whole cluster.
    pub(crate) database: Option<&'r str>,
    /// The cell to ask. `None` means that of the database, or else this node's own.
    pub(crate) cell: Option<CellId>,
}

/// A request that can run here or be forwarded.
pub(crate) trait Routable: Send {
    type Output: Send;

    /// Only the leader can run such a request.
    const NEEDS_LEADER: bool = false;

    /// The request has a read contract, and its answer says why it was forwarded.
    const HAS_CONTRACT: bool = !Self::NEEDS_LEADER;

    /// Tries the request at this node.
    fn run_here(
        &mut self,
        options: &RequestOptions,
    ) -> impl Future<Output = Result<Attempt<Self::Output>, Failure>> + Send;

    /// Builds the request for another node.
    fn outgoing(&self, id: Option<RequestId>, options: &RequestOptions) -> Outgoing<'_>;

    /// Takes the answer of another node.
    fn forwarded(&self, response: Response) -> Self::Output;

    /// Whether to generate a request id if the client sent none.
    fn needs_id(&self) -> bool {
        true
    }

    fn extra_retry(&self) -> Option<ExtraRetry> {
        None
    }

    /// Whether this result of a retry here can stand for the answer that was lost.
    fn ends_doubt(_: &Self::Output, _: &RequestOptions) -> bool {
        true
    }

    /// Whether a replica's copy could answer such a request. Those that could make a replica fetch one.
    fn suits_a_copy(&self, _: &RequestOptions) -> bool {
        false
    }

    /// Whether the home may have the answer to an earlier try, although the database no longer exists.
    fn outlasts_database(&self) -> bool {
        false
    }
}

/// The result of trying a request at this node.
pub(crate) enum Attempt<T> {
    Done(T),
    /// Nothing happened, and the leader must run the request.
    Forward(Why),
    /// Nothing happened, because this node does not know the database.
    UnknownDatabase,
    /// Nothing happened, and the leader of this other cell must run the request.
    InCell(CellId),
}

/// One more case in which a request starts over.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExtraRetry {
    /// Wait and retry here (step 3) even if another node forwarded the request. Normally that node looks for the leader.
    EvenIfForwarded,
    /// Step 5 applies to every failure to forward. The request must only read.
    AnyForwardingFailure,
    /// The outcome of forwarding is unknown, and this node has been elected meanwhile. Nothing more can come of the first
    /// try, and the request runs here under its generated id, by which the node knows what was done.
    HereIfElected,
}

impl<'r> DatabaseRoute<'r> {
    /// Runs `request` here or at the leader. The module's documentation has the steps.
    pub(crate) async fn run<R: Routable>(
        self,
        request: &mut R,
        options: &RequestOptions,
    ) -> Result<R::Output, Failure> {
        let mut options = RequestOptions {
            is_searching: false,
            ..*options
        };
        let begun = Instant::now();
        let retry = request.extra_retry();
        let mut search = LeaderSearch::new(options.deadline);
        let mut id = options.request;
        let mut first_why = None;
        loop {
            if self.directory().is_needed() {
                return CellSearch::boxed(self, request, &options).await;
            }
            if !(R::NEEDS_LEADER && self.upstream().is_some()) {
                let may_wait = !options.forwarded || retry == Some(ExtraRetry::EvenIfForwarded);
                let why = match request.run_here(&options).await {
                    Ok(Attempt::Done(output)) => return Ok(output),
                    Ok(Attempt::Forward(why)) => why,
                    // The cluster has got its second cell since the request came, and the database may have moved there.
                    Ok(Attempt::InCell(_)) => continue,
                    Ok(Attempt::UnknownDatabase)
                    | Err(Failure {
                        kind: FailureKind::NoDatabase,
                        ..
                    }) if self.directory().is_needed() => continue,
                    // A database that was created a moment ago may not have reached this node.
                    Ok(Attempt::UnknownDatabase) if self.upstream().is_some() => {
                        Why::UnknownDatabase
                    }
                    Ok(Attempt::UnknownDatabase) => {
                        if self.node().ready().is_err() && search.wait(self).await {
                            continue;
                        }
                        return Err(self
                            .caller
                            .missing(self.database.unwrap_or_default(), &options));
                    }
                    Err(failure) => {
                        let lost_lead =
                            failure.kind == FailureKind::Unavailable && !is_outage(&failure);
                        if lost_lead && may_wait && search.wait(self).await {
                            continue;
                        }
                        return Err(failure);
                    }
                };
                trace::forwarded(*first_why.get_or_insert(why));
            }
            if request.needs_id() {
                id.get_or_insert_with(|| self.forwarder.new_request_id());
            }
            let waited = begun.elapsed();
            let outgoing = request.outgoing(id, &options);
            // Few requests get here. Without the box, all would carry this future.
            let forwarded = Box::pin(self.forwarder.forward(self, outgoing, &options)).await;
            match forwarded {
                Ok(Forwarded::NotRun(_)) if search.wait(self).await => {}
                Ok(forwarded) => {
                    let mut response = forwarded.into_answer(self)?;
                    if let Some(why) = first_why {
                        envelope::note_forwarded(&mut response, why, waited);
                    }
                    return Ok(request.forwarded(response));
                }
                Err(_)
                    if retry == Some(ExtraRetry::AnyForwardingFailure)
                        && search.wait(self).await => {}
                Err(failure)
                    if retry == Some(ExtraRetry::HereIfElected)
                        && failure.kind == FailureKind::Unknown
                        && self.upstream().is_none()
                        && self.node().ready().is_ok()
                        && options.request != id =>
                {
                    options.request = id;
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    pub(crate) fn in_cell(self, cell: CellId) -> Self {
        let cell = Some(cell);
        Self { cell, ..self }
    }

    fn node(self) -> &'r dyn Node {
        &*self.forwarder.node
    }

    fn directory(self) -> &'r Directory {
        &self.forwarder.directory
    }

    /// Returns the cell to ask, unless it is this node's own.
    pub(crate) fn far(self) -> Option<CellId> {
        self.cell.filter(|cell| *cell != self.directory().own())
    }

    /// Returns the base URL of the cell's leader, or `None` if this node leads or knows of no leader.
    pub(crate) fn upstream(self) -> Option<String> {
        match self.far() {
            Some(cell) => self.directory().leader(cell),
            None => self.node().upstream(),
        }
    }

    /// Returns how much longer to wait for the election of that leader.
    fn election_wait(self) -> Duration {
        match self.far() {
            Some(cell) => self.directory().election_wait(cell),
            None => self.node().election_wait(),
        }
    }
}
