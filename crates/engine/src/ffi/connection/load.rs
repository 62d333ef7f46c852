//! Reports the CPU time and row counts of statements to the node's load meter, if it is enabled.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use tidemark_host::budget::Budget;
use tidemark_host::os::thread_time;
use tidemark_protocol::LocalId;

use super::Connection;

/// A statement reports its CPU time about every this many steps, so that a long one is visible while it runs.
pub(super) const REPORT_STEPS: u64 = 1 << 15;

/// Reports one connection's load.
#[derive(Debug)]
pub(super) struct Reporter {
    budget: Arc<Budget>,
    pub(super) database: Cell<LocalId>,
    /// The thread's CPU time at the running request's last report.
    reported: Cell<Option<Duration>>,
}

impl Reporter {
    /// Notes that a request begins on this thread.
    #[inline]
    pub(super) fn begin(&self) {
        self.reported.set(None);
        self.report_time();
    }

    #[inline]
    pub(super) fn report_time(&self) {
        let meter = &self.budget.sql_load;
        let now = meter.is_on().then(thread_time).flatten();
        if let Some((before, now)) = self.reported.replace(now).zip(now) {
            let time = u64::try_from(now.saturating_sub(before).as_micros()).unwrap_or(0);
            meter.count(self.database.get(), |load| load.processor_us += time);
        }
    }
}

impl Connection {
    /// Attributes the load of the following statements to `database`.
    pub(crate) fn report_load(&self, budget: &Arc<Budget>, database: LocalId) {
        self.context.reporter.get_or_init(|| Reporter {
            budget: Arc::clone(budget),
            database: Cell::new(database),
            reported: Cell::new(None),
        });
    }

    #[inline]
    pub(crate) fn report_rows(&self, read: u64, written: u64) {
        if let Some(reporter) = self.context.reporter.get()
            && reporter.budget.sql_load.is_on()
        {
            reporter
                .budget
                .sql_load
                .count(reporter.database.get(), |load| {
                    load.rows_read += read;
                    load.rows_written += written;
                });
        }
    }
}
