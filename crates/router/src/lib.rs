//! Runs a request at this node, or forwards it to the leader of its database. It listens on no socket.
//!
//! Every request that may need the leader goes through [`DatabaseRoute::run`]:
//!
//! 1. If this node may be able to run the request, it tries. Most requests end here, and the router has allocated nothing.
//! 2. All others enter a retry loop (`search`), which tries this node and the leaders ([`forwarder`]) until one has an answer. Every
//!    try has the same request id, so it takes effect at most once.
//!
//! A request that certainly did not run is retried freely. A request that may have run is retried once, and its outcome is unknown
//! unless that retry succeeds. Only upload and download links use the forwarder directly, and are never retried.

mod access;
pub mod forwarder;
mod handler;
pub mod http;
mod leader_search;
mod names;
pub mod outcome;
mod search;
pub mod trace;

use std::time::Duration;

use axum::response::Response;
use tidemark_directory::Directory;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{Failure, Node, RequestId, Why};
use tokio::time::Instant;

pub use self::access::Access;
use self::forwarder::{Forwarder, Outgoing};
use self::http::options::RequestOptions;
use self::search::Search;

/// The route from this node to the leader of a database.
#[derive(Clone, Copy)]
#[allow(missing_debug_implementations)] // A node has no `Debug`.
pub struct DatabaseRoute<'r> {
    pub caller: &'r dyn Access,
    pub forwarder: &'r Forwarder,
    /// The name or UUID in the request. It is `None` if the request concerns the whole cluster.
    pub database: Option<&'r str>,
    /// The cell to send the request to. `None` means the database's cell, or else this node's own.
    pub cell: Option<CellId>,
}

/// A request that can run here or be forwarded.
pub trait Routable: Send {
    type Output: Send;

    /// Whether only the leader can run this type of request.
    const NEEDS_LEADER: bool = false;

    /// Whether the request has a read consistency level. If so, a response header reports why it was forwarded.
    const HAS_CONTRACT: bool = !Self::NEEDS_LEADER;

    /// Tries the request at this node.
    fn run_here(
        &mut self,
        options: &RequestOptions,
    ) -> impl Future<Output = Result<Attempt<Self::Output>, Failure>> + Send;

    /// Builds the request for another node.
    fn outgoing(&self, id: Option<RequestId>, options: &RequestOptions) -> Outgoing<'_>;

    /// Converts another node's response into this request's output.
    fn forwarded(&self, response: Response) -> Self::Output;

    /// Whether to generate a request id if the client sent none.
    fn needs_id(&self) -> bool {
        true
    }

    /// Whether to retry the request, under the client's id, if its outcome at this node is unknown. A successful status must then prove
    /// that the request has committed.
    fn is_sent_on_in_doubt(&self) -> bool {
        false
    }

    /// Whether the result of a local retry can replace the lost response to a try with an unknown outcome.
    fn settles_outcome(_: &Self::Output, _: &RequestOptions) -> bool {
        true
    }

    /// Whether a replica's local copy could answer this request. Only those requests make a replica fetch a copy.
    fn replica_can_answer(&self, _: &RequestOptions) -> bool {
        false
    }

    /// Whether the home cell may have the answer to an earlier try, although the database no longer exists.
    fn replays_after_deletion(&self) -> bool {
        false
    }
}

/// The result of trying a request at this node.
#[derive(Debug)]
pub enum Attempt<T> {
    Done(T),
    /// Nothing happened, and the leader must run the request.
    Forward(Why),
    /// Nothing happened, because this node does not know the database.
    UnknownDatabase,
    /// Nothing happened, and the leader of this other cell must run the request.
    InCell(CellId),
}

impl<'r> DatabaseRoute<'r> {
    /// Runs `request` here or at the leader. The crate's documentation has the steps.
    pub async fn run<R: Routable>(
        self,
        request: &mut R,
        options: &RequestOptions,
    ) -> Result<R::Output, Failure> {
        let begun = Instant::now();
        let options = RequestOptions {
            is_searching: self.is_searching(),
            ..*options
        };
        // A request that was forwarded to one of several cells is for that cell's leader alone.
        let tries_here = !R::NEEDS_LEADER
            && (!self.directory().is_needed()
                || (!options.forwarded && self.cell_if_held().is_some()));
        if options.is_searching {
            self.caller.clear_cached_rights();
        }
        let mut first = None;
        if tries_here {
            match request.run_here(&options).await {
                Ok(Attempt::Done(output)) => return Ok(output),
                tried => first = Some(tried),
            }
        }
        Search::boxed(self, request, options, begun, first).await
    }

    pub fn in_cell(self, cell: CellId) -> Self {
        let cell = Some(cell);
        Self { cell, ..self }
    }

    fn node(self) -> &'r dyn Node {
        &*self.forwarder.node
    }

    fn directory(self) -> &'r Directory {
        &self.forwarder.directory
    }

    /// Whether the request is for a database that may be in another cell.
    fn is_searching(self) -> bool {
        self.database.is_some() && self.directory().is_needed()
    }

    /// Returns the route's cell, unless it is this node's own.
    pub fn remote_cell(self) -> Option<CellId> {
        self.cell.filter(|cell| *cell != self.directory().own())
    }

    /// Returns the base URL of the cell's leader, or `None` if this node leads or knows of no leader.
    pub fn upstream(self) -> Option<String> {
        match self.remote_cell() {
            Some(cell) => self.directory().leader(cell),
            None => self.node().upstream(),
        }
    }

    /// Whether a node other than `former` seems to lead the route's cell. It may be this node.
    fn has_other_leader(self, former: &str) -> bool {
        match (self.remote_cell(), self.upstream()) {
            (Some(cell), _) if self.directory().is_leaderless(cell) => false,
            (_, Some(leader)) => leader != former,
            (Some(_), None) => false,
            (None, None) => !self.node().is_replica() && self.node().ready().is_ok(),
        }
    }

    /// Confirms [`Self::has_other_leader`]. Only a voter knows its cell's leader. Other nodes ask `former`, because their upstream
    /// may be a guess, or another URL of the same node.
    async fn is_replaced(self, former: &str) -> bool {
        if self.remote_cell().is_none() && !self.node().is_replica() {
            return true;
        }
        let cell = self.cell.unwrap_or_else(|| self.directory().own());
        Box::pin(self.directory().denies_leading(cell, former)).await
    }

    /// Returns how much longer to wait for the route's cell to elect a leader.
    fn election_wait(self) -> Duration {
        match self.remote_cell() {
            Some(cell) => self.directory().election_wait(cell),
            None => self.node().election_wait(),
        }
    }
}
