//! Parses and formats points in time, using the user's time zone.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use tidemark_client::{Bookmark, Moment, MomentError, ShortBookmark};

use crate::terminal::note;

/// How far a node's clock may be ahead of this machine's.
const CLOCK_SKEW_MS: u64 = 60_000;

/// Parses a point in a database's history, such as `5m ago`, a date or a bookmark. A time without a UTC offset is local.
///
/// A time in the future selects the newest state, and prints a warning because it is probably a mistake.
pub(crate) fn parse(text: &str) -> Result<Moment, MomentError> {
    let moment = Moment::parse_in(text, &TimeZone::system())?;
    let now = Timestamp::now();
    let latest_ms = now.as_millisecond().unsigned_abs() + CLOCK_SKEW_MS;
    if matches!(moment, Moment::Time(time_ms) if time_ms > latest_ms) {
        let now = local(&now.to_string());
        note!("warning: '{text}' is in the future: it is now {now}");
    }
    Ok(moment)
}

/// Formats a node's timestamp as a local time, in a form that [`parse`] accepts.
pub(crate) fn local(time: &str) -> String {
    let Ok(parsed) = time.parse::<Timestamp>() else {
        return crate::terminal::escape(time);
    };
    let local = jiff::ZonedDateTime::new(parsed, TimeZone::system());
    local.strftime("%F %T%:z").to_string()
}

pub(crate) fn short(bookmark: Bookmark) -> ShortBookmark {
    bookmark.claimed().into()
}
