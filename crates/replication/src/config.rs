//! The settings that voters and replicas have in common.

use std::time::Duration;

use tidemark_engine::{IdleRule, Options};
use tidemark_protocol::render::AnswerBounds;

/// How a node opens, reads, closes and scrubs its copies of databases.
#[derive(Clone, Debug)]
pub struct DatabaseConfig {
    /// How databases are opened.
    pub engine: Options,
    /// Bounds of one answer.
    pub answer: AnswerBounds,
    /// Time without use after which a database closes its files.
    pub idle_wait: Duration,
    /// The most idle databases that stay open. Beyond that, the least recently used are closed first.
    pub open_max: usize,
    /// How often the scrub reads each copy.
    pub audit_every: Duration,
    /// The most bytes a second that the scrub reads.
    pub audit_rate: u64,
}

impl Default for DatabaseConfig {
    fn default() -> Self {
        Self {
            engine: Options::default(),
            answer: AnswerBounds::default(),
            idle_wait: Duration::from_secs(30),
            open_max: 100_000,
            audit_every: crate::scrub::AUDIT_EVERY,
            audit_rate: crate::scrub::AUDIT_RATE,
        }
    }
}

impl DatabaseConfig {
    /// Returns the rule for closing idle databases, on a node that scans for them every `scan_every`.
    pub fn idle_rule(&self, scan_every: Duration) -> IdleRule {
        let scans = self.idle_wait.as_millis() / scan_every.as_millis().max(1);
        IdleRule {
            scans_max: u64::try_from(scans.max(1)).unwrap_or(u64::MAX),
            open_max: self.open_max,
        }
    }
}
