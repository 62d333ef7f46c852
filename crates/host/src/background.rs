//! Throttles long background jobs so that they do not slow down requests.
//!
//! While the CPU is saturated, the jobs run one at a time and sleep 75% of the time, so together they use a quarter of a core. Their
//! threads keep normal priority: a lowered one cannot be raised again, and a starved thread could hold locks that requests need.

use std::time::{Duration, Instant};

use crate::budget::{Budget, Permit, WaitingPool};
use crate::processor::CpuUsage;
use crate::threads::block_until;

/// How long a job runs between two checks of the CPU load.
const SLICE: Duration = Duration::from_millis(5);
/// How long a job sleeps before each time slice while the node is busy.
const BUSY_DELAY: Duration = Duration::from_millis(15);
/// After this timeout a job runs one slice without the permit, because the permit's holder may be blocked on a disk.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Paces one job, on the thread that made it.
#[derive(Debug)]
pub struct Background {
    turns: WaitingPool,
    cores: usize,
    turn: Option<Permit>,
    /// The CPU usage sampled before the job's last sleep and time slice.
    before: CpuUsage,
    slice_began: Instant,
}

impl Background {
    pub fn begin(budget: &Budget) -> Self {
        Self {
            turns: budget.background_turns.clone(),
            cores: budget.sql_turns.size(),
            turn: None,
            before: CpuUsage::now(),
            slice_began: Instant::now(),
        }
    }

    /// To be called between the steps of the job. At the end of a slice it may block.
    pub fn pause_if_due(&mut self) {
        if self.slice_began.elapsed() < SLICE {
            return;
        }
        self.next_slice(CpuUsage::now().is_saturated_since(self.before, self.cores));
    }

    fn next_slice(&mut self, is_node_busy: bool) {
        self.turn = None;
        if is_node_busy {
            let turn = self.turns.reserve(1);
            self.turn = block_until(Instant::now() + PERMIT_TIMEOUT, turn);
        }
        self.before = CpuUsage::now();
        if is_node_busy {
            block_until(Instant::now() + BUSY_DELAY, std::future::pending::<()>());
        }
        self.slice_began = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn on_a_busy_node_one_job_runs_at_a_time_and_none_waits_for_ever() {
        let budget = Budget::default();
        let [mut first, mut second] = [(); 2].map(|()| Background::begin(&budget));
        let began = Instant::now();
        first.next_slice(true);
        second.next_slice(true);
        assert!(first.turn.is_some() && second.turn.is_none());
        assert!(first.slice_began >= began + BUSY_DELAY);
        first.next_slice(false);
        second.next_slice(true);
        assert!(first.turn.is_none() && second.turn.is_some());
        drop(second);
        assert_eq!(budget.background_turns.used(), 0);
    }
}
