//! What an operator has to look at after a disaster, read at each scrape.

use std::sync::Weak;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::gauge::ConstGauge;

use crate::core::Core;
use crate::set_aside;

/// The gauges of refused sources and of folders that were set aside.
#[derive(Debug)]
pub(crate) struct Survival(pub(crate) Weak<Core>);

impl Collector for Survival {
    fn encode(&self, mut encoder: DescriptorEncoder) -> std::fmt::Result {
        let Some(core) = self.0.upgrade() else {
            return Ok(());
        };
        for (name, help, count) in [
            (
                "tidemark_replica_refused_sources",
                "Nodes that lead and that this replica refuses, while it follows none",
                core.refused().len(),
            ),
            (
                "tidemark_replica_set_aside_folders",
                "Folders with copies that hold more than a restore brought back",
                set_aside::count(&core.config.directory),
            ),
        ] {
            let gauge = ConstGauge::new(i64::try_from(count).unwrap_or(i64::MAX));
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        Ok(())
    }
}
