//! Each node's usage counters per database and day, for billing.

use serde::{Deserialize, Serialize};

use crate::id::{DatabaseId, Region};

/// The endpoint that returns a node's [`UsageOfDay`].
pub const USAGE_PATH: &str = "/tidemark/v1/usage";

/// The work that requests have caused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Usage {
    /// Requests whose statements changed nothing.
    pub reads: u64,
    /// Requests whose statements changed the database.
    pub writes: u64,
    /// Requests that SQLite refused, or that ran out of time.
    pub failures: u64,
    /// Rows that SQLite read, and that streams of changes sent.
    pub rows_read: u64,
    /// Rows that SQLite wrote.
    pub rows_written: u64,
    /// Bytes of answers, streams and exports, before compression.
    pub bytes_sent: u64,
    /// Time in SQLite, in microseconds.
    pub sql_us: u64,
}

impl Usage {
    /// Adds other usage to this.
    pub fn add(&mut self, other: &Self) {
        self.reads = self.reads.saturating_add(other.reads);
        self.writes = self.writes.saturating_add(other.writes);
        self.failures = self.failures.saturating_add(other.failures);
        self.rows_read = self.rows_read.saturating_add(other.rows_read);
        self.rows_written = self.rows_written.saturating_add(other.rows_written);
        self.bytes_sent = self.bytes_sent.saturating_add(other.bytes_sent);
        self.sql_us = self.sql_us.saturating_add(other.sql_us);
    }
}

/// The usage of one database at one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseUsage {
    /// The database.
    pub uuid: DatabaseId,
    /// The database's name.
    pub name: String,
    /// The usage, grouped by the region of the node that received the client's request.
    pub regions: Vec<(Region, Usage)>,
}

/// One node's usage on one day.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UsageOfDay {
    /// The node's id, in hexadecimal.
    pub node: String,
    /// The day in UTC, such as `2026-12-31`. `None` if the node has no usage on or after the requested day.
    pub day: Option<String>,
    /// The next day for which the node has usage.
    pub next_day: Option<String>,
    /// The databases that were used on `day`.
    pub databases: Vec<DatabaseUsage>,
}
