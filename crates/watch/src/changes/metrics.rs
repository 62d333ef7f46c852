//! What the streams of a node hold and do. The bytes are pools of the node's budget, and the other pools only count.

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
        gauge(
            "consumers",
            "Streams of changes that this node serves itself",
            &self.consumers,
        );
        gauge(
            "decoders",
            "Decoders that turn transactions into rows",
            &self.decoders,
        );
        gauge(
            "inbox_bytes",
            "Pages that wait for decoders",
            &self.inbox_bytes,
        );
        gauge(
            "buffer_bytes",
            "Recent changes in memory",
            &self.buffer_bytes,
        );
        gauge(
            "spool_bytes",
            "Snapshots and large transactions in temporary files",
            &self.spool_bytes,
        );
        gauge(
            "waiting_replays",
            "Streams that wait for their turn to read the history",
            &self.waiting_replays,
        );
        gauge(
            "waiting_snapshots",
            "Streams that wait for their turn to take a snapshot",
            &self.waiting_snapshots,
        );
        let mut counter = |name, help, it: &Counter| registry.register(name, help, it.clone());
        counter(
            "decoded",
            "Transactions that decoders turned into rows",
            &self.decoded,
        );
        counter(
            "jumps",
            "Times that a decoder missed transactions",
            &self.jumps,
        );
        counter(
            "replays",
            "Times that a stream read the history",
            &self.replays,
        );
    }
}
