//! The moment by which something must be done.

use std::time::Duration;

use tidemark_protocol::{Call, RequestId, Rights};
use tokio::time::{Instant, Timeout, sleep, timeout_at};

/// The pause between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The moment by which something must be done, and the time limit that it came from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Deadline {
    /// The expiry time, on Tokio's clock so that a simulation can control it.
    pub expires: Instant,
    /// The original timeout, for error messages.
    pub limit: Duration,
}

impl Deadline {
    /// Expires when `limit` has passed from now.
    pub fn after(limit: Duration) -> Self {
        let expires = Instant::now() + limit;
        Self { expires, limit }
    }

    /// Returns the deadline of `call`.
    pub fn of(call: &Call) -> Self {
        Self {
            expires: call.expires.into(),
            limit: call.limit,
        }
    }

    /// Returns a call with this deadline, as a first try.
    pub fn call(self, rights: Rights, request: Option<RequestId>) -> Call {
        Call {
            rights,
            expires: self.expires.into_std(),
            limit: self.limit,
            request,
            retry: None,
            ticket: None,
            since_ms: 0,
        }
    }

    /// The time that is left. It is zero once the deadline has passed.
    pub fn remaining(self) -> Duration {
        self.expires.saturating_duration_since(Instant::now())
    }

    pub fn has_passed(self) -> bool {
        Instant::now() >= self.expires
    }

    /// Waits for `future` until the deadline.
    pub fn timeout<F: IntoFuture>(self, future: F) -> Timeout<F::IntoFuture> {
        timeout_at(self.expires, future)
    }
}

/// Polls a condition that nothing signals, such as files being closed. Returns false if it does not hold within `limit`.
pub async fn poll_until(limit: Duration, holds: impl Fn() -> bool) -> bool {
    let polled = async {
        while !holds() {
            sleep(POLL_INTERVAL).await;
        }
    };
    Deadline::after(limit).timeout(polled).await.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waits_share_the_time_of_one_deadline() {
        let second = Duration::from_secs(1);
        let deadline = Deadline::after(3 * second);
        let wait = || deadline.timeout(tokio::time::sleep(2 * second));
        assert!(wait().await.is_ok());
        assert_eq!(deadline.remaining(), second);
        assert!(!deadline.has_passed());
        assert!(wait().await.is_err());
        assert_eq!(deadline.remaining(), Duration::ZERO);
        assert!(deadline.has_passed());
    }
}
