//! The metrics of moves. Their names start with `tidemark_primary_`.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

#[derive(Debug)]
pub(crate) struct Metrics {
    pub(crate) unfinished: Gauge,
    pub(crate) arrived: Counter,
    pub(crate) sent_bytes: Counter,
    pub(crate) hold_seconds: Histogram,
}

impl Metrics {
    pub(crate) fn new(registry: &mut Registry) -> Self {
        let metrics = Self {
            unfinished: Gauge::default(),
            arrived: Counter::default(),
            sent_bytes: Counter::default(),
            hold_seconds: Histogram::new(exponential_buckets(0.001, 4.0, 8)),
        };
        let registry = registry.sub_registry_with_prefix("tidemark_primary");
        let help = "Moves from or to this leader's cell that have not ended";
        registry.register("moves_unfinished", help, metrics.unfinished.clone());
        let help = "Databases that came from other cells";
        registry.register("moves_arrived", help, metrics.arrived.clone());
        let help = "Bytes of pages sent to other cells";
        registry.register("moves_sent_bytes", help, metrics.sent_bytes.clone());
        let help = "How long a move held a writer for its decision";
        registry.register("moves_hold_seconds", help, metrics.hold_seconds.clone());
        metrics
    }
}
