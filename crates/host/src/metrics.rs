//! Writes the metrics that a collector reads at the time of a scrape.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

/// One collector's part of a scrape. The names of its metrics begin with one prefix.
#[derive(Debug)]
pub struct Scrape<'e> {
    encoder: DescriptorEncoder<'e>,
    prefix: &'static str,
}

impl<'e> Scrape<'e> {
    pub fn new(encoder: DescriptorEncoder<'e>, prefix: &'static str) -> Self {
        Self { encoder, prefix }
    }

    pub fn put(&mut self, name: &str, help: &str, metric: &dyn EncodeMetric) -> fmt::Result {
        let (name, kind) = (format!("{}_{name}", self.prefix), metric.metric_type());
        metric.encode(self.encoder.encode_descriptor(&name, help, None, kind)?)
    }

    pub fn counter(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        self.put(name, help, &ConstCounter::new(value))
    }

    pub fn gauge(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        let value = i64::try_from(value).unwrap_or(i64::MAX);
        self.put(name, help, &ConstGauge::new(value))
    }

    /// Writes a gauge whose value has a decimal point.
    pub fn float(&mut self, name: &str, help: &str, value: f64) -> fmt::Result {
        self.put(name, help, &ConstGauge::new(value))
    }
}
