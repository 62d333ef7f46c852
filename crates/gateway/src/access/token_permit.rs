//! Limits the concurrent requests of one token, so that it cannot starve other tokens.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tidemark_protocol::Failure;

use super::audit::{Principal, Subject};

/// The retry delay for a client that has too many requests in flight.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The permit for one request of a token.
pub(crate) struct TokenPermit(Option<Arc<Subject>>);

impl TokenPermit {
    /// Takes a permit, which is released when it is dropped. It counts only requests with a token, and only if there is
    /// a limit.
    ///
    /// Signed tokens that are too long to be cached are not counted.
    pub(crate) fn take(who: &Principal, max: Option<usize>) -> Result<Self, Failure> {
        let (Principal::Token(subject), Some(max)) = (who, max) else {
            return Ok(Self(None));
        };
        let before = subject.busy.fetch_add(1, Ordering::Relaxed);
        let permit = Self(Some(Arc::clone(subject)));
        if before >= max {
            let text = format!("this token has {max} requests in progress, which is its limit");
            return Err(Failure::overloaded(text).retry_after(RETRY_DELAY));
        }
        Ok(permit)
    }
}

impl Drop for TokenPermit {
    fn drop(&mut self) {
        if let Some(subject) = &self.0 {
            subject.busy.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
