//! The syntax for naming a past state (a *moment*), shared by the HTTP API, the CLI and the shell.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

use crate::bookmark::Bookmark;
use crate::contract::Past;
use crate::position::{Epoch, Position, Seq};

/// A number with this many digits is in seconds, and any other in milliseconds, as in wrangler.
const SECONDS_DIGITS: usize = 10;

const SYNTAX_HINT: &str = "write '5m ago', '2026-12-26 09:46', '2026-12-26T09:46:00+01:00', a bookmark, or its short form such as 1.42";

/// A user's reference to a database state, by time or bookmark. The leader resolves it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Moment {
    /// The state that was the newest at this time, in milliseconds since 1970.
    Time(u64),
    /// The state that was the newest this long ago, by the leader's clock.
    Ago(Duration),
    /// The state that this bookmark names.
    Bookmark(Bookmark),
    /// The state with this epoch and sequence number.
    Short(ShortBookmark),
}

/// The epoch and the sequence number of a state, written as `1.42`. It does not say which database is meant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, derive_more::Display)]
#[display("{epoch}.{seq}")]
pub struct ShortBookmark {
    /// The epoch of the state.
    pub epoch: Epoch,
    /// The sequence number of the state.
    pub seq: Seq,
}

/// The text is not a moment.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{text}' is not a moment: {reason}")]
pub struct MomentError {
    pub(crate) text: String,
    pub(crate) reason: String,
}

impl Moment {
    /// Reads a moment. A time without an offset is in `zone`.
    pub fn parse_in(text: &str, zone: &TimeZone) -> Result<Self, MomentError> {
        parse(text.trim(), zone).map_err(|reason| MomentError {
            text: text.to_owned(),
            reason,
        })
    }

    /// Returns the time in milliseconds since 1970. A bookmark has none.
    pub fn time_ms(self, now_ms: u64) -> Option<u64> {
        match self {
            Self::Time(time_ms) => Some(time_ms),
            Self::Ago(ago) => Some(now_ms.saturating_sub(millis(ago))),
            Self::Bookmark(_) | Self::Short(_) => None,
        }
    }

    /// Converts to a [`Past`]. Returns `None` for the forms that only the leader can resolve.
    pub fn as_past(self) -> Option<Past> {
        match self {
            Self::Time(time_ms) => Some(Past::Time(time_ms)),
            Self::Bookmark(bookmark) => Some(Past::Bookmark(bookmark)),
            Self::Ago(_) | Self::Short(_) => None,
        }
    }
}

fn parse(text: &str, zone: &TimeZone) -> Result<Moment, String> {
    if let Ok(bookmark) = text.parse() {
        return Ok(Moment::Bookmark(bookmark));
    }
    // Accept the prefix with which the shell prints a state, as in `at 1.42`.
    let text = text.strip_prefix("at ").unwrap_or(text);
    if text.eq_ignore_ascii_case("now") {
        return Ok(Moment::Ago(Duration::ZERO));
    }
    if let Some(ago) = text.strip_suffix("ago") {
        let ago = humantime::parse_duration(ago.trim_end());
        let ago = ago.map_err(|error| error.to_string())?;
        return Ok(Moment::Ago(Duration::from_millis(millis(ago))));
    }
    if let Some(number) = number::<u64>(text) {
        let is_seconds = text.len() == SECONDS_DIGITS;
        return Ok(Moment::Time(number * if is_seconds { 1000 } else { 1 }));
    }
    if let Some((epoch, seq)) = text.split_once('.')
        && let (Some(epoch), Some(seq)) = (number(epoch).map(Epoch), number(seq).map(Seq))
    {
        return Ok(Moment::Short(ShortBookmark { epoch, seq }));
    }
    // Try humantime first: unlike jiff, it accepts any number of fractional digits.
    let strict = humantime::parse_rfc3339(text).ok();
    if let Some(since) = strict.and_then(|time| time.duration_since(UNIX_EPOCH).ok()) {
        return Ok(Moment::Time(millis(since)));
    }
    let time_ms = parse_time(text, zone)?.as_millisecond().try_into();
    time_ms
        .map(Moment::Time)
        .map_err(|_| "it is before 1970".to_owned())
}

fn number<T: FromStr>(text: &str) -> Option<T> {
    let is_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    is_digits.then(|| text.parse().ok())?
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn parse_time(text: &str, zone: &TimeZone) -> Result<Timestamp, String> {
    let text = join_offset(text);
    if let Ok(time) = text.parse() {
        return Ok(time);
    }
    // The parser of local times would ignore the name of a zone.
    if text.contains('[') {
        let zoned = text.parse::<ZonedDateTime>();
        return Ok(zoned.map_err(|error| error.to_string())?.timestamp());
    }
    let local: DateTime = text.parse().map_err(|_| SYNTAX_HINT)?;
    let times = zone.to_ambiguous_timestamp(local);
    if times.is_ambiguous() {
        return Err(
            "the clocks were changed at that time: add its offset, such as +01:00".to_owned(),
        );
    }
    times.unambiguous().map_err(|error| error.to_string())
}

/// Removes the space between a time and its offset.
fn join_offset(text: &str) -> String {
    let parts = text.rsplit_once(' ');
    let Some((time, offset)) = parts.filter(|(time, _)| time.contains(':')) else {
        return text.to_owned();
    };
    let time = time.trim_end();
    match offset.as_bytes() {
        b"UTC" | b"utc" | b"GMT" | b"Z" => format!("{time}Z"),
        [b'+' | b'-', ..] => format!("{time}{offset}"),
        // A `+` that was not encoded in a URL arrives as a space.
        [b'0'..=b'9', _, _, _, ..] => format!("{time}+{offset}"),
        _ => text.to_owned(),
    }
}

/// A time without an offset is in UTC.
impl FromStr for Moment {
    type Err = MomentError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse_in(text, &TimeZone::UTC)
    }
}

/// Writes a text that has the same meaning in every time zone.
impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Time(time_ms) => match time_ms.try_into().map(Timestamp::from_millisecond) {
                Ok(Ok(time)) => write!(f, "{time:.3}"),
                Ok(Err(_)) | Err(_) => time_ms.fmt(f),
            },
            Self::Ago(ago) => write!(f, "{} ago", humantime::format_duration(ago)),
            Self::Bookmark(bookmark) => bookmark.fmt(f),
            Self::Short(short) => short.fmt(f),
        }
    }
}

impl From<Past> for Moment {
    fn from(past: Past) -> Self {
        match past {
            Past::Time(time_ms) => Self::Time(time_ms),
            Past::Bookmark(bookmark) => Self::Bookmark(bookmark),
        }
    }
}

impl From<Position> for ShortBookmark {
    fn from(Position { epoch, seq, .. }: Position) -> Self {
        Self { epoch, seq }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::*;

    const THEN_MS: u64 = 1_797_551_371_000;

    fn in_berlin(text: &str) -> Result<Moment, MomentError> {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        Moment::parse_in(text, &zone)
    }

    #[test]
    fn times_are_read_as_people_and_wrangler_write_them() {
        for text in [
            "1797551371000",
            "1797551371",
            "2026-12-17T23:49:31Z",
            "2026-12-17T23:49:31.000000000001Z",
            "2026-12-18T01:49:31+02:00",
            "2026-12-18T01:49:31 02:00",
            "2026-12-18 01:49:31 +0200",
            "2026-12-18 01:49:31  02:00",
            "2026-12-17 20:19:31 -03:30",
            "2026-12-17 23:49:31Z",
            "2026-12-17 23:49:31 UTC",
            " 2026-12-18 00:49:31 ",
        ] {
            assert_eq!(in_berlin(text), Ok(Moment::Time(THEN_MS)), "{text}");
        }
        assert_eq!(in_berlin("2026-07-01 09:46"), "2026-07-01 07:46".parse());
        assert_eq!(in_berlin("2026-07-01"), "2026-06-30T22:00:00Z".parse());
    }

    #[test]
    fn durations_and_short_bookmarks_are_read() {
        for (text, seconds) in [
            ("now", 0),
            ("5m ago", 300),
            ("5 minutes ago", 300),
            ("1h 30m ago", 5400),
        ] {
            let time_ms = in_berlin(text).unwrap().time_ms(THEN_MS);
            assert_eq!(time_ms, Some(THEN_MS - 1000 * seconds), "{text}");
        }
        let (epoch, seq) = (Epoch(1), Seq(420));
        for text in ["1.420", "at 1.420"] {
            assert_eq!(
                in_berlin(text),
                Ok(Moment::Short(ShortBookmark { epoch, seq }))
            );
        }
    }

    #[test]
    fn doubtful_texts_are_refused_by_name() {
        for (text, reason) in [
            ("", SYNTAX_HINT),
            ("yesterday", SYNTAX_HINT),
            ("5m", SYNTAX_HINT),
            ("26.12.2026", SYNTAX_HINT),
            ("2026-02-30 09:46", SYNTAX_HINT),
            ("2026-12-26 09:46 PM", SYNTAX_HINT),
            ("2026-12-26 09:46 10", SYNTAX_HINT),
            ("99999999999999999999", SYNTAX_HINT),
            ("2026-12-26T09:46[No/Where]", "No/Where"),
            ("5 ago", "unit"),
            ("1969-01-01 00:00", "before 1970"),
            ("2026-10-25 02:30", "add its offset"),
            ("2026-03-29 02:30", "add its offset"),
        ] {
            let error = in_berlin(text).unwrap_err();
            assert_eq!(error.text, text);
            assert!(error.reason.contains(reason), "{error}");
        }
    }

    proptest! {
        #[test]
        fn written_moment_means_the_same_in_another_zone(
            text in r"[0-9]{1,20}(\.[0-9]{1,20}|(ms|m| days|y) ago)?|[129][09][0-9]{2}-[01][0-2]-[0-3][01][ T][0-2]3:[0-6]0 ?(Z|[-+ ][01]1:30|\PC{0,5})|\PC{0,30}"
        ) {
            if let Ok(moment) = in_berlin(&text) {
                prop_assert_eq!(moment.to_string().parse(), Ok(moment));
            }
        }
    }
}
