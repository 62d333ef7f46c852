//! How many rows a second a node reads for one token, and of one database, so that the others get their turn.
//!
//! Nobody knows before how many rows a statement reads. So they are counted when it has ended, and who is ahead of what is
//! allowed has to wait until that has been made good: [`BURST`] may be read at once.
//!
//! A place in time stands for each account: until then everything is used up. Reading moves it on.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_protocol::{DatabaseId, Failure, FailureKind};
use tokio::time::Instant;

use super::audit::Who;
use crate::limits::Limits;

/// How much time's rows may be read at once.
const BURST: Duration = Duration::from_secs(1);
/// Nobody waits longer, whatever he has read.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Databases that are remembered before those are forgotten that have nothing to make good.
const DATABASES_KEPT: usize = 1024;

/// What one token or database has used: nanoseconds since [`Pace::began`].
type Used = AtomicU64;

/// See the module.
#[derive(Debug)]
pub(crate) struct Pace {
    began: Instant,
    token_rows_max: Option<u64>,
    database_rows_max: Option<u64>,
    databases: Mutex<HashMap<DatabaseId, Used>>,
}

impl Pace {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            began: Instant::now(),
            token_rows_max: limits.token_rows_max,
            database_rows_max: limits.database_rows_max,
            databases: Mutex::default(),
        }
    }

    /// Whether another request of this token may read of this database now.
    pub(crate) fn check(&self, who: &Who, database: DatabaseId) -> Result<(), Failure> {
        if let (Some(max), Who::Known(subject)) = (self.token_rows_max, who) {
            self.check_one(&subject.rows, max, "for this token")?;
        }
        if let Some(max) = self.database_rows_max {
            // Every use leaves the map whole.
            let databases = self.databases.lock();
            if let Some(used) = databases.get(&database) {
                self.check_one(used, max, "of this database")?;
            }
        }
        Ok(())
    }

    /// Counts what a request has read.
    pub(crate) fn count(&self, who: &Who, database: DatabaseId, rows: u64) {
        if let (Some(max), Who::Known(subject)) = (self.token_rows_max, who) {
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

    fn now(&self) -> u64 {
        nanoseconds(self.began.elapsed())
    }

    fn check_one(&self, used: &Used, max: u64, whose: &str) -> Result<(), Failure> {
        let ahead = used.load(Ordering::Relaxed).saturating_sub(self.now());
        let wait = Duration::from_nanos(ahead).saturating_sub(BURST);
        if wait.is_zero() {
            return Ok(());
        }
        let text = format!("more rows were read {whose} than this node's limit of {max} a second");
        Err(Failure::new(FailureKind::Overloaded, text).retry_after(wait))
    }

    fn count_one(&self, used: &Used, max: u64, rows: u64) {
        let now = self.now();
        let took = u128::from(rows) * BURST.as_nanos() / u128::from(max.max(1));
        let took = u64::try_from(took).unwrap_or(u64::MAX);
        let last = now.saturating_add(nanoseconds(BURST + WAIT_MAX));
        let moved = |until: u64| Some(until.max(now).saturating_add(took).min(last));
        // Never refused.
        let _ = used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, moved);
    }
}

fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use super::*;
    use crate::access::audit::Subject;

    #[tokio::test(start_paused = true)]
    async fn who_is_ahead_waits_until_it_is_made_good_and_nobody_else_does() {
        let pace = Pace::new(&Limits {
            token_rows_max: Some(1000),
            database_rows_max: Some(10_000),
            ..Limits::default()
        });
        let owner = crate::access::Owner::of("any");
        let token = |place| Who::Known(Arc::new(Subject::of_file(place, owner)));
        let (shop, blog) = (token(1), token(2));
        let (one, other) = (DatabaseId::CATALOGUE, DatabaseId::from_bytes([7; 16]));
        // What a second allows may be had at once, again and again.
        for _ in 0..3 {
            assert!(pace.check(&shop, one).is_ok());
            pace.count(&shop, one, 1000);
            assert!(pace.check(&shop, one).is_ok());
            tokio::time::advance(BURST).await;
        }

        pace.count(&shop, one, 4000);
        let refused = pace.check(&shop, one).unwrap_err();
        assert_eq!(refused.kind, FailureKind::Overloaded);
        assert_eq!(refused.retry_after, Some(Duration::from_secs(3)));
        assert!(pace.check(&blog, one).is_ok());
        tokio::time::advance(Duration::from_secs(3)).await;
        assert!(pace.check(&shop, one).is_ok());

        // Of one database, whoever asks; and there is an end to it.
        pace.count(&Who::Anybody, one, u64::MAX);
        let refused = pace.check(&blog, one).unwrap_err();
        assert_eq!(refused.retry_after, Some(WAIT_MAX));
        assert!(pace.check(&blog, other).is_ok());
        tokio::time::advance(WAIT_MAX).await;
        assert!(pace.check(&blog, one).is_ok());
    }
}
