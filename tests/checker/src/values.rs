//! Checks a history by its values alone, trusting no row number, position or bookmark.
//!
//! The order of the values in the final rows is the reference. A read is ranked by the newest value that it returned, and a write by
//! its own value. This checker shares only the `Seen` timeline with the other ([`mod@super::check`]).

use std::collections::{BTreeMap, HashMap};

use super::check::Guarantee;
use super::seen::Seen;
use super::{Entry, Freshness, History, Moment, Outcome};

#[cfg(test)]
mod tests;

/// A violation that `check_values` found.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Contradiction {
    /// An acknowledged value is missing from the final rows.
    #[error("value {value} was acknowledged and is not there")]
    Missing {
        /// The value.
        value: u64,
    },
    /// A value is in the final rows more than once.
    #[error("value {value} is there {times} times")]
    Repeated {
        /// The value.
        value: u64,
        /// The number of occurrences.
        times: usize,
    },
    /// The final rows have a value that no client wrote, or whose write was reported as failed.
    #[error("value {value} is there, and nobody was told that it might be")]
    Uncalled {
        /// The value.
        value: u64,
    },
    /// A write was acknowledged before another was sent, but is ordered after it.
    #[error("value {later} was sent after {earlier} had been answered, and precedes it")]
    Order {
        /// The value that was acknowledged first.
        earlier: u64,
        /// The value that was sent afterwards.
        later: u64,
    },
    /// A read returned rows that match no committed state.
    #[error("node {node} showed {shown:?}, newest first, which no state ends with")]
    NoState {
        /// The node that served the read.
        node: String,
        /// The returned values, newest first.
        shown: Vec<u64>,
    },
    /// A read saw a value before its write was sent.
    #[error("node {node} knew value {value} before anybody had sent it")]
    Foreseen {
        /// The node that served the read.
        node: String,
        /// The value.
        value: u64,
    },
    /// A read of the newest state missed a row that was already acknowledged or read.
    #[error("node {node} knew {rows} rows when {known} were known")]
    Stale {
        /// The node that served the read.
        node: String,
        /// The row count that the read saw.
        rows: u64,
        /// The row count that was already acknowledged or read.
        known: u64,
    },
    /// A session guarantee was violated.
    #[error("{guarantee}: session {session} had {from} rows, and then got {to}")]
    Session {
        /// The violated guarantee.
        guarantee: Guarantee,
        /// The session.
        session: u32,
        /// The row count that the session had already seen.
        from: u64,
        /// The row count at the later request.
        to: u64,
    },
}

/// Returns all violations in `history`. `rows` is the final table, oldest first.
pub fn check_values(history: &History, rows: &[Entry]) -> Vec<Contradiction> {
    let order: Vec<u64> = rows.iter().map(|row| row.value).collect();
    let mut found = Vec::new();
    let numbers = numbers(history, &order, &mut found);
    in_time(history, &order, &mut found);
    // The row count of each read that matches a committed state.
    let mut reaches = Vec::new();
    for read in &history.reads {
        let shown: Vec<u64> = read.newest.iter().map(|row| row.value).collect();
        let Some(reach) = reach(&shown, &order, &numbers) else {
            let node = read.node.clone();
            found.push(Contradiction::NoState { node, shown });
            continue;
        };
        reaches.push((read, reach));
    }
    let committed = history
        .writes
        .iter()
        .filter(|write| matches!(write.fate, Outcome::Committed(_)));
    let committed = committed.filter_map(|write| {
        let number = numbers.get(&write.value)?;
        Some((write, *number))
    });
    let written = committed.clone().map(|(write, at)| (write.returned, at));
    let written = Seen::of(written);
    let shown = reaches.iter().map(|(read, reach)| (read.returned, *reach));
    let shown = Seen::of(shown);
    let sent = sent_last(history, &order);
    for (read, rows) in &reaches {
        let (last, value) = sent[usize::try_from(*rows).expect("a number of rows in memory")];
        if last > read.returned {
            let node = read.node.clone();
            found.push(Contradiction::Foreseen { node, value });
        }
        let written = written.before(read.invoked);
        let known = match read.asked {
            Freshness::Anything | Freshness::From(_) => 0,
            Freshness::Acknowledged => written,
            Freshness::Everything => written.max(shown.before(read.invoked)),
        };
        if *rows < known {
            let (node, rows) = (read.node.clone(), *rows);
            found.push(Contradiction::Stale { node, rows, known });
        }
    }

    let mut sessions: BTreeMap<u32, Session> = BTreeMap::new();
    for (write, number) in committed {
        if let Some(session) = write.session {
            let session = sessions.entry(session).or_default();
            session.written.push((write.returned, number));
        }
    }
    for write in &history.writes {
        if let (Some(session), Some(number)) = (write.session, numbers.get(&write.value)) {
            let session = sessions.entry(session).or_default();
            session.writes.push((write.invoked, *number));
        }
    }
    for (read, reach) in reaches {
        if let Some(session) = read.session {
            let session = sessions.entry(session).or_default();
            session.reads.push((read.invoked, reach));
            session.shown.push((read.returned, reach));
        }
    }
    for (number, session) in sessions {
        session.check(number, &mut found);
    }
    found
}

/// Maps each value to its rank in `order`. Reports duplicate, unexpected and missing values.
fn numbers(history: &History, order: &[u64], found: &mut Vec<Contradiction>) -> HashMap<u64, u64> {
    let mut times: BTreeMap<u64, usize> = BTreeMap::new();
    for value in order {
        *times.entry(*value).or_default() += 1;
    }
    let may_be: HashMap<u64, bool> = history
        .writes
        .iter()
        .map(|write| (write.value, write.fate != Outcome::Failed))
        .collect();
    for (value, times) in &times {
        if *times > 1 {
            let (value, times) = (*value, *times);
            found.push(Contradiction::Repeated { value, times });
        }
        if may_be.get(value) != Some(&true) {
            found.push(Contradiction::Uncalled { value: *value });
        }
    }
    for write in &history.writes {
        if matches!(write.fate, Outcome::Committed(_)) && !times.contains_key(&write.value) {
            let value = write.value;
            found.push(Contradiction::Missing { value });
        }
    }
    // A duplicate gets its first rank. It was already reported above.
    let mut numbers = HashMap::new();
    for (number, value) in (1..).zip(order) {
        numbers.entry(*value).or_insert(number);
    }
    numbers
}

/// Checks that a write that was acknowledged before another was sent precedes it.
fn in_time(history: &History, order: &[u64], found: &mut Vec<Contradiction>) {
    let mut writes = HashMap::new();
    for write in &history.writes {
        writes.insert(write.value, write);
    }
    // The latest-sent write among the rows so far.
    let mut latest: Option<(Moment, u64)> = None;
    for value in order {
        let Some(write) = writes.get(value) else {
            continue;
        };
        if let (Outcome::Committed(_), Some((sent, later))) = (&write.fate, latest)
            && write.returned < sent
        {
            let earlier = *value;
            found.push(Contradiction::Order { earlier, later });
        }
        latest = latest.max(Some((write.invoked, *value)));
    }
}

/// Returns the row count of the state whose last values are `shown`, newest first.
fn reach(shown: &[u64], order: &[u64], numbers: &HashMap<u64, u64>) -> Option<u64> {
    let Some(newest) = shown.first() else {
        return Some(0);
    };
    let rows = *numbers.get(newest)?;
    let before = order[..usize::try_from(rows).ok()?].iter().rev();
    (before.len() >= shown.len() && before.zip(shown).all(|(is, was)| is == was)).then_some(rows)
}

/// Element n is the latest send time among the first n rows, and that row's value.
fn sent_last(history: &History, order: &[u64]) -> Vec<(Moment, u64)> {
    let sent: HashMap<_, _> = history
        .writes
        .iter()
        .map(|write| (write.value, write.invoked))
        .collect();
    let mut last = (Moment::ZERO, 0);
    let mut all = vec![last];
    for value in order {
        if let Some(sent) = sent.get(value) {
            last = last.max((*sent, *value));
        }
        all.push(last);
    }
    all
}

/// The requests of one session, each as a time and a row count.
#[derive(Default)]
struct Session {
    /// Writes, by send time.
    writes: Vec<(Moment, u64)>,
    /// Writes, by acknowledgement time.
    written: Vec<(Moment, u64)>,
    /// Reads, by send time.
    reads: Vec<(Moment, u64)>,
    /// Reads, by response time.
    shown: Vec<(Moment, u64)>,
}

impl Session {
    fn check(self, session: u32, found: &mut Vec<Contradiction>) {
        let written = Seen::of(self.written.into_iter());
        let shown = Seen::of(self.shown.into_iter());
        let mut demand = |guarantee, from: u64, to: u64, enough: bool| {
            if !enough {
                found.push(Contradiction::Session {
                    guarantee,
                    session,
                    from,
                    to,
                });
            }
        };
        for (sent, to) in self.reads {
            let from = written.before(sent);
            demand(Guarantee::ReadYourWrites, from, to, to >= from);
            let from = shown.before(sent);
            demand(Guarantee::MonotonicReads, from, to, to >= from);
        }
        for (sent, to) in self.writes {
            let from = written.before(sent);
            demand(Guarantee::MonotonicWrites, from, to, to > from);
            let from = shown.before(sent);
            demand(Guarantee::WritesFollowReads, from, to, to > from);
        }
    }
}
