//! What a voter takes from the world. A simulation replaces all of it.

use std::sync::Arc;

use tidemark_engine::Threads;
use tidemark_net::Connector;
use tidemark_protocol::env::{Clock, Random};

use crate::consensus::SlowDisk;

/// What a node takes from the world.
#[derive(Clone)]
pub struct Environment {
    /// Threads that run SQL.
    pub threads: Arc<dyn Threads>,
    /// Wall time.
    pub clock: Arc<dyn Clock>,
    /// Randomness.
    pub random: Arc<dyn Random>,
    /// Reaches the other nodes of the cell.
    pub connector: Arc<dyn Connector>,
    /// Decides when the log is flushed, in a simulation. `None`: nobody need decide.
    pub slow_disk: Option<Arc<dyn SlowDisk>>,
}

impl std::fmt::Debug for Environment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Environment")
    }
}

/// ISO 8601 in UTC with milliseconds.
pub(crate) fn timestamp(unix_ms: u64) -> String {
    let ms = i64::try_from(unix_ms).unwrap_or(i64::MAX);
    let time = jiff::Timestamp::from_millisecond(ms).unwrap_or(jiff::Timestamp::MAX);
    format!("{time:.3}")
}
