//! The metrics of consensus. Their names start with `tidemark_log_`.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use tidemark_host::Scrape;
use tidemark_protocol::Term;

use crate::types::LogId;
use crate::{Consensus, LogIndex};

/// The current metrics of consensus. Sizes are in bytes.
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
    /// Last entry passed to the state machine.
    pub applied: Option<LogIndex>,
    /// Last entry that the state machine has persisted.
    pub durable: Option<LogIndex>,
    /// Last entry removed from the log.
    pub purged: Option<LogIndex>,
    /// Proposals in flight.
    pub in_flight: u64,
    /// Bytes of the proposals in flight.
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
    /// Bytes of the payloads in memory.
    pub log_cache_bytes: u64,
    /// Entries that had to be read from disk, since start.
    pub log_cache_misses: u64,
}

impl Consensus {
    /// Returns the current metrics.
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
            log_cache_bytes: log.cache_bytes,
            log_cache_misses: log.cache_misses,
        }
    }
}

/// Collects the metrics of consensus at each scrape.
#[derive(Debug)]
pub struct ConsensusCollector(pub Consensus);

impl Collector for ConsensusCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let now = self.0.metrics();
        let mut out = Scrape::new(encoder, "tidemark_log");
        let index = |index: Option<LogIndex>| index.map_or(0, |index| index.0);
        let leading = self.0.leadership().borrow().leading;
        let help = "Whether this node leads its cell: 1 or 0";
        out.gauge("leading", help, leading.into())?;
        let help = "Times that this node resigned as the leader";
        out.put("resignations", help, &self.0.inner.resignations.count)?;
        out.gauge("term", "Newest term known", now.term.0)?;
        let help = "Last entry appended, flushed or not";
        out.gauge("appended_index", help, index(now.appended))?;
        let help = "Last entry known to be committed";
        out.gauge("committed_index", help, index(now.committed))?;
        let help = "Last entry handed to the databases";
        out.gauge("applied_index", help, index(now.applied))?;
        let help = "Last entry durable without the log";
        out.gauge("durable_index", help, index(now.durable))?;
        let help = "Last entry removed from the log";
        out.gauge("purged_index", help, index(now.purged))?;
        out.gauge("in_flight", "Proposals without an outcome", now.in_flight)?;
        let help = "Bytes of proposals without an outcome";
        out.gauge("in_flight_bytes", help, now.in_flight_bytes)?;
        let help = "Bytes appended and not yet flushed";
        out.gauge("unflushed_bytes", help, now.unflushed_bytes)?;
        out.gauge("size_bytes", "Size of the log on disk", now.log_bytes)?;
        out.gauge("segments", "Segments of the log", now.log_segments)?;
        out.gauge("cache_bytes", "Payloads in memory", now.log_cache_bytes)?;
        out.counter("fsyncs", "Fsyncs of the log", now.fsyncs)?;
        let flushes = self.0.inner.log.flushes();
        let help = "Entries that one flush of the log made durable";
        out.put("flush_entries", help, &flushes.entries)?;
        let help = "Time from when a flush of the log was asked for to when it was done";
        out.put("flush_duration_seconds", help, &flushes.seconds)?;
        let help = "Bytes written to the log";
        out.counter("written_bytes", help, now.written_bytes)?;
        let help = "Entries that had to be read from disk";
        out.counter("cache_misses", help, now.log_cache_misses)?;
        let help = "Bytes of entries and heartbeats sent to other voters";
        out.put("sent_bytes", help, &self.0.inner.sent_bytes)?;

        let [p50, p99] = flushes.percentiles([50, 99]);
        let help = "Median time of an fsync";
        out.float("fsync_p50_seconds", help, p50.as_secs_f64())?;
        let help = "99th percentile of the time of an fsync";
        out.float("fsync_p99_seconds", help, p99.as_secs_f64())
    }
}
