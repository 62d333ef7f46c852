//! The time since an event, for a gauge.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

/// The time since an event, such as the last heartbeat.
#[derive(Debug)]
pub(crate) struct Age {
    started: Instant,
    /// Milliseconds after `started`.
    event_ms: AtomicU64,
}

impl Default for Age {
    fn default() -> Self {
        Self {
            started: Instant::now(),
            event_ms: AtomicU64::new(0),
        }
    }
}

impl Age {
    /// Returns the time since the event, or since the start if there was none.
    pub(crate) fn get(&self) -> Duration {
        let event = Duration::from_millis(self.event_ms.load(Ordering::Relaxed));
        self.started.elapsed().saturating_sub(event)
    }

    pub(crate) fn set(&self, event: Instant) {
        let after = event.saturating_duration_since(self.started).as_millis();
        let after = u64::try_from(after).unwrap_or(u64::MAX);
        self.event_ms.store(after, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_is_that_of_the_oldest_and_else_that_of_the_node() {
        let ago = |seconds| Instant::now() - Duration::from_secs(seconds);
        let age = Age {
            started: ago(100),
            event_ms: AtomicU64::new(0),
        };
        assert_eq!(age.get().as_secs(), 100);
        age.set(ago(7));
        assert_eq!(age.get().as_secs(), 7);
    }
}
