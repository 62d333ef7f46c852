//! The replicas that have lately let a lease lapse. Each such lapse may cost the writers 4 s, so the next lease must be earned (8).

use std::collections::BTreeMap;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use tidemark_protocol::{NodeId, Region};
use tokio::time::Instant;

/// How long a replica must be steady after its first lapse. Each further one doubles that.
const STEADY_MIN: Duration = Duration::from_secs(5);
/// With this, the worst replica blocks the writers for a sixteenth of the time.
const STEADY_MAX: Duration = Duration::from_secs(60);
/// A replica's lapses are forgotten after so long without another.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10 * 60);

type Labels = [(&'static str, String); 2];

#[derive(Debug, Default)]
pub(super) struct Lapses {
    replicas: BTreeMap<NodeId, Lapsed>,
    pub(super) counted: Family<Labels, Counter>,
}

#[derive(Debug)]
struct Lapsed {
    last: Instant,
    steady_min: Duration,
    labels: Labels,
}

impl Lapses {
    pub(super) fn note(&mut self, node: NodeId, region: &Region) {
        for (_, old) in (self.replicas).extract_if(.., |_, it| it.last.elapsed() >= FORGOTTEN_AFTER)
        {
            self.counted.remove(&old.labels);
        }
        let doubled = |it: &Lapsed| STEADY_MAX.min(2 * it.steady_min);
        let steady_min = self.replicas.get(&node).map_or(STEADY_MIN, doubled);
        tracing::warn!(replica = %node, %region, ?steady_min, "a replica has let its read lease lapse, and writes may wait for it");
        let labels = [("region", region.to_string()), ("node", node.to_string())];
        self.counted.get_or_create(&labels).inc();
        let last = Instant::now();
        self.replicas.insert(
            node,
            Lapsed {
                last,
                steady_min,
                labels,
            },
        );
    }

    /// Whether a replica may have a lease, if its requests have come in time since `steady_since`.
    pub(super) fn has_earned(&self, node: NodeId, steady_since: Instant) -> bool {
        self.replicas.get(&node).is_none_or(|it| {
            steady_since.max(it.last).elapsed() >= it.steady_min
                || it.last.elapsed() >= FORGOTTEN_AFTER
        })
    }
}
