//! Reports the processor time and the rows of statements to the node's meter, while that is on.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use tidemark_host::budget::Budget;
use tidemark_host::os::thread_time;
use tidemark_protocol::LocalId;

use super::Connection;

/// A statement reports its time so far after about this many steps, so that it shows long before it ends.
pub(super) const REPORT_STEPS: u64 = 1 << 15;

/// Reports for one connection.
#[derive(Debug)]
pub(super) struct Reporter {
    budget: Arc<Budget>,
    database: LocalId,
    /// The processor time of the thread up to which the running request is reported.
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
            meter.count(self.database, |load| load.processor_us += time);
        }
    }
}

impl Connection {
    /// Reports the later statements as those of this database.
    pub(crate) fn report_load(&self, budget: &Arc<Budget>, database: LocalId) {
        self.context.reporter.get_or_init(|| Reporter {
            budget: Arc::clone(budget),
            database,
            reported: Cell::new(None),
        });
    }

    #[inline]
    pub(crate) fn report_rows(&self, read: u64, written: u64) {
        if let Some(reporter) = self.context.reporter.get()
            && reporter.budget.sql_load.is_on()
        {
            reporter.budget.sql_load.count(reporter.database, |load| {
                load.rows_read += read;
                load.rows_written += written;
            });
        }
    }
}
