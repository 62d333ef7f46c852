//! A replica's metrics. Names start with `tidemark_replica_`.
//!
//! Labels are of bounded cardinality: reasons and outcomes are fixed words, and only the first
//! few databases that are here get a gauge of their own.

mod age;

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use tidemark_host::Scrape;
use tidemark_host::budget::WaitingPool;
use tidemark_protocol::{LocalId, Position};
use tidemark_replication::database_metrics::{DatabaseMetrics, MetricClaim};

pub(crate) use self::age::Age;
use crate::demand::metrics::DemandCounters;

type Label = [(&'static str, &'static str); 1];

/// How long requests waited for a bookmark: 100 us to 52 s.
#[derive(Clone, Debug)]
struct WaitSeconds(Histogram);

impl Default for WaitSeconds {
    fn default() -> Self {
        Self(Histogram::new(exponential_buckets(100e-6, 2.0, 20)))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Metrics {
    pub(crate) applied_transactions: Counter,
    pub(crate) applied_batches: Counter,
    pub(crate) databases: Gauge,
    pub(crate) old_terms: Counter,
    pub(crate) reads: Counter,
    pub(crate) resync_pages_received: Counter,
    pub(crate) resync_pages_kept: Counter,
    pub(crate) storage_failures: Counter,
    pub(crate) sleeps: Counter,
    pub(crate) wakes: Counter,
    pub(crate) audits: Counter,
    pub(crate) audited_bytes: Counter,
    pub(crate) audit_violations: Counter,
    pub(crate) demand: DemandCounters,
    resyncs: Family<Label, Counter>,
    disconnects: Family<Label, Counter>,
    waits: Family<Label, Counter>,
    wait_seconds: WaitSeconds,
    forwards: Family<Label, Counter>,
    metered: Arc<DatabaseMetrics<Gauge>>,
}

impl Metrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("tidemark_replica");
        #[rustfmt::skip]
        let counters = [
            ("applied_transactions", &self.applied_transactions, "Transactions applied"),
            ("applied_batches", &self.applied_batches, "WAL transactions they were merged into"),
            ("old_terms", &self.old_terms, "Messages refused because their term is old"),
            ("reads", &self.reads, "Requests answered from this node's copies"),
            ("resync_pages_received", &self.resync_pages_received, "Pages received to resynchronise"),
            ("resync_pages_kept", &self.resync_pages_kept, "Pages kept when resynchronising"),
            ("sleeps", &self.sleeps, "Databases closed because nobody used them"),
            ("wakes", &self.wakes, "Databases opened again because somebody did"),
            ("audits", &self.audits, "Copies that the scrub found intact"),
            ("audited_bytes", &self.audited_bytes, "Bytes that the scrub has read"),
            ("audit_violations", &self.audit_violations, "Copies that the scrub found damaged"),
            ("storage_failures", &self.storage_failures, "Failures of a database's files"),
        ];
        for (name, counter, help) in counters {
            registry.register(name, help, counter.clone());
        }
        // Initialize these label values to zero, so that a rate over them includes the first event.
        let mut add = |name: &str,
                       family: &Family<Label, Counter>,
                       label: &'static str,
                       values: &[&'static str],
                       help: &str| {
            for value in values {
                let _ = family.get_or_create(&[(label, *value)]);
            }
            registry.register(name, help, family.clone());
        };
        let help = "Databases that had to be resynchronised, by reason";
        let values = ["base", "diverged", "damaged", "source", "failed"];
        add("resyncs", &self.resyncs, "reason", &values, help);
        let help = "Connections to the source lost or not made, by reason";
        let values = ["connect", "closed", "silent", "redirect"];
        add("disconnects", &self.disconnects, "reason", &values, help);
        let help = "Requests that waited for a bookmark, by outcome";
        let values = ["met", "missed", "hopeless"];
        add("waits", &self.waits, "outcome", &values, help);
        let help = "Requests handed to the primary, by reason";
        let values = ["write", "contract", "behind"];
        add("forwards", &self.forwards, "reason", &values, help);
        let help = "Time that requests waited for a bookmark, whatever the outcome";
        registry.register("wait_duration_seconds", help, self.wait_seconds.0.clone());
        registry.register("databases", "Databases held", self.databases.clone());
        let help = "Sequence number that readers see, of the first databases";
        registry.register("applied_seq", help, self.metered.family.clone());
    }

    pub(crate) fn resync(&self, reason: &'static str) {
        self.resyncs.get_or_create(&[("reason", reason)]).inc();
    }

    pub(crate) fn disconnect(&self, reason: &'static str) {
        self.disconnects.get_or_create(&[("reason", reason)]).inc();
    }

    pub(crate) fn wait(&self, outcome: &'static str, took: Duration) {
        self.waits.get_or_create(&[("outcome", outcome)]).inc();
        self.wait_seconds.0.observe(took.as_secs_f64());
    }

    pub(crate) fn forward(&self, reason: &'static str) {
        self.forwards.get_or_create(&[("reason", reason)]).inc();
    }

    /// Returns a database's own gauge, or `None` if too many databases have one.
    pub(crate) fn meter(&self, database: LocalId) -> Option<DatabaseMeter> {
        self.metered.claim(database).map(DatabaseMeter)
    }
}

/// The `applied_seq` gauge of one database. It is removed with the database's last copy.
#[derive(Debug)]
pub(crate) struct DatabaseMeter(MetricClaim<Gauge>);

impl DatabaseMeter {
    pub(crate) fn set(&self, position: Position) {
        self.0
            .metric
            .set(i64::try_from(position.seq.0).unwrap_or(i64::MAX));
    }
}

/// Collects the gauges that are measured at a scrape.
#[derive(Debug)]
pub(crate) struct ScrapeCollector {
    pub(crate) heartbeat: Arc<Age>,
    pub(crate) audit: Arc<Age>,
    pub(crate) queue: WaitingPool,
}

impl Collector for ScrapeCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let mut out = Scrape::new(encoder, "tidemark_replica");
        let help = "Time since the source's last heartbeat";
        let seconds = self.heartbeat.get().as_millis() as f64 / 1e3;
        out.float("heartbeat_age_seconds", help, seconds)?;
        let help = "The longest time in seconds since the scrub has checked a copy";
        out.float("audit_age_seconds", help, self.audit.get().as_secs() as f64)?;
        let help = "Bytes received and not yet applied";
        out.float("queue_bytes", help, self.queue.used() as f64)
    }
}

#[cfg(test)]
mod tests {
    use tidemark_replication::database_metrics::METERED_DATABASES_MAX;

    use super::*;

    fn database(number: usize) -> LocalId {
        LocalId::from_bytes((number as u128).to_be_bytes())
    }

    #[test]
    fn gauge_of_a_deleted_database_goes_and_another_gets_its_room() {
        let metrics = Metrics::default();
        let mut registry = Registry::default();
        metrics.register(&mut registry);
        let shown = |id: LocalId| {
            let mut text = String::new();
            prometheus_client::encoding::text::encode(&mut text, &registry)
                .expect("it is a string");
            text.contains(&id.to_string())
        };
        let mut meters: Vec<_> = (0..METERED_DATABASES_MAX)
            .map(|number| metrics.meter(database(number)))
            .collect();
        let late = database(METERED_DATABASES_MAX);
        assert!(metrics.meter(late).is_none());
        let next_copy = metrics.meter(database(0));
        drop(meters.remove(0));
        assert!(shown(database(0)), "its next copy is here");
        drop(next_copy);
        assert!(!shown(database(0)));
        let meter = metrics.meter(late);
        assert!(meter.is_some() && shown(late));
    }
}
