//! Stops retries that come too late to be safe. The cluster deduplicates a request only for a limited time, so the client tracks the
//! age of each request whose outcome is unknown.
//!
//! The monotonic clock stops during suspend, and the wall clock can be set back. Ages use whichever advanced more.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::header::HeaderMap;
use tidemark_protocol::env::Clock;
use tidemark_protocol::headers::CLOCK;
use tidemark_protocol::{RequestId, Retry};
use tokio::time::Instant;

use crate::error::Error;

/// The maximum number of unresolved requests tracked in case the caller resends them. Then the older half is evicted.
const TRACKED_MAX: usize = 100_000;

/// A reading of both clocks.
#[derive(Clone, Copy)]
struct ClockReading {
    monotonic: Instant,
    unix_ms: u64,
}

/// The time since the first try that may have run.
#[derive(Clone, Copy)]
struct Age {
    age: Duration,
    measured: ClockReading,
    /// How far a node's clock was ahead of ours.
    node_ahead_ms: u64,
}

/// One client's requests whose calls ended with an unknown outcome, or were cancelled.
pub(crate) struct InDoubt {
    clock: Arc<dyn Clock>,
    requests: Mutex<HashMap<RequestId, Age>>,
}

impl InDoubt {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        let requests = Mutex::default();
        Self { clock, requests }
    }

    /// Returns the attempt tracker of a request, which includes the attempts of earlier calls.
    pub(crate) fn tries(&self, request: RequestId) -> Attempts<'_> {
        Attempts {
            all: self,
            request,
            first: self.requests.lock().get(&request).copied(),
            is_retry: false,
        }
    }

    fn now(&self) -> ClockReading {
        ClockReading {
            monotonic: Instant::now(),
            unix_ms: self.clock.unix_ms(),
        }
    }
}

/// Tracks the attempts of one request. Each is assumed to have possibly run, until shown otherwise.
pub(crate) struct Attempts<'c> {
    all: &'c InDoubt,
    request: RequestId,
    first: Option<Age>,
    /// Whether a try before the last one may have run.
    is_retry: bool,
}

impl Attempts<'_> {
    /// Begins an attempt. For a retry, returns the age of the first attempt, or fails if that is too old.
    pub(crate) fn begin(&mut self) -> Result<Option<Retry>, Error> {
        let now = self.all.now();
        self.is_retry = self.first.is_some();
        let first = self.first.get_or_insert(Age {
            age: Duration::ZERO,
            measured: now,
            node_ahead_ms: 0,
        });
        let by_wall = Duration::from_millis(now.unix_ms.saturating_sub(first.measured.unix_ms));
        first.age += by_wall.max(now.monotonic - first.measured.monotonic);
        first.measured = now;
        if first.age >= Retry::SENT_AGE_MAX {
            let reason = format!(
                "it was not sent again, because the cluster may have forgotten its first try of {} s ago: look at the data to \
                 learn whether that took effect",
                first.age.as_secs()
            );
            let request = self.request;
            return Err(Error::Unknown { request, reason });
        }
        Ok(self.is_retry.then(|| Retry {
            age_ms: u64::try_from(first.age.as_millis()).unwrap_or(u64::MAX),
            sent_ms: now.unix_ms.saturating_add(first.node_ahead_ms),
        }))
    }

    /// Records the node's clock offset, for timestamping later retries. Returns whether the response had the clock header.
    pub(crate) fn note_clock(&mut self, headers: &HeaderMap) -> bool {
        let node_ms = headers
            .get(CLOCK)
            .and_then(|it| it.to_str().ok()?.parse::<u64>().ok());
        if let (Some(first), Some(node_ms)) = (&mut self.first, node_ms) {
            first.node_ahead_ms = node_ms.saturating_sub(self.all.clock.unix_ms());
        }
        node_ms.is_some()
    }

    /// Records that the last attempt had no effect. Earlier attempts may still have run.
    pub(crate) fn note_no_effect(&mut self) {
        if !self.is_retry {
            self.first = None;
        }
    }

    /// Notes that the outcome of the request is known.
    pub(crate) fn settle(mut self) {
        self.first = None;
        if self.is_retry {
            self.all.requests.lock().remove(&self.request);
        }
    }
}

impl Drop for Attempts<'_> {
    fn drop(&mut self) {
        let Some(first) = self.first else {
            return;
        };
        let mut requests = self.all.requests.lock();
        if requests.len() >= TRACKED_MAX {
            let mut times = Vec::from_iter(requests.values().map(|it| it.measured.monotonic));
            let median = *times.select_nth_unstable(TRACKED_MAX / 2).1;
            requests.retain(|_, it| it.measured.monotonic > median);
        }
        requests.insert(self.request, first);
    }
}
