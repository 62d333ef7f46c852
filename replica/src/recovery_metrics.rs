//! The metrics that an operator needs after a disaster.

use std::sync::Weak;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use tidemark_host::Scrape;

use crate::state::ReplicaState;
use crate::stream_client::count_set_aside;

/// The gauges of refused sources and of folders that were set aside.
#[derive(Debug)]
pub(crate) struct RecoveryCollector(pub(crate) Weak<ReplicaState>);

impl Collector for RecoveryCollector {
    fn encode(&self, encoder: DescriptorEncoder) -> std::fmt::Result {
        let Some(state) = self.0.upgrade() else {
            return Ok(());
        };
        let mut out = Scrape::new(encoder, "tidemark_replica");
        let help = "Nodes that lead and that this replica refuses, while it follows none";
        out.gauge("refused_sources", help, state.refused().len() as u64)?;
        let help = "Folders with copies that hold more than a restore brought back";
        let set_aside = count_set_aside(&state.config.directory);
        out.gauge("set_aside_folders", help, set_aside as u64)
    }
}
