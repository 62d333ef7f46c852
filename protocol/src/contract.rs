//! Read consistency options ("contracts"): how fresh a read must be, and what a node does if its copy is too old.
//!
//! A read must satisfy two headers. `x-d1-bookmark` ([`ReadContract`]) gives the newest state that the session has already seen.
//! `tidemark-read` ([`Freshness`]) has one of these values:
//!
//! * `linearizable`: the read sees every write that was acknowledged to any client before the request arrived.
//! * `at=2026-12-17T23:49:31Z`, or any other [`Moment`]: the read sees the database as it was at that time.
//! * `max-staleness=500ms`: the read sees every write that was committed more than 500 ms before the request arrived.
//!
//! None of these needs synchronized clocks. `replica/src/freshness.rs` describes how a replica bounds its staleness.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::bookmark::{Bookmark, BookmarkError};
use crate::moment::{Moment, MomentError};

/// How fresh a read must be, as given in the request header `x-d1-bookmark`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ReadContract {
    /// No session: D1's plain query, which sees every acknowledged write. The leader answers it. With [`OnMiss::Forward`], so may a
    /// replica that has a read lease.
    #[default]
    Primary,
    /// A session that starts with everything committed so far: answered by the leader.
    FirstPrimary,
    /// The first read of a session may see any state, however old, that the receiving node has.
    FirstUnconstrained,
    /// The read sees this state or a later one.
    Bookmark(Bookmark),
}

impl FromStr for ReadContract {
    type Err = BookmarkError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "first-primary" => Ok(Self::FirstPrimary),
            "first-unconstrained" => Ok(Self::FirstUnconstrained),
            bookmark => bookmark.parse().map(Self::Bookmark),
        }
    }
}

/// How stale a read may be, independent of its session's bookmark. Header `tidemark-read`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Freshness {
    /// The read may miss anything that its session has not seen.
    #[default]
    Any,
    /// The read may miss only what was committed within this time.
    MaxStaleness(Duration),
    /// The read misses nothing that was acknowledged before the request arrived.
    Linearizable,
    /// The read sees exactly this past state.
    At(Moment),
}

/// A past state of a database.
#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display)]
#[display("{}", Moment::from(*self))]
pub enum Past {
    /// The state that was the newest at this time, in milliseconds since 1970.
    Time(u64),
    /// The state that this bookmark names.
    Bookmark(Bookmark),
}

/// The keywords of the header `tidemark-read`.
const LINEARIZABLE: &str = "linearizable";
const MAX_STALENESS: &str = "max-staleness=";
const AT: &str = "at=";
const BOOKMARK: &str = "bookmark=";

/// The value of `tidemark-read`: a comma-separated list in which each part occurs at most once.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReadHeader {
    /// How stale the read may be.
    pub freshness: Freshness,
    /// A bookmark, as in `x-d1-bookmark`, for protocols and clients without that header.
    pub bookmark: Option<Bookmark>,
}

/// The reason why a `tidemark-read` header is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadWishError {
    /// The part is not a known one.
    #[error(
        "'{part}' is not a read contract: want 'linearizable', 'max-staleness=DURATION', 'at=TIME' or \
         'bookmark=BOOKMARK'"
    )]
    Unknown {
        /// The part given.
        part: String,
    },
    /// Two parts set the same thing.
    #[error("'{part}' comes after '{before}', which says the same or more")]
    Twice {
        /// The later part.
        part: String,
        /// The earlier part.
        before: String,
    },
    /// Not a duration.
    #[error("'{text}' is not a duration: {reason}")]
    Duration {
        /// The invalid text.
        text: String,
        /// The parser's error.
        reason: String,
    },
    /// Neither a time nor a bookmark.
    #[error("'{text}' is neither a bookmark nor a time: {reason}")]
    Past {
        /// The invalid text.
        text: String,
        /// The error from parsing the text as a time.
        reason: String,
    },
    /// Not a bookmark.
    #[error(transparent)]
    Bookmark(#[from] BookmarkError),
}

impl FromStr for ReadHeader {
    type Err = ReadWishError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut header = Self::default();
        for part in text.split(',').map(str::trim_ascii) {
            let twice = |before: String| ReadWishError::Twice {
                part: part.to_owned(),
                before,
            };
            let bounds =
                part == LINEARIZABLE || part.starts_with(MAX_STALENESS) || part.starts_with(AT);
            if bounds && header.freshness != Freshness::Any {
                return Err(twice(header.freshness.to_string()));
            }
            if part == LINEARIZABLE {
                header.freshness = Freshness::Linearizable;
            } else if let Some(bound) = part.strip_prefix(MAX_STALENESS) {
                header.freshness = Freshness::MaxStaleness(duration(bound)?);
            } else if let Some(at) = part.strip_prefix(AT) {
                header.freshness = Freshness::At(at.parse()?);
            } else if let Some(bookmark) = part.strip_prefix(BOOKMARK) {
                if let Some(before) = header.bookmark {
                    return Err(twice(format!("{BOOKMARK}{before}")));
                }
                header.bookmark = Some(bookmark.parse()?);
            } else {
                return Err(ReadWishError::Unknown {
                    part: part.to_owned(),
                });
            }
        }
        Ok(header)
    }
}

impl From<MomentError> for ReadWishError {
    fn from(MomentError { text, reason }: MomentError) -> Self {
        Self::Past { text, reason }
    }
}

impl FromStr for Past {
    type Err = ReadWishError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let past = text.parse::<Moment>()?.as_past();
        past.ok_or_else(|| ReadWishError::Past {
            text: text.to_owned(),
            reason: "parse it as a `Moment`, and ask the leader for its bookmark".to_owned(),
        })
    }
}

fn duration(text: &str) -> Result<Duration, ReadWishError> {
    humantime::parse_duration(text).map_err(|error| ReadWishError::Duration {
        text: text.to_owned(),
        reason: error.to_string(),
    })
}

/// Writes the form of `tidemark-read`, which is empty for [`Freshness::Any`].
impl fmt::Display for Freshness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => Ok(()),
            // Round down: a stricter bound still satisfies the request.
            Self::MaxStaleness(bound) => match u64::try_from(bound.as_nanos()) {
                Ok(ns) => write!(f, "{MAX_STALENESS}{}us", ns / 1000),
                // Use seconds: the duration parser counts smaller units in 64-bit nanoseconds, which would overflow.
                Err(_) => write!(f, "{MAX_STALENESS}{}s", bound.as_secs()),
            },
            Self::Linearizable => f.write_str(LINEARIZABLE),
            Self::At(past) => write!(f, "{AT}{past}"),
        }
    }
}

/// The longest that a read waits for the local copy to catch up before it is forwarded to the leader.
const FORWARD_WAIT_MAX: Duration = Duration::from_secs(7);

/// What a node does if it cannot meet the contract in time. Header `tidemark-on-miss`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum OnMiss {
    /// Forward the request to the leader.
    #[default]
    Forward,
    /// Answer from the local copy. The response's bookmark shows how old that is.
    Stale,
    /// Fail.
    Error,
}

/// The text is none of `forward`, `stale`, `error`.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{text}' is not an on-miss rule: want 'forward', 'stale' or 'error'")]
pub struct OnMissError {
    /// The invalid text.
    pub text: String,
}

impl FromStr for OnMiss {
    type Err = OnMissError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "forward" => Ok(Self::Forward),
            "stale" => Ok(Self::Stale),
            "error" => Ok(Self::Error),
            _ => Err(OnMissError {
                text: text.to_owned(),
            }),
        }
    }
}

impl OnMiss {
    /// Returns how much of a request's time a read may spend waiting for a copy that is behind. The rest is for forwarding, or
    /// for failing before the caller gives up.
    pub fn patience(self, deadline: Duration) -> Duration {
        match self {
            // Even with a long deadline, forwarding is better than waiting longer.
            Self::Forward => deadline.mul_f64(2.0 / 3.0).min(FORWARD_WAIT_MAX),
            Self::Stale | Self::Error => deadline.mul_f64(0.9),
        }
    }
}

/// The reason why a node forwarded a request instead of answering it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Why {
    /// Only the leader can meet the contract.
    Contract,
    /// The request writes, or may have written in an earlier attempt.
    Write,
    /// The copy did not catch up in time, or it receives no transactions.
    Behind,
    /// Waiting for the local copy was expected to take longer than forwarding.
    Predicted,
    /// This node does not know the database.
    UnknownDatabase,
    /// The bookmark is of another database, or of a history that this node does not know.
    Bookmark,
    /// The copy cannot be read.
    Unreadable,
    /// SQLite refused the statement here, but a newer schema may accept it.
    Sql,
    /// This node does not lead.
    NotLeading,
}

impl Why {
    const ALL: [Self; 9] = [
        Self::Contract,
        Self::Write,
        Self::Behind,
        Self::Predicted,
        Self::UnknownDatabase,
        Self::Bookmark,
        Self::Unreadable,
        Self::Sql,
        Self::NotLeading,
    ];

    /// Returns the reason's name in `tidemark-delivered` and in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Contract => "contract",
            Self::Write => "write",
            Self::Behind => "behind",
            Self::Predicted => "predicted",
            Self::UnknownDatabase => "unknown-database",
            Self::Bookmark => "bookmark",
            Self::Unreadable => "unreadable",
            Self::Sql => "sql",
            Self::NotLeading => "not-leading",
        }
    }
}

/// How a request was served. Header `tidemark-delivered`, a dictionary of RFC 9651: `waited-ms=8, staleness-ms=120, forwarded=behind`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Delivered {
    /// How long nodes waited for a copy to catch up.
    pub waited: Duration,
    /// The answer has every transaction that was committed at least this long before the read began. It is `None` if that is
    /// unknown, or if the request wrote.
    pub staleness: Option<Duration>,
    /// The reason why the first node forwarded the request, if it did.
    pub forwarded: Option<Why>,
}

impl Delivered {
    /// Records that this node forwarded the request after waiting for `waited`.
    pub fn forwarded(self, why: Why, waited: Duration) -> Self {
        Self {
            waited: self.waited + waited,
            forwarded: Some(why),
            ..self
        }
    }
}

impl fmt::Display for Delivered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "waited-ms={}", self.waited.as_millis())?;
        if let Some(staleness) = self.staleness {
            // Round up, because staleness is an upper bound.
            let ms = staleness.as_micros().div_ceil(1000);
            write!(f, ", staleness-ms={ms}")?;
        }
        if let Some(why) = self.forwarded {
            write!(f, ", forwarded={}", why.name())?;
        }
        Ok(())
    }
}

/// The text is not a valid `tidemark-delivered` header.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{part}' does not belong into an account of what was delivered")]
pub struct DeliveredError {
    /// The invalid part of the header.
    pub part: String,
}

impl FromStr for Delivered {
    type Err = DeliveredError;

    /// Unknown parts are ignored, because a newer node may send them.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut delivered = Self::default();
        for part in text.split(',').map(str::trim_ascii) {
            let wrong = || DeliveredError {
                part: part.to_owned(),
            };
            let (name, value) = part.split_once('=').ok_or_else(wrong)?;
            let ms = || {
                value
                    .parse()
                    .map(Duration::from_millis)
                    .map_err(|_| wrong())
            };
            match name {
                "waited-ms" => delivered.waited = ms()?,
                "staleness-ms" => delivered.staleness = Some(ms()?),
                "forwarded" => {
                    delivered.forwarded = Why::ALL.into_iter().find(|why| why.name() == value);
                }
                _ => {}
            }
        }
        Ok(delivered)
    }
}

/// The default deadline of a request without statements.
pub const DEADLINE_DEFAULT: Duration = Duration::from_secs(10);
/// The default deadline of a request with statements. It is what D1 allows.
pub const STATEMENTS_DEADLINE_DEFAULT: Duration = Duration::from_secs(30);
/// The longest deadline that a request may set.
pub const DEADLINE_MAX: Duration = Duration::from_secs(120);
/// The default deadline of a restore, its preview, a branch or an undeletion. The leader aborts the work sooner if it makes no
/// progress for [`DEADLINE_MAX`].
pub const LONG_WORK_MAX: Duration = Duration::from_secs(24 * 3600);

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &Result<ReadHeader, &str>) {
        let read = text
            .parse::<ReadHeader>()
            .map_err(|error| error.to_string());
        let expected = expected.map_err(str::to_owned);
        assert_eq!(read, expected, "{text}");
    }

    #[test]
    fn parts_are_read_and_contradictions_refused() {
        let fresh = |freshness| {
            Ok(ReadHeader {
                freshness,
                bookmark: None,
            })
        };
        let bound = |ms| fresh(Freshness::MaxStaleness(Duration::from_millis(ms)));
        check("linearizable", &fresh(Freshness::Linearizable));
        check("max-staleness=500ms", &bound(500));
        check(" max-staleness=1m 30s ", &bound(90_000));
        check("max-staleness=0s", &bound(0));
        let text = "00000001-00000000-00000005-0000000700000000000000090000000b";
        let bookmark = text.parse().expect("a bookmark");
        let both = ReadHeader {
            freshness: Freshness::MaxStaleness(Duration::from_secs(5)),
            bookmark: Some(bookmark),
        };
        check(&format!("max-staleness=5s, bookmark={text}"), &Ok(both));
        check(
            "linearizable, max-staleness=5s",
            &Err("'max-staleness=5s' comes after 'linearizable', which says the same or more"),
        );
        check(
            "eventual",
            &Err(
                "'eventual' is not a read contract: want 'linearizable', 'max-staleness=DURATION', \
                 'at=TIME' or 'bookmark=BOOKMARK'",
            ),
        );
        let past = fresh(Freshness::At(Moment::Bookmark(bookmark)));
        check(&format!("at={text}"), &past);
        let past = fresh(Freshness::At(Moment::Time(1_797_551_371_000)));
        check("at=2026-12-17T23:49:31Z", &past);
        let yesterday = "at=yesterday".parse::<ReadHeader>();
        assert!(matches!(yesterday, Err(ReadWishError::Past { .. })));
        let number = "max-staleness=5".parse::<ReadHeader>();
        assert!(matches!(number, Err(ReadWishError::Duration { .. })));
        assert!(matches!(
            "bookmark=x".parse::<ReadHeader>(),
            Err(ReadWishError::Bookmark(_))
        ));
        assert!("".parse::<ReadHeader>().is_err());
    }

    #[test]
    fn what_is_said_of_freshness_is_understood() {
        for freshness in [
            Freshness::Linearizable,
            Freshness::MaxStaleness(Duration::from_micros(1500)),
            Freshness::MaxStaleness(Duration::from_secs(77_785_555_554)),
            Freshness::MaxStaleness(Duration::from_secs(u64::MAX)),
            Freshness::At(Moment::Time(1_797_551_371_042)),
        ] {
            let read: ReadHeader = freshness.to_string().parse().expect("one part");
            assert_eq!(read.freshness, freshness);
        }
    }

    #[test]
    fn accounts_are_read_as_they_were_written() {
        let whole = Delivered {
            waited: Duration::from_millis(8),
            staleness: Some(Duration::from_millis(120)),
            forwarded: Some(Why::UnknownDatabase),
        };
        let text = "waited-ms=8, staleness-ms=120, forwarded=unknown-database";
        assert_eq!(whole.to_string(), text);
        assert_eq!(text.parse(), Ok(whole));
        for why in Why::ALL {
            let told = Delivered::default().forwarded(why, Duration::from_millis(3));
            assert_eq!(told.to_string().parse(), Ok(told));
        }
        let newer = "waited-ms=0, colour=green, forwarded=for-fun".parse();
        assert_eq!(newer, Ok(Delivered::default()));
        assert!("waited-ms=soon".parse::<Delivered>().is_err());
    }

    #[test]
    fn staleness_is_rounded_up_and_never_below_the_truth() {
        let told = Delivered {
            staleness: Some(Duration::from_micros(1001)),
            ..Delivered::default()
        };
        assert_eq!(told.to_string(), "waited-ms=0, staleness-ms=2");
    }
}
