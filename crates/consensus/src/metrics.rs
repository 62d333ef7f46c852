//! The metrics of consensus. Their names start with `tidemark_log_`.

use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use tidemark_protocol::Term;

use crate::types::LogId;
use crate::{Consensus, LogIndex};

/// A reading of the state of consensus. Sizes are in bytes.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ConsensusMetrics {
    /// Newest term known.
    pub term: Term,
    /// Last entry appended here, flushed or not.
    pub appended: Option<LogIndex>,
    /// Last entry known here to be committed.
    pub committed: Option<LogIndex>,
    /// Last entry that the leader has reported as committed. This node may lack it.
    pub cell_committed: Option<LogIndex>,
    /// Last entry handed to the machine.
    pub applied: Option<LogIndex>,
    /// Last entry durable without the log.
    pub durable: Option<LogIndex>,
    /// Last entry removed from the log.
    pub purged: Option<LogIndex>,
    /// Proposals without an outcome.
    pub in_flight: u64,
    /// Bytes of the proposals without an outcome.
    pub in_flight_bytes: u64,
    /// Bytes appended and not yet flushed.
    pub unflushed_bytes: u64,
    /// Size of the log on disk.
    pub log_bytes: u64,
    /// Segments of the log.
    pub log_segments: u64,
    /// Fsyncs of the log since the start.
    pub fsyncs: u64,
    /// Bytes written to the log since start.
    pub written_bytes: u64,
    /// Median time of an fsync.
    pub fsync_p50: Duration,
    /// Time that 99 of 100 fsyncs stay under.
    pub fsync_p99: Duration,
    /// Bytes of the payloads in memory.
    pub log_cache_bytes: u64,
    /// Entries that had to be read from disk, since start.
    pub log_cache_misses: u64,
}

impl Consensus {
    /// Returns the current figures.
    pub fn metrics(&self) -> ConsensusMetrics {
        let inner = &*self.inner;
        let raft = inner.metrics();
        let log = inner.log.stats();
        let index = |log_id: Option<LogId>| log_id.map(|id| LogIndex(id.index));
        ConsensusMetrics {
            term: Term(raft.current_term),
            appended: raft.last_log_index.map(LogIndex),
            committed: index(raft.local_committed),
            cell_committed: index(raft.cluster_committed),
            applied: index(raft.last_applied),
            durable: index(raft.snapshot),
            purged: index(raft.purged),
            in_flight: inner.budget.proposals.used() as u64,
            in_flight_bytes: inner.budget.proposal_bytes.used() as u64,
            unflushed_bytes: inner.log.unflushed_bytes(),
            log_bytes: log.disk_bytes,
            log_segments: log.segments,
            fsyncs: log.fsyncs,
            written_bytes: log.written_bytes,
            fsync_p50: log.fsync_p50,
            fsync_p99: log.fsync_p99,
            log_cache_bytes: log.cache_bytes,
            log_cache_misses: log.cache_misses,
        }
    }
}

/// Collects the metrics of consensus at each scrape.
#[derive(Debug)]
pub struct ConsensusCollector(pub Consensus);

impl Collector for ConsensusCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let now = self.0.metrics();
        let encoder = &mut encoder;
        let index = |index: Option<LogIndex>| gauge(index.map_or(0, |index| index.0));
        let leading = self.0.leadership().borrow().leading;
        put(
            encoder,
            "leading",
            "Whether this node leads its cell: 1 or 0",
            &gauge(leading.into()),
        )?;
        put(encoder, "term", "Newest term known", &gauge(now.term.0))?;
        put(
            encoder,
            "appended_index",
            "Last entry appended, flushed or not",
            &index(now.appended),
        )?;
        put(
            encoder,
            "committed_index",
            "Last entry known to be committed",
            &index(now.committed),
        )?;
        put(
            encoder,
            "applied_index",
            "Last entry handed to the databases",
            &index(now.applied),
        )?;
        put(
            encoder,
            "durable_index",
            "Last entry durable without the log",
            &index(now.durable),
        )?;
        put(
            encoder,
            "purged_index",
            "Last entry removed from the log",
            &index(now.purged),
        )?;
        put(
            encoder,
            "in_flight",
            "Proposals without an outcome",
            &gauge(now.in_flight),
        )?;
        put(
            encoder,
            "in_flight_bytes",
            "Bytes of proposals without an outcome",
            &gauge(now.in_flight_bytes),
        )?;
        put(
            encoder,
            "unflushed_bytes",
            "Bytes appended and not yet flushed",
            &gauge(now.unflushed_bytes),
        )?;
        put(
            encoder,
            "size_bytes",
            "Size of the log on disk",
            &gauge(now.log_bytes),
        )?;
        put(
            encoder,
            "segments",
            "Segments of the log",
            &gauge(now.log_segments),
        )?;
        put(
            encoder,
            "cache_bytes",
            "Payloads in memory",
            &gauge(now.log_cache_bytes),
        )?;
        put(
            encoder,
            "fsyncs",
            "Fsyncs of the log",
            &ConstCounter::new(now.fsyncs),
        )?;
        let flushes = self.0.inner.log.flushes();
        put(
            encoder,
            "flush_entries",
            "Entries that one flush of the log made durable",
            &flushes.entries,
        )?;
        put(
            encoder,
            "flush_duration_seconds",
            "Time from when a flush of the log was asked for to when it was done",
            &flushes.seconds,
        )?;
        put(
            encoder,
            "written_bytes",
            "Bytes written to the log",
            &ConstCounter::new(now.written_bytes),
        )?;
        put(
            encoder,
            "cache_misses",
            "Entries that had to be read from disk",
            &ConstCounter::new(now.log_cache_misses),
        )?;
        put(
            encoder,
            "sent_bytes",
            "Bytes of entries and heartbeats sent to other voters",
            &self.0.inner.sent_bytes,
        )?;
        let seconds = |duration: Duration| ConstGauge::new(duration.as_secs_f64());
        put(
            encoder,
            "fsync_p50_seconds",
            "Median time of an fsync",
            &seconds(now.fsync_p50),
        )?;
        put(
            encoder,
            "fsync_p99_seconds",
            "99th percentile of the time of an fsync",
            &seconds(now.fsync_p99),
        )
    }
}

fn gauge(value: u64) -> ConstGauge<i64> {
    ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX))
}

fn put(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    metric: &impl EncodeMetric,
) -> std::fmt::Result {
    let name = format!("tidemark_log_{name}");
    metric.encode(encoder.encode_descriptor(&name, help, None, metric.metric_type())?)
}
