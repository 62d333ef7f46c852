//! The age of a cell's copy of the cluster settings.

use std::sync::{Arc, Weak};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use crate::cluster::Cluster;

#[derive(Debug)]
struct SettingsAge(Weak<Cluster>);

impl Cluster {
    pub fn register_metrics(self: &Arc<Self>, registry: &mut Registry) {
        registry.register_collector(Box::new(SettingsAge(Arc::downgrade(self))));
    }
}

impl Collector for SettingsAge {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let heard = self.0.upgrade().and_then(|it| *it.settings_at.lock());
        let age = ConstGauge::new(heard.map_or(0.0, |at| at.elapsed().as_secs_f64()));
        let name = "tidemark_primary_settings_age_seconds";
        let help = "Time for which this leader has not heard the cluster settings from the home; 0 on other voters";
        age.encode(encoder.encode_descriptor(name, help, None, age.metric_type())?)
    }
}
