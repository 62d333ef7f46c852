//! Bounds the proposals that have no outcome yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Bounds proposals in flight, by bytes and by number.
///
/// When the log's queue is full it blocks the core task, and with it heartbeats and votes. So the bound applies here,
/// before anything is proposed. A full budget refuses, and the caller decides whether to wait.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    bytes: Arc<AtomicU64>,
    count: Arc<AtomicU64>,
    bytes_max: u64,
    count_max: u64,
}

/// A share of the budget. Dropping it releases the share.
#[derive(Debug)]
pub(crate) struct Share {
    budget: Budget,
    bytes: u64,
}

impl Budget {
    pub(crate) fn new(bytes_max: u64, count_max: u64) -> Self {
        Self {
            bytes: Arc::default(),
            count: Arc::default(),
            bytes_max,
            count_max,
        }
    }

    /// Takes `bytes` if they fit. A proposal that is larger than the whole budget passes when it is alone.
    pub(crate) fn take(&self, bytes: u64) -> Option<Share> {
        let count = self.count.fetch_add(1, Ordering::Relaxed);
        let taken = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        // The share owns both amounts from here on, so a refusal releases them.
        let share = Share {
            budget: self.clone(),
            bytes,
        };
        let fits = taken.saturating_add(bytes) <= self.bytes_max || taken == 0;
        (fits && count < self.count_max).then_some(share)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.budget.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.budget.count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn over_the_bytes_is_refused_and_costs_nothing() {
        let budget = Budget::new(100, 10);
        let first = budget.take(80).expect("fits");
        assert!(budget.take(21).is_none());
        assert_eq!((budget.bytes(), budget.count()), (80, 1));
        drop(first);
        assert_eq!((budget.bytes(), budget.count()), (0, 0));
    }

    #[test]
    fn over_the_count_is_refused() {
        let budget = Budget::new(100, 1);
        let _first = budget.take(1).expect("fits");
        assert!(budget.take(1).is_none());
    }

    #[test]
    fn larger_than_the_whole_budget_passes_alone() {
        let budget = Budget::new(100, 10);
        let large = budget.take(1000).expect("alone");
        assert!(budget.take(1).is_none());
        drop(large);
        let _small = budget.take(1).expect("fits");
        assert!(budget.take(1000).is_none());
    }
}
