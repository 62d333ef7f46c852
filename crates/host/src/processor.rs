//! Detects CPU saturation, so that long jobs can yield to other work.

use std::time::{Duration, Instant};

use crate::os::{process_time, run_queue_time, thread_time};

/// A sample of cumulative CPU usage, taken by one thread.
#[derive(Clone, Copy, Debug)]
pub struct CpuUsage {
    at: Instant,
    /// The CPU time of the process's other threads.
    others: Duration,
    /// How long this thread has waited for a core.
    waited: Duration,
}

impl CpuUsage {
    pub fn now() -> Self {
        let times = process_time().zip(thread_time());
        Self {
            at: Instant::now(),
            others: times.map_or(Duration::ZERO, |(all, own)| all.saturating_sub(own)),
            waited: run_queue_time().unwrap_or_default(),
        }
    }

    /// Whether the CPU was saturated since `before`: other threads used over half of `cores`, or this thread waited for a core a
    /// quarter of the time. If other programs keep the machine busy, only the wait shows it.
    pub fn is_saturated_since(self, before: Self, cores: usize) -> bool {
        let time = self.at - before.at;
        let of_all_cores = time.saturating_mul(u32::try_from(cores).unwrap_or(u32::MAX));
        self.others.saturating_sub(before.others) > of_all_cores / 2
            || self.waited.saturating_sub(before.waited) > time / 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_processor_is_short_if_the_node_or_another_program_takes_it() {
        let before = CpuUsage::now();
        let after = |others, waited| CpuUsage {
            at: before.at + Duration::from_millis(100),
            others: before.others + Duration::from_millis(others),
            waited: before.waited + Duration::from_millis(waited),
        };
        assert!(after(210, 0).is_saturated_since(before, 4));
        assert!(after(10, 30).is_saturated_since(before, 4));
        // The thread has waited for the disk.
        assert!(!after(190, 20).is_saturated_since(before, 4));
    }
}
