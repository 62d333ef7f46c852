//! The load that each database puts on a node, measured over a few seconds.

use serde::{Deserialize, Serialize};

use crate::id::DatabaseId;

/// The endpoint that measures the load.
pub const LOAD_PATH: &str = "/tidemark/v1/load";

/// One database's totals during a measurement.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Load {
    /// The CPU time of statements in microseconds, including failed and running ones.
    pub processor_us: u64,
    /// The rows read by finished statements.
    pub rows_read: u64,
    /// The rows written by finished statements, including index entries.
    pub rows_written: u64,
    /// The requests that were answered, forwarded ones included.
    pub requests: u64,
    /// The requests that got status 429.
    pub refusals: u64,
    /// The total latency of the requests, in microseconds.
    pub wait_us: u64,
    /// The response bytes before compression, excluding streams.
    pub bytes_sent: u64,
}

/// A database and its load.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseLoad {
    /// The database's UUID.
    pub uuid: DatabaseId,
    /// The database's name.
    pub name: String,
    /// The database's totals.
    #[serde(flatten)]
    pub load: Load,
}

/// One measurement of one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoadReport {
    /// The measurement's duration, in milliseconds.
    pub duration_ms: u64,
    /// The number of databases that had any load. `databases` may have fewer.
    pub total_count: usize,
    /// The databases that cost most, in descending order.
    pub databases: Vec<DatabaseLoad>,
}

/// The metric by which databases are ranked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, derive_more::Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LoadOrder {
    /// [`Load::processor_us`].
    #[default]
    Processor,
    /// The sum of [`Load::rows_read`] and [`Load::rows_written`].
    Rows,
    /// [`Load::requests`].
    Requests,
    /// [`Load::refusals`].
    Refusals,
    /// [`Load::wait_us`].
    Wait,
    /// [`Load::bytes_sent`].
    Bytes,
}

impl Load {
    /// Returns the sort key for `order`. Ties are broken by CPU time, then by requests.
    pub fn rank(&self, order: LoadOrder) -> [u64; 3] {
        let figure = match order {
            LoadOrder::Processor => self.processor_us,
            LoadOrder::Rows => self.rows_read + self.rows_written,
            LoadOrder::Requests => self.requests,
            LoadOrder::Refusals => self.refusals,
            LoadOrder::Wait => self.wait_us,
            LoadOrder::Bytes => self.bytes_sent,
        };
        [figure, self.processor_us, self.requests]
    }
}
