//! Runs a cell under random faults for hours. The guarantees must hold, and the use of resources must not grow.
//!
//! 1. Three voters and three replicas run as processes. There are relays between the voters, and a *front* relay before each
//!    voter, through which replicas follow it and other nodes forward requests. Sixteen sessions, eight writers and eight
//!    readers use them.
//! 2. The run has *epochs* of two minutes, each with its own table. Faults (`fault`) come and go. A write must be
//!    acknowledged after each fault, and during each that leaves a majority.
//! 3. At the end of an epoch all faults are undone and the clients pause. All nodes must agree and verify their checksums, and both
//!    checkers examine the epoch's history. The history is then dropped, which bounds the memory. The sessions' bookmarks, the used
//!    values and the last state carry over, so the guarantees hold across epochs.
//! 4. Every two seconds a thread samples the memory, open files and threads of each process, and the size of its files
//!    (`samples`). The report has the best-fitting line, and the medians of the first and the last quarter.
//!
//! A process that was sampled for 15 minutes after its warm-up has *grown* if the last median exceeds the first by more than a tenth
//! and 8 MiB, or 8 files or threads. A voter takes long to become warm: it fills the log's cache, the recent transactions for
//! replicas, and the table of 15 minutes' requests. Its disk space goes up and down with its log.
//!
//! The seed picks one voter and one replica to be *long-lived*. They suffer the other faults, but are never killed or
//! restarted, so that some processes are as old as the run.
//!
//! Any early end, such as a client that stops or a missed deadline, is a violation.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::cell::{Cell, Layout};
use crate::seed::Seed;
use crate::workload::{Epoch, Load};

mod epoch;
mod fault;
mod report;
mod samples;
mod trend;

use fault::LongLived;
pub use report::{NodeTrend, Report, Silence};
use samples::Samples;
pub use trend::{Series, Trend};

/// Voters and replicas.
const LAYOUT: Layout = Layout {
    voters: 3,
    replicas: 3,
    relays: true,
};
/// The clients. Their pauses leave CPU time for the nodes on a small machine.
const LOAD: Load = Load {
    writers: 8,
    sessions: 16,
    readers: 8,
    transactors: 0,
    rest: Duration::from_millis(150),
};
/// The number of the random stream that chooses faults. The clients use higher numbers.
const FAULT_STREAM: u64 = 1;

/// The settings of a soak test.
#[derive(Clone, Debug)]
pub struct Soak {
    /// The node program.
    pub program: String,
    /// The seed of all random choices.
    pub seed: Seed,
    /// How long to run. Work that has begun by then is still finished.
    pub duration: Duration,
    /// Length of an epoch, without its check.
    pub epoch: Duration,
    /// A process's resource use is ignored for this long after it starts.
    pub warm_up: Duration,
    /// A sabotage point to set on all nodes. The soak must then find a violation.
    pub saboteur: Option<&'static str>,
}

impl Soak {
    /// Runs the soak test. The callback gets the report after every epoch, and at the end.
    pub async fn run(self, on_report: impl Fn(&Report)) -> Report {
        let began = Instant::now();
        let report = Arc::new(Mutex::new(Report::of(&self)));
        let (sender, mut epochs) = tokio::sync::mpsc::channel(1);
        let work = {
            let report = Arc::clone(&report);
            let runtime = tokio::runtime::Handle::current();
            // Run on a separate thread, so that a panic can be caught and reported.
            tokio::task::spawn_blocking(move || runtime.block_on(self.work(began, report, sender)))
        };
        while let Some(()) = epochs.recv().await {
            on_report(&report.lock());
        }
        if let Err(ended) = work.await {
            report.lock().ended_early(ended);
        }
        let mut report = report.lock().clone();
        report.conclude(began.elapsed());
        on_report(&report);
        report
    }

    async fn work(
        self,
        began: Instant,
        report: Arc<Mutex<Report>>,
        epochs: tokio::sync::mpsc::Sender<()>,
    ) {
        let mut cell = Cell::behind_fronts(&self.program, LAYOUT).await;
        report.lock().files = Some(cell.keep_files(true).to_owned());
        let mut random = self.seed.stream(FAULT_STREAM);
        let long_lived = LongLived::pick(&mut random);
        let samples = Samples::begin(&cell, long_lived, &self);
        epoch::make_table(&cell, 0).await;
        if let Some(point) = self.saboteur {
            fault::sabotage(&mut cell, point).await;
        }
        let mut epoch = Epoch::default();
        let mut last = None;
        while began.elapsed() < self.duration {
            let length = self
                .epoch
                .min(self.duration.saturating_sub(began.elapsed()));
            let run = epoch::Run {
                soak: &self,
                cell: &mut cell,
                random: &mut random,
                long_lived,
                report: &report,
            };
            (epoch, last) = run.through(epoch, length, last).await;
            {
                let mut report = report.lock();
                report.measured(&samples);
                report.conclude(began.elapsed());
            }
            // Sending fails only if the run was dropped.
            let _ = epochs.send(()).await;
            if self.saboteur.is_some() && !report.lock().sound() {
                break;
            }
        }
        cell.stop().await;
        report.lock().measured(&samples);
        if report.lock().sound() {
            cell.keep_files(false);
            report.lock().files = None;
        }
    }
}
