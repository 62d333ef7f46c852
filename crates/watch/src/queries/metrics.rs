//! What watched queries count. The limits of the node use the same gauges.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tidemark_protocol::{Failure, FailureKind};

use super::QueriesConfig;

#[derive(Default)]
pub(super) struct Metrics {
    pub(super) runs: Counter,
    pub(super) rounds: Counter,
    pub(super) hits: Counter,
    pub(super) databases: Gauge,
    pub(super) lagging: Gauge,
    pub(super) subscribers: Gauge,
    pub(super) live: Usage,
    pub(super) cached: Usage,
}

impl Metrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        let registry = registry.sub_registry_with_prefix("tidemark_queries");
        #[rustfmt::skip]
        let counters = [
            ("runs", &metrics.runs, "Runs of live queries and of reads by GET"),
            ("rounds", &metrics.rounds, "States on which live queries were brought up to date"),
            ("hits", &metrics.hits, "Reads answered without a run of their own"),
        ];
        for (name, counter, help) in counters {
            registry.register(name, help, counter.clone());
        }
        #[rustfmt::skip]
        let gauges = [
            ("databases", &metrics.databases, "Databases with live queries or cached answers"),
            ("lagging", &metrics.lagging, "Databases whose live queries are more than 5 s behind their copy"),
            ("subscribers", &metrics.subscribers, "Sockets, streams and long polls that wait for answers"),
            ("live", &metrics.live.queries, "Different live queries"),
            ("live_bytes", &metrics.live.bytes, "Memory of live queries"),
            ("cached", &metrics.cached.queries, "Answers that are kept without a subscriber"),
            ("cached_bytes", &metrics.cached.bytes, "Memory of those answers"),
        ];
        for (name, gauge, help) in gauges {
            registry.register(name, help, gauge.clone());
        }
        metrics
    }

    /// Fails unless the node has room for so many more live queries and bytes.
    pub(super) fn check_room(
        &self,
        config: &QueriesConfig,
        (queries, bytes): (usize, usize),
    ) -> Result<(), Failure> {
        let limit = if queries > 0 && read(&self.live.queries) + queries > config.live_max {
            format!("{} live queries", config.live_max)
        } else if bytes > 0 && self.live.bytes() + bytes > config.live_bytes_max {
            format!("{} bytes for live queries", config.live_bytes_max)
        } else {
            return Ok(());
        };
        let text =
            format!("this node has reached its limit of {limit}; try later or at another node");
        Err(Failure::new(FailureKind::Overloaded, text))
    }
}

/// The number and the memory of some queries.
#[derive(Clone, Default)]
pub(super) struct Usage {
    queries: Gauge,
    bytes: Gauge,
}

impl Usage {
    pub(super) fn bytes(&self) -> usize {
        read(&self.bytes)
    }

    /// Counts one query until the result is dropped.
    pub(super) fn add(&self, bytes: usize) -> Counted {
        self.count(1, bytes)
    }

    /// Counts more memory of a query that is counted already.
    pub(super) fn add_bytes(&self, bytes: usize) -> Counted {
        self.count(0, bytes)
    }

    fn count(&self, queries: i64, bytes: usize) -> Counted {
        let bytes = i64::try_from(bytes).expect("it is in memory");
        self.queries.inc_by(queries);
        self.bytes.inc_by(bytes);
        let usage = self.clone();
        Counted {
            usage,
            queries,
            bytes,
        }
    }
}

pub(super) struct Counted {
    usage: Usage,
    queries: i64,
    bytes: i64,
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.usage.queries.dec_by(self.queries);
        self.usage.bytes.dec_by(self.bytes);
    }
}

fn read(gauge: &Gauge) -> usize {
    usize::try_from(gauge.get()).unwrap_or(0)
}
