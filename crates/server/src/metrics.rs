//! The metrics that no part of a node owns: its budget, the engine's cache hits and misses, and dropped log lines.

use std::fmt::Error;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use tidemark_engine::{CacheFigures, cache_figures};
use tidemark_host::budget::Budget;

use crate::logging;

/// Reads these counters at each scrape. The nodes of a dev cluster share a process, and report the same values.
#[derive(Debug)]
pub(crate) struct ProcessCollector;

impl Collector for ProcessCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let CacheFigures {
            statement_hits,
            statement_misses,
            page_hits,
            page_misses,
        } = cache_figures();
        for (name, help, figure) in [
            (
                "tidemark_engine_statement_cache_hits",
                "Texts of SQL that a connection had prepared already",
                statement_hits,
            ),
            (
                "tidemark_engine_statement_cache_misses",
                "Texts of SQL that had to be prepared",
                statement_misses,
            ),
            (
                "tidemark_engine_page_cache_hits",
                "Pages that a connection had in its page cache",
                page_hits,
            ),
            (
                "tidemark_engine_page_cache_misses",
                "Pages that a connection had to read from the WAL or the file",
                page_misses,
            ),
            (
                "tidemark_dropped_log_lines",
                "Log lines that were not written, as too many waited for whoever reads them",
                logging::dropped_lines(),
            ),
        ] {
            let counter = ConstCounter::new(figure);
            counter.encode(encoder.encode_descriptor(
                name,
                help,
                None,
                counter.metric_type(),
            )?)?;
        }
        Ok(())
    }
}

/// Reports how much of each pool is reserved.
#[derive(Debug)]
pub(crate) struct BudgetCollector(pub(crate) Arc<Budget>);

impl Collector for BudgetCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let help = "What is reserved of each pool of the node's budget";
        let mut gauges =
            encoder.encode_descriptor("tidemark_budget_used", help, None, MetricType::Gauge)?;
        for (pool, used) in self.0.used() {
            let used = ConstGauge::new(i64::try_from(used).unwrap_or(i64::MAX));
            used.encode(gauges.encode_family(&[("pool", pool)])?)?;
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
        let _held = budget.answer_bytes.reserve_anyway(Holder::REQUEST, 7);
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register_collector(Box::new(BudgetCollector(Arc::clone(&budget))));
        encode(&mut text, &registry).expect("it is written to memory");
        assert!(
            text.contains("\ntidemark_budget_used{pool=\"answer_bytes\"} 7\n"),
            "{text}"
        );
        assert_eq!(text.matches("{pool=").count(), budget.used().count());
    }
}
