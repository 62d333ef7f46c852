//! Records the steps of a run, and counts which operations were in flight during which faults.

use std::cell::RefCell;
use std::fmt::Debug;

use tokio::time::Instant;

use crate::report::Report;

/// How many steps are shown with a violation.
const SHOWN_MAX: usize = 40;

pub(crate) struct Journal {
    began: Instant,
    /// Each step, with the name of its database. A fault has none.
    steps: RefCell<Vec<(Option<String>, String)>>,
    in_flight: RefCell<Vec<String>>,
    faults: RefCell<Vec<String>>,
    report: RefCell<Report>,
}

/// An operation is in flight until this is dropped.
pub(crate) struct InFlight<'a>(&'a Journal, String);

impl Journal {
    pub(crate) fn new(faults: &[String]) -> Self {
        let report = Report {
            faults: faults.iter().map(|it| (it.clone(), 0)).collect(),
            ..Report::default()
        };
        Self {
            began: Instant::now(),
            steps: RefCell::default(),
            in_flight: RefCell::default(),
            faults: RefCell::default(),
            report: RefCell::new(report),
        }
    }

    /// Returns the time since the run began.
    pub(crate) fn seconds(&self) -> f64 {
        self.began.elapsed().as_secs_f64()
    }

    pub(crate) fn note(&self, database: Option<String>, text: &str) {
        let seconds = self.seconds();
        let line = format!("{seconds:7.2} s  {text:.600}");
        tracing::info!(target: "model", "{line}");
        self.steps.borrow_mut().push((database, line));
    }

    /// Returns the last steps on a database, with the faults between them.
    pub(crate) fn last_steps(&self, database: &str) -> String {
        let steps = self.steps.borrow();
        let own = steps
            .iter()
            .filter(|(of, _)| of.as_ref().is_none_or(|it| it == database));
        let lines = Vec::from_iter(own.map(|(_, line)| line.as_str()));
        lines[lines.len().saturating_sub(SHOWN_MAX)..].join("\n")
    }

    pub(crate) fn count(&self, event: &str) {
        *self
            .report
            .borrow_mut()
            .events
            .entry(event.to_owned())
            .or_default() += 1;
    }

    pub(crate) fn begin(&self, operation: impl Debug) -> InFlight<'_> {
        let name = format!("{operation:?}");
        *self
            .report
            .borrow_mut()
            .operations
            .entry(name.clone())
            .or_default() += 1;
        self.faults
            .borrow()
            .iter()
            .for_each(|fault| self.count_pair(fault, &name));
        self.in_flight.borrow_mut().push(name.clone());
        InFlight(self, name)
    }

    pub(crate) fn begin_fault(&self, fault: &str) {
        *self
            .report
            .borrow_mut()
            .faults
            .entry(fault.to_owned())
            .or_default() += 1;
        self.in_flight
            .borrow()
            .iter()
            .for_each(|name| self.count_pair(fault, name));
        self.faults.borrow_mut().push(fault.to_owned());
    }

    pub(crate) fn has_had_fault(&self) -> bool {
        self.report.borrow().faults.values().any(|count| *count > 0)
    }

    pub(crate) fn end_faults(&self) {
        self.faults.borrow_mut().clear();
    }

    /// Returns how often an operation was in flight during a fault.
    pub(crate) fn pair(&self, fault: &str, operation: impl Debug) -> u64 {
        self.report.borrow().pair(fault, &format!("{operation:?}"))
    }

    pub(crate) fn report(&self) -> Report {
        self.report.borrow().clone()
    }

    fn count_pair(&self, fault: &str, operation: &str) {
        let mut report = self.report.borrow_mut();
        let counts = report.pairs.entry(fault.to_owned()).or_default();
        *counts.entry(operation.to_owned()).or_default() += 1;
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let mut in_flight = self.0.in_flight.borrow_mut();
        if let Some(at) = in_flight.iter().position(|it| *it == self.1) {
            in_flight.swap_remove(at);
        }
    }
}
