//! Node-wide metrics: the clock, resource limits and usage, SQLite cache hits and misses, and dropped log lines.

use std::fmt::Error;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use tidemark_engine::cache_stats;
use tidemark_host::budget::Budget;
use tidemark_host::{DiskPath, Scrape, SteadyClock, os};
use tidemark_protocol::env::Clock as _;

use crate::logging;

/// Reads the process-wide counters at each scrape. The nodes of a dev cluster share a process, and report the same values.
#[derive(Debug)]
pub(crate) struct ProcessCollector;

impl Collector for ProcessCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let (mut out, caches) = (Scrape::new(encoder, "tidemark"), cache_stats());
        let help = "Texts of SQL that a connection had prepared already";
        out.counter("engine_statement_cache_hits", help, caches.statement_hits)?;
        let help = "Texts of SQL that had to be prepared";
        out.counter(
            "engine_statement_cache_misses",
            help,
            caches.statement_misses,
        )?;
        let help = "Pages that a connection had in its page cache";
        out.counter("engine_page_cache_hits", help, caches.page_hits)?;
        let help = "Pages that a connection had to read from the WAL or the file";
        out.counter("engine_page_cache_misses", help, caches.page_misses)?;
        let help = "Log lines that were not written, as too many waited for whoever reads them";
        out.counter("dropped_log_lines", help, logging::dropped_lines())
    }
}

/// Reports a node's time, and how well the wall clocks agree with it.
#[derive(Debug)]
pub(crate) struct ClockCollector(pub(crate) Arc<SteadyClock>);

impl Collector for ClockCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let (mut out, clock) = (Scrape::new(encoder, "tidemark_clock"), &self.0);
        let help = "The node's time, in seconds since 1970";
        out.gauge("time_seconds", help, clock.unix_ms() / 1000)?;
        let help = "How far the machine's wall clock is ahead of the node's time";
        out.float(
            "offset_seconds",
            help,
            clock.wall_ahead_ms() as f64 / 1000.0,
        )?;
        let help =
            "1 while the node's time is in doubt, because wall clocks have jumped or disagree";
        out.gauge("in_doubt", help, clock.is_in_doubt().into())
    }
}

/// Reports a node's resource limits and usage: the budget's pools, memory, file handles and disk space.
#[derive(Debug)]
pub(crate) struct ResourceCollector {
    budget: Arc<Budget>,
    data: DiskPath,
    /// The setting `memory`.
    memory_bytes: Option<u64>,
}

impl ResourceCollector {
    pub(crate) fn new(budget: Arc<Budget>, data: DiskPath, memory_bytes: Option<u64>) -> Self {
        Self {
            budget,
            data,
            memory_bytes,
        }
    }
}

impl Collector for ResourceCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let gauge = |figure: usize| ConstGauge::new(i64::try_from(figure).unwrap_or(i64::MAX));
        for (name, help, pools) in [
            (
                "tidemark_budget_used",
                "What is reserved of each pool of the node's budget",
                Vec::from_iter(self.budget.used()),
            ),
            (
                "tidemark_budget_size",
                "The size of each pool of the node's budget",
                Vec::from_iter(self.budget.sizes()),
            ),
        ] {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (pool, figure) in pools {
                gauge(figure).encode(family.encode_family(&[("pool", pool)])?)?;
            }
        }
        let mut out = Scrape::new(encoder, "tidemark");
        if let Some(bytes) = os::resident_bytes() {
            let help = "Memory of the process, without the pages of files";
            out.gauge("memory_used_bytes", help, bytes)?;
        }
        let help = "Memory that the process may use, by its machine, container or unit";
        let limit =
            crate::memory_limit::for_node(tidemark_host::os::memory_limit(), self.memory_bytes);
        out.gauge("memory_limit_bytes", help, limit)?;
        if let Some(count) = os::open_files() {
            out.gauge("file_handles_used", "File handles of the process", count)?;
        }
        let help = "File handles that the node may have";
        out.gauge(
            "file_handles_limit",
            help,
            self.budget.file_handles.limit as u64,
        )?;
        if let Ok(space) = self.data.space() {
            let help = "Free space on the disk of the data directory";
            out.gauge("disk_free_bytes", help, space.free)?;
            let help = "Size of the disk of the data directory";
            out.gauge("disk_size_bytes", help, space.all)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;
    use prometheus_client::registry::Registry;
    use tidemark_host::budget::Holder;

    use super::*;

    #[test]
    fn each_pool_has_a_line_with_what_is_reserved() {
        let budget = Arc::new(Budget::default());
        let _held = budget.answer_bytes.reserve_anyway(Holder::NODE, 7);
        let (mut registry, mut text) = (Registry::default(), String::new());
        let data = DiskPath::system(std::env::temp_dir());
        registry.register_collector(Box::new(ResourceCollector::new(
            Arc::clone(&budget),
            data,
            Some(1 << 30),
        )));
        encode(&mut text, &registry).expect("it is written to memory");
        assert!(
            text.contains("\ntidemark_budget_used{pool=\"answer_bytes\"} 7\n"),
            "{text}"
        );
        assert!(
            text.contains("\ntidemark_budget_size{pool=\"exports\"} 4\n"),
            "{text}"
        );
        assert_eq!(text.matches("{pool=").count(), 2 * budget.used().count());
        for name in ["memory_limit_bytes", "file_handles_used", "disk_size_bytes"] {
            let (_, rest) = text.split_once(&format!("\ntidemark_{name} ")).expect(name);
            assert!(!rest.starts_with('0'), "{text}");
        }
    }
}
