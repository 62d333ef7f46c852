//! Finds the violations in a history. The final rows define the commit order; a *place* is a row number.
//!
//! - Each acknowledged value is there once, at the place that its answer named. No refused value is there, no value that no
//!   client wrote, and none twice.
//! - A write that was answered before another was sent precedes it.
//! - A transaction's row directly follows the rows that it had read.
//! - One `seq` has one checksum, and one number of rows has one position. Between two positions `seq` grows at least as much
//!   as the rows. It may grow more, because the number of a refused proposal is not reused. Bookmarks sort as the states do,
//!   across leaders.
//! - A read saw the final rows up to its state, without gaps. So no client saw a row that was uncommitted or not yet sent.
//! - A read is as fresh as requested. A linearizable read sees what any earlier answer showed.
//! - Sessions have their four guarantees ([`mod@sessions`]).

use std::collections::{BTreeMap, HashMap, HashSet};

use tidemark_protocol::{Bookmark, BookmarkKey, DatabaseId, Position};

use super::acknowledged::acknowledged;
use super::seen::Seen;
use super::{Entry, Freshness, History, Moment, Outcome, Write};

mod kind;
#[cfg(test)]
mod samples;
mod sessions;
#[cfg(test)]
pub(crate) mod tests;

pub use kind::Check;
pub use sessions::{Guarantee, Progress, broken_guarantees};

/// A violated consistency guarantee.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Violation {
    /// An acknowledged value is missing from the final rows.
    #[error("lost: value {value} was acknowledged at place {place:?} and is not there")]
    Lost {
        /// The value.
        value: u64,
        /// The row number in the acknowledgement.
        place: Option<u64>,
    },
    /// A value is in the final rows more than once.
    #[error("counted twice: value {value} is at places {places:?}")]
    Twice {
        /// The value.
        value: u64,
        /// The numbers of the rows that have the value.
        places: Vec<u64>,
    },
    /// The final rows have a value that no client wrote.
    #[error("phantom: value {value} at place {place} was written by nobody")]
    Phantom {
        /// The value.
        value: u64,
        /// The value's row number.
        place: u64,
    },
    /// The final rows have a value whose write was reported as failed.
    #[error("refused and there: value {value} at place {place}")]
    Refused {
        /// The value.
        value: u64,
        /// The value's row number.
        place: u64,
    },
    /// A value's row number differs from the acknowledged one.
    #[error("moved: value {value} was acknowledged at place {told} and is at {place}")]
    Moved {
        /// The value.
        value: u64,
        /// The row number in the acknowledgement.
        told: u64,
        /// The final row number.
        place: u64,
    },
    /// The final rows skip a row number.
    #[error("hole: place {place} is empty")]
    Hole {
        /// The missing row number.
        place: u64,
    },
    /// Another write committed between a transaction's read and its write.
    #[error(
        "overtaken: value {value} is at place {place}, and its transaction had read {saw} rows"
    )]
    Overtaken {
        /// The value.
        value: u64,
        /// The value's row number.
        place: u64,
        /// How many rows there were when its transaction read.
        saw: u64,
    },
    /// A write was acknowledged before another was sent, but is ordered after it.
    #[error(
        "out of order: value {later} was sent after {earlier} had been answered, and precedes it"
    )]
    Order {
        /// The value that was acknowledged first.
        earlier: u64,
        /// The value that was sent afterwards.
        later: u64,
    },
    /// Two positions whose sequence numbers do not fit the rows of their states.
    #[error(
        "position {position} names a state of {rows} rows, and {other} one of {other_rows} rows"
    )]
    Count {
        /// The position.
        position: Position,
        /// The row count at `position`.
        rows: u64,
        /// The conflicting position.
        other: Position,
        /// The row count at `other`.
        other_rows: u64,
    },
    /// Two different states have the same sequence number.
    #[error("two histories: {one} and {other}")]
    Fork {
        /// A position.
        one: Position,
        /// A different position with the same epoch and sequence number.
        other: Position,
    },
    /// A read saw what was never committed.
    #[error(
        "uncommitted: node {node} showed value {seen} at place {place}, where there is {found:?}"
    )]
    Uncommitted {
        /// The node that served the read.
        node: String,
        /// The row number.
        place: u64,
        /// The value that the read returned.
        seen: u64,
        /// The value in the final rows.
        found: Option<u64>,
    },
    /// Bookmarks that do not sort as their states do.
    #[error(
        "position {position} names a state of {rows} rows, and sorts before {other} with {other_rows}"
    )]
    Age {
        /// The position.
        position: Position,
        /// The row count at `position`.
        rows: u64,
        /// The conflicting position.
        other: Position,
        /// The row count at `other`, which is lower.
        other_rows: u64,
    },
    /// A read left out a row between others.
    #[error("gap: node {node} showed place {above}, and below it place {below}")]
    Gap {
        /// The node that served the read.
        node: String,
        /// The row number above the gap.
        above: u64,
        /// The row number below the gap.
        below: u64,
    },
    /// A read was answered from a state with a row that nobody had sent yet.
    #[error("foreseen: node {node} knew place {place} before anybody had sent it")]
    Foreseen {
        /// The node that served the read.
        node: String,
        /// The row number.
        place: u64,
    },
    /// A linearizable read saw fewer rows than an earlier read.
    #[error("back in time: node {node} answered with {rows} rows, when {seen} had been shown")]
    Backwards {
        /// The node that served the read.
        node: String,
        /// The row count that this read saw.
        rows: u64,
        /// The row count that an earlier read saw.
        seen: u64,
    },
    /// A read was served from a state older than its bookmark.
    #[error("behind: node {node} was asked for {asked} and answered from {got}")]
    Behind {
        /// The node that served the read.
        node: String,
        /// The state that was asked for.
        asked: Position,
        /// The state that was read.
        got: Position,
    },
    /// A read that had to see all acknowledged writes missed one.
    #[error(
        "stale: node {node} answered with {rows} rows, when place {place} had been acknowledged"
    )]
    Stale {
        /// The node that served the read.
        node: String,
        /// The row count that the read saw.
        rows: u64,
        /// The highest row number acknowledged before the read was sent.
        place: u64,
    },
    /// A session did not get what it had written or read before.
    #[error("{guarantee}: session {session} had {from}, and then got {to}")]
    Session {
        /// The violated guarantee.
        guarantee: Guarantee,
        /// The session.
        session: u32,
        /// The newest state that the session had seen before it sent the request.
        from: Progress,
        /// The state that the request read or wrote.
        to: Progress,
    },
}

/// Returns all violations in `history`. `rows` is the final table, ordered by row number.
pub fn check(history: &History, rows: &[Entry]) -> Vec<Violation> {
    check_with(history, rows, &Check::ALL)
}

/// Finds the violations by only some of the checks.
pub fn check_with(history: &History, rows: &[Entry], checks: &[Check]) -> Vec<Violation> {
    let mut found = Vec::new();
    presence(history, rows, &mut found);
    isolation(history, rows, &mut found);
    real_time(history, rows, &mut found);
    one_history(history, &mut found);
    visibility(history, rows, &mut found);
    no_future_reads(history, rows, &mut found);
    freshness(history, &mut found);
    found.extend(broken_guarantees(history, rows));
    found.retain(|violation| checks.contains(&violation.check()));
    found
}

/// Checks that each value is in the final rows as often as it should be, and at its acknowledged row number.
fn presence(history: &History, rows: &[Entry], found: &mut Vec<Violation>) {
    let mut places: HashMap<u64, Vec<u64>> = HashMap::new();
    for (expected, Entry { place, value }) in (1..).zip(rows) {
        if *place != expected {
            found.push(Violation::Hole { place: expected });
            return;
        }
        places.entry(*value).or_default().push(*place);
    }
    let written: HashSet<_> = history.writes.iter().map(|write| write.value).collect();
    for Entry { place, value } in rows {
        if !written.contains(value) {
            let (value, place) = (*value, *place);
            found.push(Violation::Phantom { value, place });
        }
    }
    for Write { value, fate, .. } in &history.writes {
        let value = *value;
        match (fate, places.get(&value).map(Vec::as_slice)) {
            (_, Some(places @ [_, _, ..])) => found.push(Violation::Twice {
                value,
                places: places.to_vec(),
            }),
            (Outcome::Committed(told), None) => found.push(Violation::Lost {
                value,
                place: told.place,
            }),
            (Outcome::Committed(told), Some(&[place])) => {
                if let Some(told) = told.place
                    && told != place
                {
                    found.push(Violation::Moved { value, told, place });
                }
            }
            (Outcome::Failed, Some(&[place])) => found.push(Violation::Refused { value, place }),
            (Outcome::Failed | Outcome::Unknown, _) | (Outcome::Committed(_), Some([])) => {}
        }
    }
}

/// Checks that no write committed between an interactive transaction's read and its write.
fn isolation(history: &History, rows: &[Entry], found: &mut Vec<Violation>) {
    let writes = history.writes.iter();
    let read: HashMap<u64, u64> = writes
        .filter_map(|write| Some((write.value, write.saw?)))
        .collect();
    for Entry { place, value } in rows {
        if let Some(saw) = read.get(value)
            && saw + 1 != *place
        {
            let (value, place, saw) = (*value, *place, *saw);
            found.push(Violation::Overtaken { value, place, saw });
        }
    }
}

/// Checks that the order of rows agrees with the real-time order of writes.
fn real_time(history: &History, rows: &[Entry], found: &mut Vec<Violation>) {
    let writes: HashMap<_, _> = history
        .writes
        .iter()
        .map(|write| (write.value, write))
        .collect();
    // Scan the rows backwards, tracking the earliest-acknowledged write so far.
    let mut first_answered: Option<&Write> = None;
    for Entry { value, .. } in rows.iter().rev() {
        let Some(write) = writes.get(value) else {
            continue;
        };
        if let Some(earlier) = first_answered
            && earlier.returned < write.invoked
        {
            found.push(Violation::Order {
                earlier: earlier.value,
                later: write.value,
            });
        }
        // Skip writes with an unknown outcome: they may take effect at any time.
        if matches!(write.fate, Outcome::Committed(_))
            && first_answered.is_none_or(|first| write.returned < first.returned)
        {
            first_answered = Some(write);
        }
    }
}

/// Checks that all positions belong to one history, and agree with their row counts.
fn one_history(history: &History, found: &mut Vec<Violation>) {
    let written = history.writes.iter().filter_map(|write| match &write.fate {
        Outcome::Committed(told) => told.position.zip(told.place),
        Outcome::Failed | Outcome::Unknown => None,
    });
    let read = history
        .reads
        .iter()
        .map(|read| (read.position, read.rows()));
    let mut by_seq: BTreeMap<_, Position> = BTreeMap::new();
    let mut by_rows: BTreeMap<u64, Position> = BTreeMap::new();
    for (position, rows) in written.chain(read) {
        let known = *by_rows.entry(rows).or_insert(position);
        if known.seq != position.seq {
            found.push(Violation::Count {
                position,
                rows,
                other: known,
                other_rows: rows,
            });
        }
        let known = by_seq
            .entry((position.epoch, position.seq))
            .or_insert(position);
        if *known != position {
            let (one, other) = (*known, position);
            found.push(Violation::Fork { one, other });
        }
    }
    for ((fewer, before), (more, after)) in by_rows.iter().zip(by_rows.iter().skip(1)) {
        let grown = after.seq.0.checked_sub(before.seq.0);
        if grown.is_none_or(|grown| grown < more - fewer) {
            found.push(Violation::Count {
                position: *after,
                rows: *more,
                other: *before,
                other_rows: *fewer,
            });
        }
        if sort_key(after) < sort_key(before) {
            found.push(Violation::Age {
                position: *after,
                rows: *more,
                other: *before,
                other_rows: *fewer,
            });
        }
    }
}

/// Returns the prefix of a bookmark that determines its sort order: the epoch and the sequence number.
fn sort_key(position: &Position) -> String {
    const PREFIX_LENGTH: usize = "EEEEEEEE-SSSSSSSS-SSSSSSSS".len();
    let key = BookmarkKey::new([0; 16]);
    let mut text = Bookmark::issue(&key, DatabaseId::CATALOGUE, *position).to_string();
    text.truncate(PREFIX_LENGTH);
    text
}

/// Checks that each read returned consecutive rows that match the final rows.
fn visibility(history: &History, rows: &[Entry], found: &mut Vec<Violation>) {
    let at = |place: u64| {
        let index = usize::try_from(place.checked_sub(1)?).ok()?;
        rows.get(index).map(|entry| entry.value)
    };
    for read in &history.reads {
        for pair in read.newest.windows(2) {
            let (above, below) = (pair[0].place, pair[1].place);
            if below.checked_add(1) != Some(above) {
                let node = read.node.clone();
                found.push(Violation::Gap { node, above, below });
            }
        }
        for Entry { place, value } in &read.newest {
            if at(*place) != Some(*value) {
                found.push(Violation::Uncommitted {
                    node: read.node.clone(),
                    place: *place,
                    seen: *value,
                    found: at(*place),
                });
            }
        }
    }
}

/// Checks that no read saw a row before its write was sent.
fn no_future_reads(history: &History, rows: &[Entry], found: &mut Vec<Violation>) {
    let sent: HashMap<u64, Moment> = history
        .writes
        .iter()
        .map(|write| (write.value, write.invoked))
        .collect();
    // `last[n]` is the latest send time among the first n rows, and that row's number.
    let mut last = vec![(Moment::ZERO, 0)];
    for Entry { place, value } in rows {
        let before = last[last.len() - 1];
        let sent = sent.get(value).map_or(before, |sent| (*sent, *place));
        last.push(before.max(sent));
    }
    for read in &history.reads {
        let known = usize::try_from(read.rows()).unwrap_or(usize::MAX);
        if let Some((sent, place)) = last.get(known)
            && *sent > read.returned
        {
            let (node, place) = (read.node.clone(), *place);
            found.push(Violation::Foreseen { node, place });
        }
    }
}

/// Checks that reads are as fresh as requested.
fn freshness(history: &History, found: &mut Vec<Violation>) {
    let acknowledged = acknowledged(history);
    let shown = history
        .reads
        .iter()
        .map(|read| (read.returned, read.rows()));
    let shown = Seen::of(shown);
    for read in &history.reads {
        match read.asked {
            Freshness::Anything => {}
            Freshness::From(asked) => {
                if !read.position.reached(&asked) {
                    found.push(Violation::Behind {
                        node: read.node.clone(),
                        asked,
                        got: read.position,
                    });
                }
            }
            Freshness::Acknowledged | Freshness::Everything => {
                let place = acknowledged.before(read.invoked);
                let rows = read.rows();
                if rows < place {
                    let node = read.node.clone();
                    found.push(Violation::Stale { node, rows, place });
                }
                let seen = shown.before(read.invoked);
                if rows < seen && read.asked == Freshness::Everything {
                    let node = read.node.clone();
                    found.push(Violation::Backwards { node, rows, seen });
                }
            }
        }
    }
}
