//! The four guarantees of a session, each on its own.
//!
//! A session may have several requests in flight. Each must reach the highest position and row number of the responses that arrived
//! before it was sent.
//!
//! ```text
//!                       then a read, at least    then a write, beyond
//! what it has written   read your writes         monotonic writes
//! what it has read      monotonic reads          writes follow reads
//! ```
//!
//! A write that was acknowledged counts as written. One whose outcome the session does not know may take effect at any time, so it
//! does not constrain later requests. If it does take effect, it must follow the earlier ones.

use std::cmp::Ordering;
use std::collections::{BTreeMap, HashMap};
use std::fmt;

use tidemark_protocol::Position;

use super::Violation;
use crate::{Entry, History, Moment, Outcome};

/// What a session is promised.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Guarantee {
    /// A read sees what the session has written.
    ReadYourWrites,
    /// A read sees what the session has read.
    MonotonicReads,
    /// A write comes after what the session has written.
    MonotonicWrites,
    /// A write comes after what the session has read.
    WritesFollowReads,
}

impl Guarantee {
    /// The standard name of the guarantee.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ReadYourWrites => "read your writes",
            Self::MonotonicReads => "monotonic reads",
            Self::MonotonicWrites => "monotonic writes",
            Self::WritesFollowReads => "writes follow reads",
        }
    }
}

impl fmt::Display for Guarantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The state that a request read or wrote, as a position and a row number. Either may be unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// The state.
    pub position: Option<Position>,
    /// The highest row number.
    pub place: Option<u64>,
}

impl Progress {
    /// Raises each field to that of `other`, if that is newer.
    fn extend(&mut self, other: &Self) {
        self.place = self.place.max(other.place);
        if let Some(position) = other.position
            && self.position.is_none_or(|own| position.reached(&own))
        {
            self.position = Some(position);
        }
    }

    /// Whether `self` is before `other` by position or by row number. With `beyond`, being equal also falls short.
    fn falls_short(&self, other: &Self, beyond: bool) -> bool {
        let position = self.position.zip(other.position);
        let position = position.map(|(own, other)| own.age(&other));
        let place = self.place.zip(other.place);
        let place = place.map(|(own, other)| own.cmp(&other));
        let short = |order| order == Ordering::Less || beyond && order == Ordering::Equal;
        position.is_some_and(short) || place.is_some_and(short)
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.place {
            Some(place) => write!(f, "place {place}")?,
            None => f.write_str("some place")?,
        }
        match self.position {
            Some(position) => write!(f, " at {position}"),
            None => Ok(()),
        }
    }
}

/// What one session did.
#[derive(Default)]
struct Session {
    writes: Vec<Request>,
    reads: Vec<Request>,
}

struct Request {
    invoked: Moment,
    /// The time when the successful response arrived. `None` if none did.
    known: Option<Moment>,
    reach: Progress,
}

/// Returns all violations of session guarantees. `rows` is the final table, ordered by row number.
pub fn broken_guarantees(history: &History, rows: &[Entry]) -> Vec<Violation> {
    let mut found = Vec::new();
    for (number, session) in sessions(history, rows) {
        let Session { writes, reads } = &session;
        for (then, guarantees, beyond) in [
            (
                reads,
                [Guarantee::ReadYourWrites, Guarantee::MonotonicReads],
                false,
            ),
            (
                writes,
                [Guarantee::MonotonicWrites, Guarantee::WritesFollowReads],
                true,
            ),
        ] {
            for (first, guarantee) in [writes, reads].into_iter().zip(guarantees) {
                let known = Timeline::of(first);
                let violations = then.iter().filter_map(|request| {
                    let from = known.before(request.invoked)?;
                    let to = request.reach;
                    to.falls_short(&from, beyond).then_some(Violation::Session {
                        guarantee,
                        session: number,
                        from,
                        to,
                    })
                });
                found.extend(violations);
            }
        }
    }
    found
}

fn sessions(history: &History, rows: &[Entry]) -> BTreeMap<u32, Session> {
    let places: HashMap<u64, u64> = rows.iter().map(|row| (row.value, row.place)).collect();
    let mut sessions: BTreeMap<u32, Session> = BTreeMap::new();
    for write in &history.writes {
        let Some(number) = write.session else {
            continue;
        };
        let place = places.get(&write.value).copied();
        let (known, reach) = match &write.fate {
            Outcome::Committed(ack) => {
                let (position, place) = (ack.position, place.or(ack.place));
                (Some(write.returned), Progress { position, place })
            }
            Outcome::Failed | Outcome::Unknown => {
                let position = None;
                (None, Progress { position, place })
            }
        };
        let invoked = write.invoked;
        sessions.entry(number).or_default().writes.push(Request {
            invoked,
            known,
            reach,
        });
    }
    for read in &history.reads {
        let Some(number) = read.session else { continue };
        let reach = Progress {
            position: Some(read.position),
            place: Some(read.rows()),
        };
        sessions.entry(number).or_default().reads.push(Request {
            invoked: read.invoked,
            known: Some(read.returned),
            reach,
        });
    }
    sessions
}

/// The newest state that a session had seen at the time of each response.
struct Timeline(Vec<(Moment, Progress)>);

impl Timeline {
    fn of(requests: &[Request]) -> Self {
        let answered = |request: &Request| Some((request.known?, request.reach));
        let mut answers: Vec<_> = requests.iter().filter_map(answered).collect();
        answers.sort_by_key(|(known, _)| *known);
        let mut all = Progress::default();
        for (_, reach) in &mut answers {
            all.extend(reach);
            *reach = all;
        }
        Self(answers)
    }

    fn before(&self, moment: Moment) -> Option<Progress> {
        let before = self.0.partition_point(|(known, _)| *known < moment);
        Some(self.0[before.checked_sub(1)?].1)
    }
}
