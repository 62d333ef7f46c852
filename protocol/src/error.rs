//! The errors that clients see: a kind that determines what to do, D1's error code, and a message.
//!
//! Every error means that the request had no effect, except [`FailureKind::Unknown`], after which a write may have committed.

use std::fmt::Display;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::connection_state::ConnectionState;
use crate::id::DatabaseId;

/// The kind of a failure, which determines what the caller can do about it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum FailureKind {
    /// The request is malformed. Fix it.
    BadRequest,
    /// SQLite refused a statement. Fix it.
    Sql,
    /// The bookmark is unreadable, forged or of another database. Start a new session.
    BadBookmark,
    /// The bookmark names a state that is not in the database's history. Start a new session.
    LostBookmark,
    /// No such database.
    NoDatabase,
    /// A database of that name exists.
    DatabaseExists,
    /// The token is missing or wrong.
    Unauthenticated,
    /// The token does not allow the request.
    Forbidden,
    /// A request, response or transaction exceeds a size limit.
    TooLarge,
    /// The replica did not reach the bookmark by the deadline, and forwarding was not asked for.
    Stale,
    /// The deadline passed before anything was done. Nothing happened.
    Deadline,
    /// Too many requests queue. Nothing happened; try later.
    Overloaded,
    /// No primary can be reached. Nothing happened; try later.
    Unavailable,
    /// The copy of the database on this node is damaged and under repair. Nothing happened.
    Damaged,
    /// A write was submitted, and may or may not have committed. Retry with the same request id.
    Unknown,
    /// A fault of the server. Nothing happened.
    Internal,
    /// The cursor names a state that is not in the database's history. Take a new snapshot.
    LostCursor,
    /// The requested state is no longer retained. Start from a later one.
    Gone,
}

impl FailureKind {
    /// Every kind.
    pub const ALL: [FailureKind; 18] = [
        Self::BadRequest,
        Self::Sql,
        Self::BadBookmark,
        Self::LostBookmark,
        Self::NoDatabase,
        Self::DatabaseExists,
        Self::Unauthenticated,
        Self::Forbidden,
        Self::TooLarge,
        Self::Stale,
        Self::Deadline,
        Self::Overloaded,
        Self::Unavailable,
        Self::Damaged,
        Self::Unknown,
        Self::Internal,
        Self::LostCursor,
        Self::Gone,
    ];

    /// The HTTP status. A 5xx promises that nothing happened, because D1's clients retry it.
    pub const fn status(self) -> u16 {
        self.on_the_wire().1
    }

    /// D1's error code, or one of our own (79xx) where D1 has none.
    pub const fn code(self) -> u32 {
        self.on_the_wire().2
    }

    /// The kind's name in the header `tidemark-failure`: the variant in snake case.
    pub const fn name(self) -> &'static str {
        self.on_the_wire().0
    }

    /// Returns the name, the status and the code.
    const fn on_the_wire(self) -> (&'static str, u16, u32) {
        match self {
            Self::BadRequest => ("bad_request", 400, 7400),
            Self::Sql => ("sql", 400, 7500),
            Self::BadBookmark => ("bad_bookmark", 400, 7900),
            Self::LostBookmark => ("lost_bookmark", 400, 7901),
            Self::NoDatabase => ("no_database", 404, 7404),
            Self::DatabaseExists => ("database_exists", 400, 7502),
            Self::Unauthenticated => ("unauthenticated", 401, 10000),
            Self::Forbidden => ("forbidden", 403, 7403),
            Self::TooLarge => ("too_large", 413, 7907),
            Self::Stale => ("stale", 412, 7902),
            // D1's clients retry a 408 without a request id. That is safe, since nothing happened.
            Self::Deadline => ("deadline", 408, 7903),
            Self::Overloaded => ("overloaded", 429, 7500),
            Self::Unavailable => ("unavailable", 503, 7905),
            Self::Damaged => ("damaged", 503, 7906),
            // Not 408 or 409: D1's clients would retry those without a request id.
            Self::Unknown => ("unknown", 424, 7904),
            Self::Internal => ("internal", 500, 7500),
            Self::LostCursor => ("lost_cursor", 409, 7908),
            Self::Gone => ("gone", 410, 7909),
        }
    }

    /// Parses a kind's name. Returns `None` for an unknown name, such as one from a newer release.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// Whether retrying the same request is safe and can succeed. [`FailureKind::Unknown`] requires the same request id.
    pub const fn retryable(self) -> bool {
        matches!(
            self,
            Self::Stale
                | Self::Deadline
                | Self::Overloaded
                | Self::Unavailable
                | Self::Damaged
                | Self::Unknown
        )
    }
}

/// Distinguishes failures of one kind within a process. A cause is never sent: other processes use [`crate::failure_texts`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// A write waited behind other writes until its deadline.
    WriterBusy,
    /// An answer has too many bytes or rows.
    AnswerTooLarge,
    /// The definition of a named statement has changed.
    PreconditionUnmet,
}

/// A failed request.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The kind, which determines what the caller can do.
    pub kind: FailureKind,
    /// A more specific cause for code in this process to match on. It is not sent to clients.
    pub cause: Option<Cause>,
    /// The human-readable error message.
    pub message: String,
    /// How long to wait before trying again, if that is known.
    pub retry_after: Option<Duration>,
    /// The zero-based index of the request's SQL text that failed, if one did.
    pub text: Option<usize>,
    /// The state of the client's connection after a statement that SQLite refused.
    pub connection: Option<Box<ConnectionState>>,
}

impl Failure {
    /// The request needs the content of a branch, which this node does not have yet.
    pub fn unfilled(branch: DatabaseId) -> Self {
        let text = format!(
            "database {branch} is a branch whose content is still being copied; nothing happened, try again"
        );
        Self::new(FailureKind::Unavailable, text).retry_after(Duration::from_secs(1))
    }

    /// A failure of `kind`.
    pub fn new(kind: FailureKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            cause: None,
            message: message.into(),
            retry_after: None,
            text: None,
            connection: None,
        }
    }

    /// A failure of [`FailureKind::Unavailable`].
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(FailureKind::Unavailable, message)
    }

    /// A failure of [`FailureKind::BadRequest`].
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(FailureKind::BadRequest, message)
    }

    /// A failure of [`FailureKind::Internal`].
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(FailureKind::Internal, message)
    }

    /// A failure of [`FailureKind::TooLarge`].
    pub fn too_large(message: impl Into<String>) -> Self {
        Self::new(FailureKind::TooLarge, message)
    }

    /// A failure of [`FailureKind::Overloaded`].
    pub fn overloaded(message: impl Into<String>) -> Self {
        Self::new(FailureKind::Overloaded, message)
    }

    /// No database has this name or id.
    pub fn no_database(name_or_id: impl Display) -> Self {
        let text = format!("The database {name_or_id} could not be found");
        Self::new(FailureKind::NoDatabase, text)
    }

    /// A replica received a request that only the leader can serve. Its gateway forwards such requests before they get that far.
    pub fn needs_leader() -> Self {
        let text = "a replica cannot do this: only the leader can";
        Self::new(FailureKind::Unavailable, text)
    }

    /// Adds the exact cause.
    #[must_use]
    pub fn caused_by(mut self, cause: Cause) -> Self {
        self.cause = Some(cause);
        self
    }

    /// Adds a time to wait before trying again.
    #[must_use]
    pub fn retry_after(mut self, wait: Duration) -> Self {
        self.retry_after = Some(wait);
        self
    }
}

/// Rounds a time limit up for a message. A request's limit is what was left of it on arrival.
pub fn rounded_limit(limit: Duration) -> Duration {
    let step_ms = if limit.as_secs() == 0 { 1 } else { 10 };
    let ms = limit.as_nanos().div_ceil(step_ms * 1_000_000) * step_ms;
    u64::try_from(ms).map_or(limit, Duration::from_millis)
}

/// An error and its causes as one sentence, with colons between them.
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    // Some errors have their cause in their own text.
    causes
        .map(ToString::to_string)
        .fold(error.to_string(), |text, cause| {
            match text.ends_with(&cause) {
                true => text,
                false => format!("{text}: {cause}"),
            }
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_in_a_message_is_rounded() {
        let text = |nanos| format!("{:?}", rounded_limit(Duration::from_nanos(nanos)));
        assert_eq!(text(9_999_522_174), "10s");
        assert_eq!(text(1_250_000_000), "1.25s");
        assert_eq!(text(154_300_000), "155ms");
        assert_eq!(rounded_limit(Duration::MAX), Duration::MAX);
    }
}
