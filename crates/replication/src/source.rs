//! What a [`Shipper`](crate::Shipper) needs from the node on which it runs.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tidemark_engine::OpenDatabase;
use tidemark_protocol::cluster::KnownReplica;
use tidemark_protocol::node::Revocations;
use tidemark_protocol::{LocalId, NodeId, Position, Region, Term};
use tokio::sync::watch;

use crate::stream::Restricted;

/// A node that replicas can follow. It pushes its committed transactions into a [`Feed`](crate::Feed).
#[async_trait]
pub trait Source: Debug + Send + Sync {
    /// Watches the term under which this node ships. The value is `None` while it must not ship.
    fn term(&self) -> watch::Receiver<Option<Term>>;

    /// Confirms that `term` is still current, and that the feed has every transaction that was committed before this call.
    ///
    /// The future must time out by itself. The caller may poll it late, or never. `is_urgent` means that a read at a child replica
    /// waits for the result.
    fn confirm(&self, term: Term, is_urgent: bool) -> BoxFuture<'_, bool>;

    /// Whether every node that may lead next would honour a read lease.
    fn may_grant_leases(&self) -> bool {
        false
    }

    /// Returns the committed position of a database, if its reads are `global`, this cell owns it, and `term` lasts.
    fn position_if_global(&self, _database: LocalId, _term: Term) -> Option<Position> {
        None
    }

    /// Returns the voters of the cell, each with its base URL.
    fn voters(&self) -> Vec<(NodeId, String)>;

    /// Returns the revoked tokens of the cell, and the restrictions of a database if it has any. Both include every change that was
    /// acknowledged before a transaction in the feed began.
    fn restrictions(&self, database: LocalId) -> (Revocations, Option<Restricted>);

    /// Decides whether a replica in `region` can follow the database from `position`. If that changes later, the node must call
    /// [`Feed::withhold`](crate::Feed::withhold) before `confirm` next succeeds.
    fn follow(
        &self,
        database: LocalId,
        position: Option<Position>,
        region: &Region,
    ) -> Result<(), Withheld>;

    /// Registers a replica that has connected to this node or to one of its replicas. Resolves when the cell has committed that.
    async fn record_replica(&self, replica: KnownReplica);

    /// Called when the replica unsubscribes from the database.
    fn unfollow(&self, _database: LocalId) {}

    /// Opens this node's copy of the database, so that the caller can take a snapshot.
    async fn open(&self, database: LocalId) -> Option<Arc<dyn OpenDatabase>>;

    /// Looks up in the history whether the database went through `state`. Returns `None` if the history cannot tell.
    ///
    /// For a state from before a restore, `end` is the state that the restore brought back.
    async fn went_through(
        &self,
        database: LocalId,
        state: Position,
        end: Option<Position>,
    ) -> Option<bool>;
}

/// The reason why a source refuses or ends a subscription to a database.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Withheld {
    /// The source does not have the database, or the replica may not hold it.
    Dropped,
    /// The source is a parent replica whose own copy must catch up first.
    NotYet,
}
