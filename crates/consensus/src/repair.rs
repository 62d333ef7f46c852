//! Fetches a damaged database from a peer, in step with the log.
//!
//! The repair runs on the state machine's task, between two batches of entries. So nothing is added to the old copy
//! meanwhile, and the new copy misses no committed entry: those are applied afterwards. Appends, heartbeats and votes
//! continue.
//!
//! The repair is abandoned in two cases. This node is elected, and has to apply the log before it can serve. Or so many
//! entries wait that openraft would soon block on its state machine and answer no message.

use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::{RaftMetrics, ServerState, alias};
use tidemark_protocol::DatabaseId;

use crate::types::Cell;
use crate::{Consensus, MachineError};

/// Entries that may wait for the end of a repair: about half of openraft's queue, if each comes alone.
const WAITING_MAX: u64 = 30_000;

impl Consensus {
    /// Lets the machine fetch a damaged database from the node at the base URL `source`. An error changes
    /// nothing; another try may succeed.
    pub async fn repair(&self, database: DatabaseId, source: String) -> Result<(), MachineError> {
        let metrics = self.inner.raft.metrics();
        let repaired = self.inner.raft.with_state_machine(move |machine| {
            Box::pin(async move {
                tokio::select! {
                    repaired = machine.repair(database, &source) => repaired,
                    () = needed(metrics) => {
                        Err(MachineError::new("repair a database", "the log has to be applied first"))
                    }
                }
            })
        });
        repaired.await.unwrap_or_else(|stopped: Fatal<Cell>| {
            Err(MachineError::new("repair a database", stopped))
        })
    }
}

/// Resolves when the state machine must resume applying.
async fn needed(mut metrics: alias::WatchReceiverOf<Cell, RaftMetrics<Cell>>) {
    loop {
        {
            let now = metrics.borrow_watched();
            let index = |log_id: Option<crate::types::LogId>| log_id.map_or(0, |id| id.index);
            let waiting = index(now.local_committed).saturating_sub(index(now.last_applied));
            if now.state == ServerState::Leader || waiting > WAITING_MAX {
                return;
            }
        }
        if metrics.changed().await.is_err() {
            // Consensus has ended, which also ends the repair.
            return std::future::pending().await;
        }
    }
}
