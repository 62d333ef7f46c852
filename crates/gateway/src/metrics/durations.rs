//! A lock-free histogram of request durations. prometheus-client's histogram has a lock, on which all requests would contend.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::{MetricType, TypedMetric};

/// The upper bound of the first bucket, in nanoseconds. Each further bucket doubles it.
const FIRST_NS: u64 = 50_000;
/// The last of the bounded buckets ends at 26 s.
const FINITE_BUCKETS: usize = 20;
/// One more bucket has all longer durations.
const BUCKETS: usize = FINITE_BUCKETS + 1;

/// A histogram of durations. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Durations(Arc<Sums>);

#[derive(Debug, Default)]
struct Sums {
    counts: [AtomicU64; BUCKETS],
    sum_ns: AtomicU64,
}

impl Durations {
    pub(super) fn observe(&self, duration: Duration) {
        let ns = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.0.counts[bucket(ns)].fetch_add(1, Ordering::Relaxed);
        self.0.sum_ns.fetch_add(ns, Ordering::Relaxed);
    }
}

/// Returns the first bucket whose upper bound is at least `ns`.
fn bucket(ns: u64) -> usize {
    let times = ns.saturating_sub(1) / FIRST_NS;
    let doublings = u64::BITS - times.leading_zeros();
    (doublings as usize).min(FINITE_BUCKETS)
}

impl TypedMetric for Durations {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Durations {
    #[expect(clippy::cast_precision_loss, reason = "seconds for people")]
    fn encode(&self, mut encoder: MetricEncoder) -> Result<(), fmt::Error> {
        let seconds = |ns: u64| ns as f64 / 1e9;
        // The loads are not one snapshot, so the counts and the sum may differ by concurrent observations.
        let counts = self.0.counts.each_ref();
        let counts = counts.map(|count| count.load(Ordering::Relaxed));
        let bounds = (0..FINITE_BUCKETS).map(|at| seconds(FIRST_NS << at));
        let buckets: Vec<_> = bounds.chain([f64::INFINITY]).zip(counts).collect();
        let sum = seconds(self.0.sum_ns.load(Ordering::Relaxed));
        encoder.encode_histogram::<NoLabelSet>(sum, counts.iter().sum(), &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;
    use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
    use prometheus_client::registry::Registry;

    use super::*;

    /// Operators' queries depend on the bounds of the buckets.
    #[test]
    fn encodes_like_the_librarys_histogram() {
        let (ours, theirs) = (
            Durations::default(),
            Histogram::new(exponential_buckets(50e-6, 2.0, 20)),
        );
        for us in [
            0, 1, 50, 51, 100, 101, 3_000, 6_400, 26_214_400, 30_000_000, 90_000_000,
        ] {
            ours.observe(Duration::from_micros(us));
            theirs.observe(Duration::from_micros(us).as_secs_f64());
        }
        let encoded = |registry: &Registry| {
            let mut text = String::new();
            encode(&mut text, registry).expect("a String takes every write");
            text
        };
        let mut registry = Registry::default();
        registry.register("took", "Time", ours);
        let ours = encoded(&registry);
        let mut registry = Registry::default();
        registry.register("took", "Time", theirs);
        // Leave the sum out of the comparison, since its last digits may differ.
        let counts = |text: &str| {
            let lines = text.lines().filter(|line| !line.starts_with("took_sum"));
            lines.map(str::to_owned).collect::<Vec<_>>()
        };
        assert_eq!(counts(&ours), counts(&encoded(&registry)));
    }
}
