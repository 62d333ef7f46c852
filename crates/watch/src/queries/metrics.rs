//! The metrics of watched queries. Their number and memory are charged to the node's budget.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tidemark_host::budget::{Budget, Holder, Pool, Reservation};
use tidemark_protocol::{Failure, LocalId};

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
    pub(super) fn new(budget: &Budget, registry: &mut Registry) -> Self {
        let metrics = Self {
            runs: Counter::default(),
            rounds: Counter::default(),
            hits: Counter::default(),
            databases: Gauge::default(),
            lagging: Gauge::default(),
            subscribers: Gauge::default(),
            live: Usage {
                queries: budget.live_queries.clone(),
                bytes: budget.live_query_bytes.clone(),
            },
            cached: Usage {
                queries: Pool::new(usize::MAX),
                bytes: budget.cached_query_bytes.clone(),
            },
        };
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
        ];
        for (name, gauge, help) in gauges {
            registry.register(name, help, gauge.clone());
        }
        #[rustfmt::skip]
        let pools = [
            ("live", &metrics.live.queries, "Different live queries"),
            ("live_bytes", &metrics.live.bytes, "Memory of live queries"),
            ("cached", &metrics.cached.queries, "Answers that are kept without a subscriber"),
            ("cached_bytes", &metrics.cached.bytes, "Memory of those answers"),
        ];
        for (name, pool, help) in pools {
            registry.register(name, help, pool.clone());
        }
        metrics
    }

    /// Fails unless the node's budget allows this database `queries` more live queries and `bytes` more memory.
    pub(super) fn check_budget(
        &self,
        database: LocalId,
        queries: usize,
        bytes: usize,
    ) -> Result<(), Failure> {
        let holder = Holder::of(database);
        let lacks = |pool: &Pool, more: usize| more > 0 && !pool.has_room_for(holder, more);
        let limit = if lacks(&self.live.queries, queries) {
            format!("{} live queries", self.live.queries.size())
        } else if lacks(&self.live.bytes, bytes) {
            format!("{} bytes for live queries", self.live.bytes.size())
        } else {
            return Ok(());
        };
        let text =
            format!("this node has reached its limit of {limit}; try later or at another node");
        Err(Failure::overloaded(text))
    }
}

/// The pools for the number and the memory of one kind of query, live or cached.
pub(super) struct Usage {
    queries: Pool,
    pub(super) bytes: Pool,
}

/// One query's reservations in the count pool and the memory pool.
pub(super) type Reservations = [Reservation; 2];

impl Usage {
    /// Charges `queries` and `bytes` to the budget, even beyond its limits, until the result is dropped.
    pub(super) fn add(&self, database: LocalId, queries: usize, bytes: usize) -> Reservations {
        let holder = Holder::of(database);
        [
            self.queries.reserve_anyway(holder, queries),
            self.bytes.reserve_anyway(holder, bytes),
        ]
    }
}
