//! Parses and formats points in time, using the user's time zone.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use tidemark_client::{Bookmark, Moment, MomentError, ShortBookmark};
use tidemark_protocol::clock::SKEW_MAX_MS;

/// Why a text names no point in a history.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum BadMoment {
    #[error(transparent)]
    Malformed(#[from] MomentError),
    #[error("'{0}' is in the future: it is now {1}. Check the time zone, or write 'now'")]
    Future(String, String),
}

/// Parses a point in a database's history, such as `5m ago`, a date or a bookmark. A time without a UTC offset is local.
pub(crate) fn parse(text: &str) -> Result<Moment, BadMoment> {
    let moment = Moment::parse_in(text, &TimeZone::system())?;
    let now = Timestamp::now();
    let latest_ms = now.as_millisecond().unsigned_abs() + SKEW_MAX_MS;
    if matches!(moment, Moment::Time(time_ms) if time_ms > latest_ms) {
        return Err(BadMoment::Future(text.to_owned(), local(&now.to_string())));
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

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;

    use super::*;

    #[test]
    fn only_a_few_seconds_may_lie_ahead() {
        let ahead =
            |seconds| parse(&(Timestamp::now() + SignedDuration::from_secs(seconds)).to_string());
        assert!(matches!(ahead(5), Ok(Moment::Time(_))));
        assert!(matches!(ahead(3600), Err(BadMoment::Future(..))));
    }
}
