//! Rate-limits the rows that a node reads per second, for each token and each database.
//!
//! Each token or database has a timestamp, which reading advances by rows / rate. Requests are refused while the timestamp is more
//! than [`BURST`] ahead of the clock. Rows are charged after a statement ends, since their number is unknown before.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_protocol::{DatabaseId, Failure};
use tokio::time::Instant;

use super::audit::Principal;
use crate::limits::Limits;

/// The burst size: the allowance for this much time may be used at once.
const BURST: Duration = Duration::from_secs(1);
/// The longest that a client must wait, however much it has read.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// Once this many databases are tracked, entries whose allowance has fully recovered are evicted.
const DATABASES_KEPT: usize = 1024;

/// The time up to which a token or database has used its allowance, in nanoseconds since [`RateLimit::began`].
type UsedUntil = AtomicU64;

/// The limits on rows per second, and how much of its allowance each database has used.
#[derive(Debug)]
pub(crate) struct RateLimit {
    began: Instant,
    token_rows_max: Option<u64>,
    database_rows_max: Option<u64>,
    databases: Mutex<HashMap<DatabaseId, UsedUntil>>,
}

impl RateLimit {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            began: Instant::now(),
            token_rows_max: limits.token_rows_max,
            database_rows_max: limits.database_rows_max,
            databases: Mutex::default(),
        }
    }

    /// Fails if this token or this database is over its rate.
    pub(crate) fn check(&self, who: &Principal, database: DatabaseId) -> Result<(), Failure> {
        if let (Some(max), Principal::Token(subject)) = (self.token_rows_max, who) {
            self.check_one(&subject.rows, max, "for this token")?;
        }
        if let Some(max) = self.database_rows_max {
            let databases = self.databases.lock();
            if let Some(used) = databases.get(&database) {
                self.check_one(used, max, "of this database")?;
            }
        }
        Ok(())
    }

    /// Counts what a request has read.
    pub(crate) fn count(&self, who: &Principal, database: DatabaseId, rows: u64) {
        if let (Some(max), Principal::Token(subject)) = (self.token_rows_max, who) {
            self.count_one(&subject.rows, max, rows);
        }
        if let Some(max) = self.database_rows_max {
            let mut databases = self.databases.lock();
            if databases.len() >= DATABASES_KEPT {
                let now = self.now();
                databases.retain(|_, used| used.load(Ordering::Relaxed) > now);
            }
            self.count_one(databases.entry(database).or_default(), max, rows);
        }
    }

    /// Charges rows to the token only, and fails if it is now over its rate limit.
    pub(crate) fn count_sent(&self, who: &Principal, rows: u64) -> Result<(), Failure> {
        let (Some(max), Principal::Token(subject)) = (self.token_rows_max, who) else {
            return Ok(());
        };
        self.count_one(&subject.rows, max, rows);
        self.check_one(&subject.rows, max, "for this token")
    }

    fn now(&self) -> u64 {
        nanoseconds(self.began.elapsed())
    }

    fn check_one(&self, used: &UsedUntil, max: u64, whose: &str) -> Result<(), Failure> {
        let ahead = used.load(Ordering::Relaxed).saturating_sub(self.now());
        let wait = Duration::from_nanos(ahead).saturating_sub(BURST);
        if wait.is_zero() {
            return Ok(());
        }
        let text = format!("more rows were read {whose} than this node's limit of {max} a second");
        Err(Failure::overloaded(text).retry_after(wait))
    }

    fn count_one(&self, used: &UsedUntil, max: u64, rows: u64) {
        let now = self.now();
        let took = u128::from(rows) * BURST.as_nanos() / u128::from(max.max(1));
        let took = u64::try_from(took).unwrap_or(u64::MAX);
        let last = now.saturating_add(nanoseconds(BURST + RETRY_DELAY_MAX));
        let moved = |until: u64| until.max(now).saturating_add(took).min(last);
        used.update(Ordering::Relaxed, Ordering::Relaxed, moved);
    }
}

fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use tidemark_protocol::FailureKind;

    use super::*;
    use crate::access::audit::Subject;

    #[tokio::test(start_paused = true)]
    async fn only_the_token_or_database_over_its_rate_waits() {
        let rate_limit = RateLimit::new(&Limits {
            token_rows_max: Some(1000),
            database_rows_max: Some(10_000),
            ..Limits::default()
        });
        let owner = crate::access::Owner::of("any");
        let token = |place| Principal::Token(Arc::new(Subject::of_file(place, owner)));
        let (shop, blog) = (token(1), token(2));
        let (one, other) = (DatabaseId::CATALOGUE, DatabaseId::from_bytes([7; 16]));
        // One second's allowance may be read at once, every second.
        for _ in 0..3 {
            assert!(rate_limit.check(&shop, one).is_ok());
            rate_limit.count(&shop, one, 1000);
            assert!(rate_limit.check(&shop, one).is_ok());
            tokio::time::advance(BURST).await;
        }

        rate_limit.count(&shop, one, 4000);
        let refused = rate_limit.check(&shop, one).unwrap_err();
        assert_eq!(refused.kind, FailureKind::Overloaded);
        assert_eq!(refused.retry_after, Some(Duration::from_secs(3)));
        assert!(rate_limit.check(&blog, one).is_ok());
        tokio::time::advance(Duration::from_secs(3)).await;
        assert!(rate_limit.check(&shop, one).is_ok());

        // A database's limit applies to all tokens, and the wait is bounded.
        rate_limit.count(&Principal::Anonymous, one, u64::MAX);
        let refused = rate_limit.check(&blog, one).unwrap_err();
        assert_eq!(refused.retry_after, Some(RETRY_DELAY_MAX));
        assert!(rate_limit.check(&blog, other).is_ok());
        tokio::time::advance(RETRY_DELAY_MAX).await;
        assert!(rate_limit.check(&blog, one).is_ok());
    }
}
