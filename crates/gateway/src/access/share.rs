//! What one token may take of a node: so many requests at a time, so that the others get their turn.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tidemark_protocol::{Failure, FailureKind};

use super::audit::{Subject, Who};

/// How long a client should wait that has too many requests going on.
const AGAIN: Duration = Duration::from_secs(1);

/// One of the requests that may be going on by a token.
pub(crate) struct Share(Option<Arc<Subject>>);

impl Share {
    /// A share for a request, given back when dropped. Counts tokens alone, and nothing if there is no bound.
    ///
    /// Signed tokens that are too long to be remembered are not counted.
    pub(crate) fn take(who: &Who, max: Option<usize>) -> Result<Self, Failure> {
        let (Who::Known(subject), Some(max)) = (who, max) else {
            return Ok(Self(None));
        };
        let before = subject.busy.fetch_add(1, Ordering::Relaxed);
        let share = Self(Some(Arc::clone(subject)));
        if before >= max {
            let text = format!("this token has {max} requests in progress, which is its limit");
            return Err(Failure::new(FailureKind::Overloaded, text).retry_after(AGAIN));
        }
        Ok(share)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if let Some(subject) = &self.0 {
            subject.busy.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
