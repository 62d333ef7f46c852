//! The disk space and the permits that imports, exports, dumps and the pulls of embedded replicas share.

pub mod spool;

use std::sync::Arc;
use std::time::Duration;

use tidemark_host::budget::{Budget, Holder, Reservation};
use tidemark_protocol::Failure;

pub use self::spool::{Spool, SpoolConfig};

/// How long a poll waits for its job to end. D1's clients poll again at once.
pub const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// The spool of a node, and the budget that limits its transfers.
pub struct TransferResources {
    /// It is `None` if the node has no directory for files.
    spool: Option<Arc<Spool>>,
    budget: Arc<Budget>,
}

impl TransferResources {
    pub(crate) fn new(spool: Option<Arc<Spool>>, budget: Arc<Budget>) -> Arc<Self> {
        Arc::new(Self { spool, budget })
    }

    pub fn spool(&self) -> Result<&Arc<Spool>, Failure> {
        self.spool.as_ref().ok_or_else(|| {
            Failure::bad_request("this node has no spool directory, which imports and exports need")
        })
    }

    /// Takes a permit to run an import or an export.
    pub fn enter(&self) -> Result<Reservation, Failure> {
        let pool = &self.budget.transfers;
        pool.try_reserve(Holder::NODE, 1).ok_or_else(|| {
            let max = pool.size();
            let text =
                format!("{max} imports and exports are running on this node, which is the limit");
            Failure::overloaded(text).retry_after(LONG_POLL_TIMEOUT)
        })
    }

    /// Takes a permit to receive a file.
    pub fn receive(&self) -> Result<Reservation, Failure> {
        let pool = &self.budget.uploads;
        pool.try_reserve(Holder::NODE, 1).ok_or_else(|| {
            let max = pool.size();
            let text = format!("{max} files are coming in to this node, which is the limit");
            Failure::overloaded(text).retry_after(LONG_POLL_TIMEOUT)
        })
    }
}
