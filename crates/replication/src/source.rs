//! What a [`Shipper`](crate::Shipper) needs from the node on which it runs.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tidemark_engine::Database;
use tidemark_protocol::{DatabaseId, NodeId, Position, Term};
use tokio::sync::watch;

/// A node that replicas can follow. It pushes its committed transactions into a [`Feed`](crate::Feed).
#[async_trait]
pub trait Source: Debug + Send + Sync {
    /// Watches the term under which this node ships. The value is `None` while it must not ship.
    fn term(&self) -> watch::Receiver<Option<Term>>;

    /// Confirms that `term` still lasts, and that the feed has every transaction that was committed before this call.
    async fn confirm(&self, term: Term, within: Duration) -> bool;

    /// Returns the voters of the cell, each with its base URL.
    fn voters(&self) -> Vec<(NodeId, String)>;

    /// Whether this node has a copy of the database, open or closed.
    fn has(&self, database: DatabaseId) -> bool;

    /// Opens this node's copy of the database, so that the caller can take a snapshot.
    async fn open(&self, database: DatabaseId) -> Option<Arc<dyn OpenDatabase>>;

    /// Looks up in the history whether the database went through `state`. Returns `None` if the history cannot tell.
    ///
    /// For a state from before a restore, `end` is the state that the restore brought back.
    async fn went_through(
        &self,
        database: DatabaseId,
        state: Position,
        end: Option<Position>,
    ) -> Option<bool>;
}

/// A copy whose files stay open while this handle exists.
pub trait OpenDatabase: Send + Sync {
    fn database(&self) -> &Arc<Database>;

    fn is_damaged(&self) -> bool;

    /// Whether the node waits to delete or replace the files. A long reader must then give up.
    fn is_leaving(&self) -> bool;
}
