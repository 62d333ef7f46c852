//! What each database has cost a node during a few seconds.

use serde::{Deserialize, Serialize};

use crate::id::DatabaseId;

/// The route that measures it.
pub const LOAD_PATH: &str = "/tidemark/v1/load";

/// The sums of one database.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Load {
    /// The processor time of its statements in microseconds, also of those that fail or still run.
    pub processor_us: u64,
    /// The rows that its finished statements have read.
    pub rows_read: u64,
    /// The rows that they have written, with the entries of indexes.
    pub rows_written: u64,
    /// The requests that were answered, forwarded ones included.
    pub requests: u64,
    /// Those of them that got status 429.
    pub refusals: u64,
    /// How long their clients have waited in all, in microseconds.
    pub wait_us: u64,
    /// The bytes of their answers before compression, without streams.
    pub bytes_sent: u64,
}

/// A database and its load.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseLoad {
    /// Its identifier.
    pub uuid: DatabaseId,
    /// Its name.
    pub name: String,
    /// What it has cost.
    #[serde(flatten)]
    pub load: Load,
}

/// One measurement of one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoadReport {
    /// How long it took, in milliseconds.
    pub duration_ms: u64,
    /// The number of databases that had any load. `databases` may have fewer.
    pub total_count: usize,
    /// The databases that cost most, in descending order.
    pub databases: Vec<DatabaseLoad>,
}

/// The figure by which databases are ranked.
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
    /// Returns what it is ranked by. The processor time and then the requests decide between equal figures.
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
