//! What the streams of a node hold and do. The limits are checked against these gauges.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Debug, Default)]
pub(super) struct Metrics {
    pub(super) consumers: Gauge,
    pub(super) decoders: Gauge,
    pub(super) inbox_bytes: Gauge,
    pub(super) buffer_bytes: Gauge,
    pub(super) spool_bytes: Gauge,
    pub(super) waiting_replays: Gauge,
    pub(super) waiting_snapshots: Gauge,
    pub(super) decoded: Counter,
    pub(super) jumps: Counter,
    pub(super) replays: Counter,
}

impl Metrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("tidemark_changes");
        let mut gauge = |name, help, gauge: &Gauge| registry.register(name, help, gauge.clone());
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

/// A part of a gauge, which is taken back on drop.
#[derive(Debug)]
pub(super) struct Share {
    gauge: Gauge,
    own: usize,
}

impl Share {
    pub(super) fn new(gauge: &Gauge, own: usize) -> Self {
        let gauge = gauge.clone();
        gauge.inc_by(own as i64);
        Self { gauge, own }
    }

    pub(super) fn add(&mut self, more: usize) {
        self.own += more;
        self.gauge.inc_by(more as i64);
    }

    pub(super) fn remove(&mut self, less: usize) {
        self.own -= less;
        self.gauge.dec_by(less as i64);
    }

    pub(super) fn clear(&mut self) {
        self.remove(self.own);
    }

    pub(super) fn own(&self) -> usize {
        self.own
    }

    /// Returns the sum of all shares.
    pub(super) fn total(&self) -> usize {
        self.gauge.get().try_into().unwrap_or_default()
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.clear();
    }
}
