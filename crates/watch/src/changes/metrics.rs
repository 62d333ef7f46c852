//! The metrics of change streams. The `_bytes` gauges are pools of the node's budget. The other pools are unlimited.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tidemark_host::budget::{Budget, Pool};

#[derive(Debug)]
pub(super) struct Metrics {
    pub(super) consumers: Pool,
    pub(super) decoders: Pool,
    pub(super) inbox_bytes: Pool,
    pub(super) buffer_bytes: Pool,
    pub(super) spool_bytes: Pool,
    pub(super) waiting_replays: Pool,
    pub(super) waiting_snapshots: Pool,
    pub(super) decoded: Counter,
    pub(super) jumps: Counter,
    pub(super) replays: Counter,
}

impl Metrics {
    pub(super) fn new(budget: &Budget) -> Self {
        let unbounded = || Pool::new(usize::MAX);
        Self {
            consumers: unbounded(),
            decoders: unbounded(),
            inbox_bytes: budget.change_inbox_bytes.clone(),
            buffer_bytes: budget.change_buffer_bytes.clone(),
            spool_bytes: budget.change_spool_bytes.clone(),
            waiting_replays: unbounded(),
            waiting_snapshots: unbounded(),
            decoded: Counter::default(),
            jumps: Counter::default(),
            replays: Counter::default(),
        }
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("tidemark_changes");
        let mut gauge = |name, help, gauge: &Pool| registry.register(name, help, gauge.clone());
        let help = "Streams of changes that this node serves itself";
        gauge("consumers", help, &self.consumers);
        let help = "Decoders that turn transactions into rows";
        gauge("decoders", help, &self.decoders);
        let help = "Pages that wait for decoders";
        gauge("inbox_bytes", help, &self.inbox_bytes);
        let help = "Recent changes in memory";
        gauge("buffer_bytes", help, &self.buffer_bytes);
        let help = "Snapshots and large transactions in temporary files";
        gauge("spool_bytes", help, &self.spool_bytes);
        let help = "Streams that wait for their turn to read the history";
        gauge("waiting_replays", help, &self.waiting_replays);
        let help = "Streams that wait for their turn to take a snapshot";
        gauge("waiting_snapshots", help, &self.waiting_snapshots);
        let mut counter = |name, help, it: &Counter| registry.register(name, help, it.clone());
        let help = "Transactions that decoders turned into rows";
        counter("decoded", help, &self.decoded);
        let help = "Times that a decoder missed transactions";
        counter("jumps", help, &self.jumps);
        let help = "Times that a stream read the history";
        counter("replays", help, &self.replays);
    }
}
