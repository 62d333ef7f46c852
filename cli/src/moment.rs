//! Moments in the user's time zone.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use tidemark_client::{Bookmark, Moment, MomentError, ShortBookmark};

/// Reads a moment. A time without an offset is local.
pub(crate) fn parse(text: &str) -> Result<Moment, MomentError> {
    Moment::parse_in(text, &TimeZone::system())
}

/// Writes a node's time as a local time, which [`parse`] takes.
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
