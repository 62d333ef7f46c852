//! The metrics that an operator needs after a disaster.

use std::sync::Weak;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::gauge::ConstGauge;

use crate::state::ReplicaState;
use crate::stream_client::count_set_aside;

/// The gauges of refused sources and of folders that were set aside.
#[derive(Debug)]
pub(crate) struct RecoveryCollector(pub(crate) Weak<ReplicaState>);

impl Collector for RecoveryCollector {
    fn encode(&self, mut encoder: DescriptorEncoder) -> std::fmt::Result {
        let Some(state) = self.0.upgrade() else {
            return Ok(());
        };
        for (name, help, count) in [
            (
                "tidemark_replica_refused_sources",
                "Nodes that lead and that this replica refuses, while it follows none",
                state.refused().len(),
            ),
            (
                "tidemark_replica_set_aside_folders",
                "Folders with copies that hold more than a restore brought back",
                count_set_aside(&state.config.directory),
            ),
        ] {
            let gauge = ConstGauge::new(i64::try_from(count).unwrap_or(i64::MAX));
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        Ok(())
    }
}
