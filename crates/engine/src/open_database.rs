//! A node's handle of an open copy, for work that reads it for a long time.

use std::sync::Arc;

use async_trait::async_trait;

use crate::Database;

/// A copy whose files stay open while this handle exists.
#[async_trait]
pub trait OpenDatabase: Send + Sync + 'static {
    fn database(&self) -> &Arc<Database>;

    fn is_damaged(&self) -> bool {
        self.database().damage().is_some()
    }

    /// Whether the node is waiting to delete or replace the database's files. If so, a long read must abort.
    fn is_leaving(&self) -> bool;

    /// At a voter, waits until all transactions that are committed by now are applied.
    async fn caught_up(&self) {}
}
