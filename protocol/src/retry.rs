//! Rejects retries that are too old to deduplicate. Nodes keep request ids for a limited time, after which a write could run twice.
//!
//! With each retry, the client sends the time since its first attempt and a timestamp. The node adds the time since that timestamp,
//! in case the client was suspended while sending. First attempts have no such header, so clock skew cannot make them fail.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::error::{Failure, FailureKind};

/// The value of the header `tidemark-retry`, such as `age=1500, sent=1798761600000`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retry {
    /// The milliseconds between the first try that may have run and this one.
    pub age_ms: u64,
    /// The time when this try was sent, in milliseconds since 1970.
    pub sent_ms: u64,
}

impl Retry {
    /// The maximum age of a retry that Tidemark's clients send.
    pub const SENT_AGE_MAX: Duration = Duration::from_secs(10 * 60);
    /// The maximum age of a retry that a node accepts. With up to 2 minutes of queueing, it stays within the 15 minutes that ids are kept.
    pub const ADMITTED_AGE_MAX: Duration = Duration::from_secs(12 * 60);

    /// Fails with an unknown outcome unless the first try is younger than `remembered`.
    pub fn check(self, now_ms: u64, remembered: Duration) -> Result<(), Failure> {
        let in_transit_ms = now_ms.saturating_sub(self.sent_ms);
        let age = Duration::from_millis(self.age_ms.saturating_add(in_transit_ms));
        if age < remembered {
            return Ok(());
        }
        let text = format!(
            "this retry did not run, because the cluster may have forgotten its first try of {} s ago: look at the data to \
             learn whether that took effect",
            age.as_secs()
        );
        Err(Failure::new(FailureKind::Unknown, text))
    }
}

impl fmt::Display for Retry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "age={}, sent={}", self.age_ms, self.sent_ms)
    }
}

impl FromStr for Retry {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let field = |name: &str| {
            let mut fields = text.split(',');
            let value = fields.find_map(|field| field.trim().strip_prefix(name));
            value
                .and_then(|value| value.parse::<u64>().ok())
                .ok_or_else(|| {
                    format!("'{text}' is not 'age=MILLISECONDS, sent=MILLISECONDS_SINCE_1970'")
                })
        };
        Ok(Self {
            age_ms: field("age=")?,
            sent_ms: field("sent=")?,
        })
    }
}
