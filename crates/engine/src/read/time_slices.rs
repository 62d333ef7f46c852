//! Time-slices long statements, so that they leave CPU time for short requests and Raft.
//!
//! With a hundred long statements runnable, the kernel would delay every short request behind them. So while the CPU is saturated,
//! only one long statement per core runs, for one [`SLICE`] (a *turn*), and the others sleep. If it is not saturated, none is paused.
//!
//! A statement queues per database first, then node-wide, so that a database with many statements cannot crowd out the others.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_host::budget::WaitingPool;
use tidemark_host::{CpuUsage, block_until};
use tokio::sync::Semaphore;

use super::read_queue::{HeldPermits, acquire};

/// The length of a time slice. A request runs its first two slices without queueing.
const SLICE: Duration = Duration::from_millis(10);
/// The longest wait for a turn on the CPU. The statement then runs anyway, as one slow SQLite step can hold a turn.
const TURN_TIMEOUT: Duration = Duration::from_secs(1);

/// The queues in which one database's long reads, or its long writes, wait for a time slice on the CPU.
#[derive(Clone, Debug)]
pub(crate) struct CpuQueues {
    of_database: Arc<Semaphore>,
    of_node: WaitingPool,
}

/// Pauses one request between its time slices.
#[derive(Debug)]
pub(crate) struct TimeSlicer {
    turns: CpuQueues,
    deadline: Instant,
    slice_began: Instant,
    /// The CPU usage at the start of this slice. `None` in the first slice.
    before: Option<CpuUsage>,
    turn: Option<HeldPermits>,
}

impl CpuQueues {
    pub(crate) fn new(of_node: WaitingPool) -> Self {
        Self {
            of_database: Arc::new(Semaphore::new(of_node.size())),
            of_node,
        }
    }

    /// Begins a request that ends by `deadline`.
    pub(crate) fn begin(&self, deadline: Instant) -> TimeSlicer {
        TimeSlicer {
            turns: self.clone(),
            deadline,
            slice_began: Instant::now(),
            before: None,
            turn: None,
        }
    }
}

impl TimeSlicer {
    /// At the end of a time slice, blocks until the next one if the CPU is saturated. Call between a statement's steps.
    pub(crate) fn pause_if_due(&mut self) {
        if self.slice_began.elapsed() < SLICE {
            return;
        }
        let is_short =
            |before| CpuUsage::now().is_saturated_since(before, self.turns.of_node.size());
        self.next_slice(self.before.is_some_and(is_short));
    }

    fn next_slice(&mut self, is_node_busy: bool) {
        self.turn = None;
        if is_node_busy {
            let turns = &self.turns;
            let turn = acquire(&turns.of_database, &turns.of_node);
            self.turn = block_until(self.deadline.min(Instant::now() + TURN_TIMEOUT), turn);
        }
        (self.slice_began, self.before) = (Instant::now(), Some(CpuUsage::now()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_node_has_one_turn_for_each_core_and_no_read_waits_beyond_its_deadline() {
        let cores = WaitingPool::new(2);
        let database = || CpuQueues::new(cores.clone());
        let (first, second) = (database(), database());
        let mut reads = [&first, &first, &second].map(|turns| turns.begin(Instant::now()));
        let holders = |reads: &[TimeSlicer; 3]| reads.each_ref().map(|it| it.turn.is_some());
        reads.iter_mut().for_each(|read| read.next_slice(true));
        assert_eq!(holders(&reads), [true, true, false]);
        reads[0].next_slice(false);
        reads[2].next_slice(true);
        assert_eq!(holders(&reads), [false, true, true]);
        drop(reads);
        assert_eq!(cores.used(), 0);
    }
}
