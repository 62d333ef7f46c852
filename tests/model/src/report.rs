//! What one or several runs have covered.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::plan::operations;

type Counts = BTreeMap<String, u64>;

/// How often each operation met each fault. An operation is an action, a topic of SQL or an entrance.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// How often each operation began.
    pub operations: Counts,
    /// How often each fault of the cluster was injected.
    pub faults: Counts,
    /// For each fault, how often each operation was in flight while it lasted.
    pub pairs: BTreeMap<String, Counts>,
    /// How often other things happened that show whether the checks had something to check.
    pub events: Counts,
}

impl Report {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        let add = |sum: &mut Counts, more: &Counts| {
            more.iter()
                .for_each(|(name, count)| *sum.entry(name.clone()).or_default() += count);
        };
        add(&mut self.operations, &other.operations);
        add(&mut self.faults, &other.faults);
        add(&mut self.events, &other.events);
        for (fault, counts) in &other.pairs {
            add(self.pairs.entry(fault.clone()).or_default(), counts);
        }
    }

    pub(crate) fn pair(&self, fault: &str, operation: &str) -> u64 {
        let count = self
            .pairs
            .get(fault)
            .and_then(|counts| counts.get(operation));
        count.copied().unwrap_or_default()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operations = operations();
        writeln!(f, "{:24}{:>8}", "fault", "injected")?;
        for (number, (fault, count)) in (1..).zip(&self.faults) {
            writeln!(f, "{number:2} {fault:21}{count:8}")?;
        }
        writeln!(
            f,
            "\n{:24} | in flight during the fault with this number",
            ""
        )?;
        write!(f, "{:16}{:>8} |", "operation", "begun")?;
        (1..=self.faults.len()).try_for_each(|number| write!(f, "{number:5}"))?;
        for operation in &operations {
            write!(
                f,
                "\n{operation:16}{:8} |",
                self.operations.get(operation).unwrap_or(&0)
            )?;
            self.faults
                .keys()
                .try_for_each(|fault| write!(f, "{:5}", self.pair(fault, operation)))?;
        }
        let (begun, unused): (Vec<_>, Vec<_>) = (operations.iter().map(String::as_str))
            .partition(|it| self.operations.contains_key(*it));
        if !unused.is_empty() {
            write!(f, "\nnever begun: {}", unused.join(", "))?;
        }
        let mut occurred = 0;
        for (fault, count) in &self.faults {
            let never =
                Vec::from_iter(begun.iter().copied().filter(|it| self.pair(fault, it) == 0));
            occurred += begun.len() - never.len();
            if *count == 0 {
                write!(f, "\n{fault} was never injected")?;
            } else if !never.is_empty() {
                write!(f, "\n{fault} never met {}", never.join(", "))?;
            }
        }
        let all = operations.len() * self.faults.len();
        writeln!(f, "\n{occurred} of {all} pairs occurred")?;
        self.events
            .iter()
            .try_for_each(|(event, count)| writeln!(f, "{event}: {count}"))
    }
}
