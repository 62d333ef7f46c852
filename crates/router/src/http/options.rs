//! Reads the options of a request from its headers.

use std::str::FromStr;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue};
use tidemark_host::{BootInstant, Deadline};
use tidemark_protocol::contract::{
    DEADLINE_DEFAULT, DEADLINE_MAX, LONG_WORK_MAX, ReadHeader, ReadWishError,
};
use tidemark_protocol::render::ValueForm;
use tidemark_protocol::{
    Failure, FailureKind, Freshness, OnMiss, ReadContract, RequestId, Retry, headers,
};

use crate::http::header::{self, BOOKMARK};

/// All headers that are read here have this prefix, except the session's bookmark.
const HEADER_PREFIX: &str = "tidemark-";

/// What the headers of one request ask for.
#[derive(Clone, Copy, Debug)]
pub struct RequestOptions {
    pub arrived: BootInstant,
    pub deadline: Deadline,
    pub read: ReadContract,
    pub freshness: Freshness,
    pub on_miss: OnMiss,
    pub request: Option<RequestId>,
    pub retry: Option<Retry>,
    /// See [`tidemark_protocol::Call::ticket`].
    pub ticket: Option<u64>,
    pub form: ValueForm,
    /// Another node forwarded the request to this one.
    pub forwarded: bool,
    /// The deadline only limits the time to reach the leader, which then works for as long as it makes progress.
    pub is_open_ended: bool,
    /// Set while the router searches the cells for the database. The router then checks the token, so a handler must not deny access
    /// merely because this node lacks the database.
    pub is_searching: bool,
}

impl RequestOptions {
    /// Reads the headers of a request that has just arrived.
    pub fn read(from: &HeaderMap) -> Result<Self, Failure> {
        Self::read_within(DEADLINE_DEFAULT, from)
    }

    /// Like [`Self::read`], with `time` as the deadline of a request that names none.
    pub fn read_within(time: Duration, from: &HeaderMap) -> Result<Self, Failure> {
        let bad = |text: String| Failure::new(FailureKind::BadBookmark, text);
        let session = value_text(from.get(BOOKMARK), headers::BOOKMARK);
        let session = session.map_err(|failure| bad(failure.message))?;
        let session = session.map(str::parse::<ReadContract>).transpose();
        Self::read_in(session.map_err(|error| bad(error.to_string()))?, time, from)
    }

    /// Like [`Self::read`], for work that the leader aborts if it stalls. Only a deadline header limits its total time.
    pub fn read_open_ended(from: &HeaderMap) -> Result<Self, Failure> {
        Ok(Self {
            is_open_ended: !from.contains_key(headers::DEADLINE),
            ..Self::read_within(DEADLINE_MAX, from)?
        })
    }

    /// Like [`Self::read_within`], for a request whose session is in another header.
    pub fn read_in(
        session: Option<ReadContract>,
        time: Duration,
        from: &HeaderMap,
    ) -> Result<Self, Failure> {
        if !has_own_headers(from) {
            return Ok(Self {
                arrived: BootInstant::now(),
                deadline: Deadline::after(time),
                read: session.unwrap_or_default(),
                freshness: Freshness::default(),
                on_miss: OnMiss::default(),
                request: None,
                retry: None,
                ticket: None,
                form: ValueForm::default(),
                forwarded: false,
                is_open_ended: false,
                is_searching: false,
            });
        }
        let (read, freshness) = contract(session, read_header(from)?)?;
        let deadline = match text(from, headers::DEADLINE)? {
            Some(text) => deadline(text)?,
            None => time,
        };
        let form = match text(from, headers::VALUES)? {
            None | Some("d1") => ValueForm::D1,
            Some("exact") => ValueForm::Exact,
            Some(other) => {
                let reason = format!("'{other}' is neither 'exact' nor 'd1'");
                return Err(invalid(headers::VALUES, reason));
            }
        };
        let request: Option<RequestId> = parsed(from, headers::REQUEST_ID)?;
        if request.is_some_and(|request| request.to_bytes() == [0; 16]) {
            // Transaction records use the nil UUID for "no id", so a retry under it would not be recognised.
            return Err(invalid(headers::REQUEST_ID, "the nil UUID names nothing"));
        }
        Ok(Self {
            arrived: BootInstant::now(),
            deadline: Deadline::after(deadline),
            read,
            freshness,
            on_miss: parsed(from, headers::ON_MISS)?.unwrap_or_default(),
            request,
            retry: parsed(from, headers::RETRY)?,
            ticket: header::parsed(from, header::TICKET),
            form,
            forwarded: from.contains_key(headers::FORWARDED_BY),
            is_open_ended: false,
            is_searching: false,
        })
    }

    /// Returns the time that is left, and fails if there is none.
    pub fn remaining(&self) -> Result<Duration, Failure> {
        let remaining = self.deadline.remaining();
        if remaining.is_zero() {
            Err(deadline_passed())
        } else {
            Ok(remaining)
        }
    }

    /// Returns the deadline with the time that is left as its limit, and fails if there is none.
    pub fn left(&self) -> Result<Deadline, Failure> {
        let limit = self.remaining()?;
        Ok(Deadline {
            limit,
            ..self.deadline
        })
    }

    /// Returns the options with half of the time that is left.
    pub fn halved(&self) -> Result<Self, Failure> {
        let mut half = *self;
        half.deadline.expires -= self.remaining()? / 2;
        Ok(half)
    }

    /// Returns the deadline for the leader's work. Fails if the request's deadline has passed.
    pub fn work_deadline(&self) -> Result<Deadline, Failure> {
        let left = self.left()?;
        Ok(match self.is_open_ended {
            true => Deadline::after(LONG_WORK_MAX),
            false => left,
        })
    }

    /// Fails if the request is too old for another try, which could take effect a second time. The deadline does not rule that out,
    /// because it stands still while the machine is suspended.
    pub(crate) fn check_age(&self) -> Result<(), Failure> {
        let age_ms = u64::try_from(self.arrived.elapsed().as_millis()).unwrap_or(u64::MAX);
        Retry { age_ms, sent_ms: 0 }.check(0, Retry::SENT_AGE_MAX)
    }

    /// Waits for `work` until the deadline. `work` must be read-only, because the timeout error reports that nothing ran.
    pub async fn within_deadline<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.remaining()?;
        let done = self.deadline.timeout(work).await;
        done.unwrap_or_else(|_| Err(deadline_passed()))
    }
}

/// Whether a request has any of Tidemark's headers. Most have none, and looking up each name costs as much as parsing their SQL.
pub fn has_own_headers(from: &HeaderMap) -> bool {
    let mut names = from.keys();
    names.any(|name| name.as_str().starts_with(HEADER_PREFIX))
}

/// Whether a request must change nothing. A proxy may add its line after the client's, so any `true` counts.
pub fn is_read_only(from: &HeaderMap) -> Result<bool, Failure> {
    let (name, mut is_read_only) = (headers::READ_ONLY, false);
    for line in from.get_all(name) {
        let text = value_text(Some(line), name)?.unwrap_or_default();
        is_read_only |= text.parse::<bool>().map_err(|error| invalid(name, error))?;
    }
    Ok(is_read_only)
}

/// Reads `tidemark-read`, which may be spread over several lines.
fn read_header(from: &HeaderMap) -> Result<ReadHeader, Failure> {
    let lines = from.get_all(headers::READ).into_iter();
    let lines: Option<Vec<_>> = lines.map(|line| line.to_str().ok()).collect();
    let Some(lines) = lines else {
        return Err(invalid(headers::READ, "not plain text"));
    };
    if lines.is_empty() {
        return Ok(ReadHeader::default());
    }
    let read_header = lines.join(",").parse();
    read_header.map_err(|error| {
        if let ReadWishError::Bookmark(error) = error {
            Failure::new(FailureKind::BadBookmark, error.to_string())
        } else {
            invalid(headers::READ, error)
        }
    })
}

/// Combines the session's read consistency level with the options in the `tidemark-read` header.
fn contract(
    session: Option<ReadContract>,
    read_header: ReadHeader,
) -> Result<(ReadContract, Freshness), Failure> {
    let session = match (session, read_header.bookmark) {
        (Some(_), Some(bookmark)) => {
            let reason = format!("bookmark={bookmark} comes beside a session, which has its own");
            return Err(invalid(headers::READ, reason));
        }
        (session, bookmark) => session.or(bookmark.map(ReadContract::Bookmark)),
    };
    // Without a session, any node that meets the staleness bound may answer.
    let read = session.unwrap_or(match read_header.freshness {
        Freshness::MaxStaleness(_) => ReadContract::FirstUnconstrained,
        Freshness::Any | Freshness::Linearizable | Freshness::At(_) => ReadContract::Primary,
    });
    Ok((read, read_header.freshness))
}

/// Returns the failure for a request whose time ended before anything ran.
pub fn deadline_passed() -> Failure {
    Failure::new(
        FailureKind::Deadline,
        "the deadline passed before the request was run",
    )
}

fn deadline(text: &str) -> Result<Duration, Failure> {
    let invalid = |reason: String| invalid(headers::DEADLINE, reason);
    let deadline = humantime::parse_duration(text)
        .map_err(|error| invalid(format!("'{text}' is not a duration: {error}")))?;
    if deadline > DEADLINE_MAX {
        let max = humantime::format_duration(DEADLINE_MAX);
        return Err(invalid(format!("{text} exceeds the limit of {max}")));
    }
    Ok(deadline)
}

fn parsed<T: FromStr<Err: std::fmt::Display>>(
    from: &HeaderMap,
    name: &str,
) -> Result<Option<T>, Failure> {
    match text(from, name)? {
        None => Ok(None),
        Some(text) => text.parse().map(Some).map_err(|error| invalid(name, error)),
    }
}

fn text<'h>(from: &'h HeaderMap, name: &str) -> Result<Option<&'h str>, Failure> {
    value_text(from.get(name), name)
}

fn value_text<'h>(value: Option<&'h HeaderValue>, name: &str) -> Result<Option<&'h str>, Failure> {
    match value.map(HeaderValue::to_str) {
        None => Ok(None),
        Some(Ok(text)) => Ok(Some(text.trim_ascii())),
        Some(Err(_)) => Err(invalid(name, "not plain text")),
    }
}

fn invalid(name: &str, reason: impl std::fmt::Display) -> Failure {
    Failure::bad_request(format!("Invalid header: {name} => {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn request_that_has_outlasted_its_id_is_not_tried_again() {
        let options = RequestOptions::read(&HeaderMap::new()).expect("there are no headers");
        tokio::time::advance(DEADLINE_MAX).await;
        assert_eq!(options.check_age(), Ok(()));
        tokio::time::advance(Retry::SENT_AGE_MAX).await;
        let kind = options.check_age().map_err(|failure| failure.kind);
        assert_eq!(kind, Err(FailureKind::Unknown));
    }
}
