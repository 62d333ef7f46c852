//! Request errors, classified by whether the request took effect.

use std::time::Duration;

use tidemark_protocol::{FailureKind, RequestId};

/// The reason why a request returned no result.
///
/// With [`Error::Failed`] and [`Error::Config`] the request had no effect. With [`Error::Decode`] it took effect, and with
/// [`Error::Unknown`] it may have. The client has already retried within the deadline.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The request had no effect.
    #[error("{message} (code {code})")]
    Failed {
        /// The category of the error, which determines how to handle it.
        kind: FailureKind,
        /// What went wrong. For SQL errors SQLite's own text.
        message: String,
        /// D1's error code, or one of Tidemark's own (79xx).
        code: u32,
        /// The retry delay that the server requests.
        retry_after: Option<Duration>,
    },
    /// The request may have taken effect: the connection was lost after it was sent.
    ///
    /// For ten minutes it is safe to resend the request with the same id (see [`crate::Query::request_id`]): if it already ran, the
    /// server returns the stored response. After that, this client refuses to resend it and returns this error.
    #[error("outcome of request {request} is unknown: {reason}")]
    Unknown {
        /// The request id to retry with.
        request: RequestId,
        /// How contact was lost.
        reason: String,
    },
    /// The request succeeded, but its response cannot be decoded as the requested type. Also returned if an earlier attempt took
    /// effect and the server did not store its rows.
    #[error("answer cannot be read: {reason}")]
    Decode {
        /// The reason why decoding failed.
        reason: String,
    },
    /// The configuration of the client or of this request is invalid. Nothing was sent.
    #[error("{reason}")]
    Config {
        /// What is wrong, with the value.
        reason: String,
    },
}

impl Error {
    /// The kind of a [`Error::Failed`]; [`FailureKind::Unknown`] for [`Error::Unknown`].
    pub fn kind(&self) -> Option<FailureKind> {
        match self {
            Self::Failed { kind, .. } => Some(*kind),
            Self::Unknown { .. } => Some(FailureKind::Unknown),
            Self::Decode { .. } | Self::Config { .. } => None,
        }
    }

    /// Whether the database may have changed although there is no answer.
    pub fn may_have_happened(&self) -> bool {
        matches!(self, Self::Unknown { .. } | Self::Decode { .. })
    }

    pub(crate) fn failed(kind: FailureKind, message: impl Into<String>) -> Self {
        Self::Failed {
            kind,
            message: message.into(),
            code: kind.code(),
            retry_after: None,
        }
    }

    pub(crate) fn decode(reason: impl Into<String>) -> Self {
        Self::Decode {
            reason: reason.into(),
        }
    }

    pub(crate) fn config(reason: impl Into<String>) -> Self {
        Self::Config {
            reason: reason.into(),
        }
    }
}
