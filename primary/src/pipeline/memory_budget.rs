//! The memory for transactions that are committed and not yet applied.
//!
//! A writer can be slower than the log, for example on a follower with a slow disk. The state machine then waits for
//! memory, and later entries stay in the log, on disk. All databases of a node share one budget. Writers release it as
//! they apply, and never wait for the state machine, so this cannot deadlock.

use std::sync::Arc;

use tidemark_protocol::Transaction;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

#[derive(Debug)]
pub(crate) struct MemoryBudget {
    bytes_free: Arc<Semaphore>,
    bytes_max: u32,
}

/// One transaction's part of the budget. Dropping it releases the memory.
pub(crate) type Reservation = OwnedSemaphorePermit;

impl MemoryBudget {
    pub(crate) fn new(bytes_max: u32) -> Self {
        let bytes_max = bytes_max.max(1);
        let permits = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        Self {
            bytes_free: Arc::new(Semaphore::new(permits.min(Semaphore::MAX_PERMITS))),
            bytes_max,
        }
    }

    /// Reserves memory if enough is free. A transaction that is larger than the budget takes all of it.
    pub(crate) fn try_reserve(&self, transaction: &Transaction) -> Option<Reservation> {
        let free = Arc::clone(&self.bytes_free);
        free.try_acquire_many_owned(self.bytes(transaction)).ok()
    }

    /// Waits until enough memory is free, and reserves it.
    pub(crate) async fn reserve(&self, transaction: &Transaction) -> Reservation {
        let free = Arc::clone(&self.bytes_free);
        let bytes = free.acquire_many_owned(self.bytes(transaction)).await;
        bytes.expect("it is never closed")
    }

    fn bytes(&self, transaction: &Transaction) -> u32 {
        let bytes = u32::try_from(transaction.memory_bytes()).unwrap_or(u32::MAX);
        bytes.min(self.bytes_max)
    }
}
