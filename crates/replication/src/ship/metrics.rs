//! The metrics of shipping. Their names start with `tidemark_primary_` at a leader, and `tidemark_replica_` at a parent.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tidemark_host::Scrape;

use crate::feed::Feed;

/// The most replicas that get per-replica gauges.
const METERED_REPLICAS_MAX: usize = 256;

type ReplicaLabels = [(&'static str, String); 2];

/// The shipper's metrics. Clones share the counters.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    pub(super) replicas: Gauge,
    pub(super) shipped: Counter,
    pub(super) shipped_bytes: Counter,
    pub(super) sent_bytes: Counter,
    pub(super) images: Counter,
}

impl Metrics {
    /// Registers the metrics of a replica that may have children.
    pub fn of_parent(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        let registry = registry.sub_registry_with_prefix("tidemark_replica");
        registry.register(
            "children",
            "Replication connections to children",
            metrics.replicas.clone(),
        );
        let help = "Bytes of messages sent to children, packed as they go out";
        registry.register("sent_bytes", help, metrics.sent_bytes.clone());
        metrics
    }

    pub(super) fn new(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        let registry = registry.sub_registry_with_prefix("tidemark_primary");
        registry.register("replicas", "Replicas connected", metrics.replicas.clone());
        let help = "Transactions sent";
        registry.register("shipped_transactions", help, metrics.shipped.clone());
        let help = "Bytes of records sent";
        registry.register("shipped_bytes", help, metrics.shipped_bytes.clone());
        let help = "Bytes of messages given to replicas' connections, packed as they go out";
        registry.register("sent_bytes", help, metrics.sent_bytes.clone());
        let help = "Whole states sent to replicas and voters, as far as theirs differed";
        registry.register("images", help, metrics.images.clone());
        metrics
    }
}

/// Collects the lag of each connected replica at a scrape.
#[derive(Debug)]
pub(crate) struct ReplicaCollector(pub(crate) Arc<Feed>);

impl Collector for ReplicaCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let replicas = self.0.replicas();
        let seconds = Family::<ReplicaLabels, Gauge<f64, AtomicU64>>::default;
        let (lag, round_trip) = (seconds(), seconds());
        let behind = Family::<ReplicaLabels, Gauge>::default();
        for replica in replicas.iter().take(METERED_REPLICAS_MAX) {
            let labels = [
                ("region", replica.region.to_string()),
                ("node", replica.node.to_string()),
            ];
            lag.get_or_create(&labels)
                .set(replica.confirm_lag_ms as f64 / 1e3);
            behind
                .get_or_create(&labels)
                .set(i64::try_from(replica.behind).unwrap_or(i64::MAX));
            if let Some(us) = replica.round_trip_us {
                round_trip.get_or_create(&labels).set(us as f64 / 1e6);
            }
        }
        let mut out = Scrape::new(encoder, "tidemark_primary_replica");
        let help =
            "Age of the oldest transaction that the replica has not confirmed; 0: it has all";
        out.put("confirm_lag_seconds", help, &lag)?;
        let help = "Transactions that the replica has not confirmed";
        out.put("behind_transactions", help, &behind)?;
        let help = "Time that the newest message which the replica answered took there and back";
        out.put("round_trip_seconds", help, &round_trip)
    }
}
