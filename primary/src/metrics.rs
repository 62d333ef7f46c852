//! A voter's metrics. Their names start with `tidemark_primary_`.
//!
//! The number of labels is bounded. Only the first few open databases get their own counter, and
//! the others share one.

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry};
use tidemark_protocol::LocalId;
use tidemark_replication::database_metrics::{DatabaseMetrics, MetricClaim};

/// The label values for the outcome of a wait for a bookmark.
const MET: &str = "met";
const MISSED: &str = "missed";
/// The label shared by all databases without a counter of their own.
const OTHER_DATABASES: &str = "other";

/// The stages of a write, in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// The write waits for earlier writes to the same database.
    Queue,
    /// The write's statements run.
    Execute,
    /// The write waits for Raft to commit it.
    Replicate,
    /// The write is added to the WAL. Metrics and spans call this stage `flush`.
    Apply,
}

impl Stage {
    const ALL: [Self; 4] = [Self::Queue, Self::Execute, Self::Replicate, Self::Apply];

    fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Execute => "execute",
            Self::Replicate => "replicate",
            Self::Apply => "flush",
        }
    }
}

#[derive(Debug)]
pub(crate) struct Metrics {
    commits: Counter,
    commit_seconds: Histogram,
    /// One for each of [`Stage::ALL`], in that order, so a write needs no lookup.
    stages: Vec<Histogram>,
    flush_batch: Histogram,
    metered: Arc<DatabaseMetrics<Counter>>,
    queued: Gauge,
    waits: Family<[(&'static str, &'static str); 1], Counter>,
    wait_seconds: Histogram,
    overlay_bytes: Gauge,
    damaged: Counter,
    pub(crate) audits: Counter,
    pub(crate) audit_violations: Counter,
    pub(crate) audited_bytes: Counter,
    pub(crate) audit_age_seconds: Gauge,
    pub(crate) open_databases: Gauge,
    pub(crate) broken_links: Gauge,
    pub(crate) disk_room: Gauge,
    pub(crate) disk_refusals: Counter,
    installed: Counter,
    fetched_pages: Counter,
    kept_pages: Counter,
    stalled_seconds: Gauge,
}

impl Metrics {
    /// Creates the metrics, and registers them in `registry`.
    pub(crate) fn new(registry: &mut Registry) -> Self {
        let stages = Family::<[(&'static str, &'static str); 1], Histogram, fn() -> Histogram>::new_with_constructor(
            || Histogram::new(exponential_buckets(0.000_01, 2.0, 21)),
        );
        let this = Self {
            commits: Counter::default(),
            commit_seconds: Histogram::new(exponential_buckets(0.000_05, 2.0, 18)),
            stages: Stage::ALL
                .map(|stage| stages.get_or_create_owned(&[("stage", stage.name())]))
                .to_vec(),
            flush_batch: Histogram::new(exponential_buckets(1.0, 2.0, 12)),
            metered: Arc::default(),
            queued: Gauge::default(),
            waits: Family::default(),
            wait_seconds: Histogram::new(exponential_buckets(100e-6, 2.0, 20)),
            overlay_bytes: Gauge::default(),
            damaged: Counter::default(),
            audits: Counter::default(),
            audit_violations: Counter::default(),
            audited_bytes: Counter::default(),
            audit_age_seconds: Gauge::default(),
            open_databases: Gauge::default(),
            broken_links: Gauge::default(),
            disk_room: Gauge::default(),
            disk_refusals: Counter::default(),
            installed: Counter::default(),
            fetched_pages: Counter::default(),
            kept_pages: Counter::default(),
            stalled_seconds: Gauge::default(),
        };
        let registry = registry.sub_registry_with_prefix("tidemark_primary");
        // Create both series at zero, so that a rate query sees their first increment.
        for outcome in [MET, MISSED] {
            let _ = this.waits.get_or_create(&[("outcome", outcome)]);
        }
        let help = "Transactions answered as committed";
        add(registry, "commits", help, &this.commits);
        let help = "Time from execution to the answer of a committed transaction";
        add(
            registry,
            "commit_duration_seconds",
            help,
            &this.commit_seconds,
        );
        let help = "Time of a write in each stage: queue, execute, replicate, flush";
        add(registry, "write_stage_duration_seconds", help, &stages);
        let help = "Committed transactions that reached a database's files in one go";
        add(
            registry,
            "flush_batch_transactions",
            help,
            &this.flush_batch,
        );
        let help =
            "Transactions answered as committed, of the first databases; 'other': of all others";
        add(registry, "database_commits", help, &this.metered.family);
        let help = "Writes that were let in and have not begun";
        add(registry, "queued_writes", help, &this.queued);
        let help = "Reads that waited for a bookmark on a voter that does not lead, by outcome";
        add(registry, "waits", help, &this.waits);
        let help = "Time that reads waited for a bookmark there, whatever the outcome";
        add(registry, "wait_duration_seconds", help, &this.wait_seconds);
        let help = "Bytes of executed transactions that are not acknowledged, in memory";
        add(registry, "overlay_bytes", help, &this.overlay_bytes);
        let help = "Times that the copy of a database was found damaged, or its files failed";
        add(registry, "damaged_databases", help, &this.damaged);
        let help = "Copies that the scrub found intact";
        add(registry, "audits", help, &this.audits);
        let help = "Copies that the scrub found damaged";
        add(registry, "audit_violations", help, &this.audit_violations);
        let help = "Bytes that the scrub has read";
        add(registry, "audited_bytes", help, &this.audited_bytes);
        let help = "The longest time in seconds since the scrub has checked a copy";
        add(registry, "audit_age_seconds", help, &this.audit_age_seconds);
        let help = "Databases whose files are open, as of the last look, once a second";
        add(registry, "open_databases", help, &this.open_databases);
        let help = "Members of the cell that this node does not reach";
        add(registry, "broken_links", help, &this.broken_links);
        let help = "Disk space that this voter has for writes that make a database larger";
        add(registry, "disk_room_bytes", help, &this.disk_room);
        let help = "Writes that were refused because a voter's disk is full";
        add(registry, "disk_refusals", help, &this.disk_refusals);
        let help = "Databases whose copy another voter's took the place of";
        add(registry, "taken_over_databases", help, &this.installed);
        let help = "Pages fetched from another voter for that";
        add(registry, "fetched_pages", help, &this.fetched_pages);
        let help = "Pages that were the same and came from the old copy";
        add(registry, "kept_pages", help, &this.kept_pages);
        let help = "Time that this follower has been behind its cell without applying an entry";
        add(registry, "stalled_seconds", help, &this.stalled_seconds);
        this
    }

    pub(crate) fn committed(&self, took: Duration) {
        self.commits.inc();
        self.commit_seconds.observe(took.as_secs_f64());
    }

    pub(crate) fn stage(&self, stage: Stage, took: Duration) {
        self.stages[stage as usize].observe(took.as_secs_f64());
    }

    /// Records that this many transactions were applied together.
    pub(crate) fn applied(&self, transactions: usize, took: Duration) {
        self.flush_batch.observe(transactions as f64);
        self.stage(Stage::Apply, took);
    }

    pub(crate) fn meter(&self, database: LocalId) -> DatabaseMeter {
        let claim = self.metered.claim(database);
        let commits = match &claim {
            Some(claim) => claim.metric.clone(),
            None => self
                .metered
                .family
                .get_or_create_owned(&[("database", OTHER_DATABASES.to_owned())]),
        };
        DatabaseMeter {
            commits,
            _claim: claim,
            overlay: self.overlay_bytes.clone(),
            overlay_bytes: 0,
        }
    }

    /// Counts a write as queued until the result is dropped.
    pub(crate) fn queue(&self) -> QueuedGuard {
        self.queued.inc();
        QueuedGuard(self.queued.clone())
    }

    pub(crate) fn waited(&self, is_met: bool, took: Duration) {
        let outcome = if is_met { MET } else { MISSED };
        self.waits.get_or_create(&[("outcome", outcome)]).inc();
        self.wait_seconds.observe(took.as_secs_f64());
    }

    pub(crate) fn record_install(&self, fetched: u64, kept: u64) {
        self.installed.inc();
        self.fetched_pages.inc_by(fetched);
        self.kept_pages.inc_by(kept);
    }

    pub(crate) fn stalled(&self, time: Duration) {
        let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        self.stalled_seconds.set(seconds);
    }

    pub(crate) fn damaged(&self) {
        self.damaged.inc();
    }
}

fn add(registry: &mut Registry, name: &str, help: &str, metric: &(impl Metric + Clone)) {
    registry.register(name, help, metric.clone());
}

/// A write that was admitted and has not begun.
#[derive(Debug)]
pub(crate) struct QueuedGuard(Gauge);

impl Drop for QueuedGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// One database's part of the metrics. It is subtracted when the database closes.
#[derive(Debug)]
pub(crate) struct DatabaseMeter {
    commits: Counter,
    _claim: Option<MetricClaim<Counter>>,
    overlay: Gauge,
    overlay_bytes: i64,
}

impl DatabaseMeter {
    pub(crate) fn committed(&self) {
        self.commits.inc();
    }

    /// Sets the size of the database's overlay.
    pub(crate) fn overlay(&mut self, bytes: usize) {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        self.overlay.inc_by(bytes - self.overlay_bytes);
        self.overlay_bytes = bytes;
    }
}

impl Drop for DatabaseMeter {
    fn drop(&mut self) {
        self.overlay.dec_by(self.overlay_bytes);
    }
}

#[cfg(test)]
mod tests {

    use tidemark_replication::database_metrics::METERED_DATABASES_MAX;

    use super::*;

    fn shown(registry: &Registry) -> String {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, registry).expect("it is a string");
        text
    }

    fn database(number: usize) -> LocalId {
        LocalId::from_bytes((number as u128).to_be_bytes())
    }

    #[test]
    fn counter_of_a_closed_database_goes_and_another_gets_its_room() {
        let mut registry = Registry::default();
        let metrics = Metrics::new(&mut registry);
        let mut meters: Vec<_> = (0..METERED_DATABASES_MAX)
            .map(|number| metrics.meter(database(number)))
            .collect();
        let late = database(METERED_DATABASES_MAX);
        metrics.meter(late).committed();
        assert!(shown(&registry).contains(r#"commits_total{database="other"} 1"#));

        let first = format!(r#"{{database="{}"}}"#, database(0));
        let again = metrics.meter(database(0));
        drop(meters.remove(0));
        assert!(shown(&registry).contains(&first), "open once more");
        drop(again);
        assert!(!shown(&registry).contains(&first));
        let meter = metrics.meter(late);
        meter.committed();
        let own = format!(r#"commits_total{{database="{late}"}} 1"#);
        assert!(shown(&registry).contains(&own), "{}", shown(&registry));
    }

    #[test]
    fn write_that_never_begins_leaves_the_queue() {
        let mut registry = Registry::default();
        let metrics = Metrics::new(&mut registry);
        let (begun, dropped) = (metrics.queue(), metrics.queue());
        let job = move || drop(dropped);
        assert!(shown(&registry).contains("queued_writes 2"));
        drop(begun);
        drop(job);
        assert!(shown(&registry).contains("queued_writes 0"));
    }
}
