//! The lag of the connected replicas, as metrics.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use crate::metrics::Encode;
use crate::ship::followers::Followers;

/// Replicas with gauges of their own.
const METERED_REPLICAS_MAX: usize = 256;

type ReplicaLabels = [(&'static str, String); 2];

/// How far each connected replica is, asked for when somebody looks.
#[derive(Debug)]
pub(crate) struct ReplicaCollector(pub(crate) Arc<Followers>);

impl Collector for ReplicaCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let replicas = self.0.status();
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
        let mut put = |name: &str, help: &str, metric: &dyn Encode| {
            let name = format!("tidemark_primary_replica_{name}");
            metric.encode_into(&mut encoder, &name, help)
        };
        put(
            "confirm_lag_seconds",
            "Age of the oldest transaction that the replica has not confirmed; 0: it has all",
            &lag,
        )?;
        put(
            "behind_transactions",
            "Transactions that the replica has not confirmed",
            &behind,
        )?;
        put(
            "round_trip_seconds",
            "Time that the newest message which the replica answered took there and back",
            &round_trip,
        )
    }
}
