//! A global rate limiter: at most N requests per key in any window of time, wherever they arrive.
//!
//! Each admitted request is a row, inserted by one transaction:
//!
//! ```text
//! count the key's rows in the window ── fewer than the limit ──▶ insert one: admitted
//!                                    └─ as many ───────────────▶ insert nothing: refused
//! ```
//!
//! All transactions of a database run one after the other at its primary, so no two callers see the same last free slot, and no lock,
//! lease or second system is needed. The price is a trip to the primary for every request; the README lists it per region, and
//! compares it with limiters that count locally.
//!
//! With [`Limiter::per_key`] each key has a database of its own, which begins in the region that first saw the key and follows its
//! user. That trip is then a short one.
//!
//! - **Counted once.** After lost contact the client retries under the same id, so a request takes only one slot.
//! - **Refusals write nothing.** A burst of them adds nothing to the log or to replication traffic.
//! - **One clock.** The primary's, unless one is supplied. Windows are not aligned to minutes: *any* window holds at most the limit.
//! - **No keys in the database.** It holds their SHA-256, so a leaked copy reveals no usable key.

mod layer;
mod placement;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use sha2::{Digest, Sha256};
use tidemark_client::{Client, Database, Error, FailureKind, NewDatabase, Statement, Value};

pub use crate::layer::{API_KEY, LEFT, limit};
pub use crate::placement::MOVE_AFTER;
use crate::placement::PerKey;

const SCHEMA: &str = "
CREATE TABLE IF NOT EXISTS taken (id INTEGER PRIMARY KEY, key BLOB NOT NULL, at INTEGER NOT NULL) STRICT;
CREATE INDEX IF NOT EXISTS taken_by_key ON taken (key, at);
CREATE INDEX IF NOT EXISTS taken_by_time ON taken (at);";
const TAKE: &str = include_str!("take.sql");
/// Each admitted request deletes up to ten expired rows of any key, so unused keys leave nothing behind. Rows expire only after two
/// windows, because a new primary's clock may be behind the previous primary's.
const SWEEP: &str = "
DELETE FROM taken WHERE changes() > 0 AND id IN (
  SELECT id FROM taken
  WHERE at <= coalesce(?1, CAST(unixepoch('subsec') * 1000 AS INTEGER)) - 2 * ?2
  ORDER BY at LIMIT 10
)";
const REPORT: &str = include_str!("report.sql");

/// Returns the current time in milliseconds.
pub type Clock = dyn Fn() -> i64 + Send + Sync;

/// Limits the requests of each key. Cheap to clone.
#[derive(Clone)]
pub struct Limiter {
    store: Store,
    requests: u32,
    window: Duration,
    deadline: Duration,
    clock: Option<Arc<Clock>>,
}

/// Where the rows are.
#[derive(Clone, Debug)]
enum Store {
    Shared(Database),
    PerKey(PerKey),
}

/// The limiter's decision on a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The request may be served.
    Admitted {
        /// The time at which the request was counted, in milliseconds.
        at_ms: i64,
        /// How many more requests would be admitted now.
        left: u32,
    },
    /// The request exceeds the limit.
    Refused {
        /// The time until the next slot is free.
        retry_after: Duration,
    },
}

impl Limiter {
    /// Opens a limiter that admits `requests` per key in any `window`. Creates `database` and its table if they are missing.
    pub async fn open(
        client: &Client,
        database: &str,
        requests: u32,
        window: Duration,
    ) -> Result<Self, Error> {
        create(client, database.into()).await?;
        let database = client.database(database);
        database.exec(SCHEMA).await?;
        Ok(Self::new(Store::Shared(database), requests, window))
    }

    /// A limiter that runs in `region`, and gives each key a database whose name begins with `prefix`. Check keys before they
    /// get here: every new one makes a database.
    pub fn per_key(
        client: &Client,
        prefix: &str,
        region: &str,
        requests: u32,
        window: Duration,
    ) -> Self {
        let store = Store::PerKey(PerKey {
            client: client.clone(),
            prefix: prefix.to_owned(),
            region: region.to_ascii_uppercase(),
        });
        Self::new(store, requests, window)
    }

    fn new(store: Store, requests: u32, window: Duration) -> Self {
        Self {
            store,
            requests,
            window,
            deadline: Duration::from_secs(2),
            clock: None,
        }
    }

    /// The timeout of a decision, including retries but not the creation of a new key's database. Default 2 s.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Counts by this clock instead of the primary's.
    #[must_use]
    pub fn clock(mut self, clock: Arc<Clock>) -> Self {
        self.clock = Some(clock);
        self
    }

    /// Tries to take a slot for a request of `key`.
    ///
    /// After an error, the request may still have taken a slot.
    pub async fn take(&self, key: &str) -> Result<Verdict, Error> {
        let digest = Sha256::digest(key);
        let key = Value::from(digest.to_vec());
        let now = Value::from(self.clock.as_ref().map(|clock| clock()));
        let window_ms = i64::try_from(self.window.as_millis()).unwrap_or(i64::MAX);
        let statement = |sql: &str, params: Vec<Value>| Statement {
            sql: sql.to_owned(),
            params,
        };
        let window = Value::from(window_ms);
        let slots = Value::from(i64::from(self.requests));
        let statements = vec![
            statement(TAKE, vec![key.clone(), now.clone(), window.clone(), slots]),
            statement(SWEEP, vec![now.clone(), window.clone()]),
            statement(REPORT, vec![key, now, window]),
        ];
        let answers = match &self.store {
            Store::Shared(database) => database.batch(statements).deadline(self.deadline).await?,
            Store::PerKey(keys) => keys.run(&digest, statements, self.deadline).await?,
        };

        let mut results = answers.results.into_iter();
        let (taken, report) = (results.next(), results.next_back());
        let taken = taken.unwrap_or_default().typed::<i64>()?.rows;
        let report = report.unwrap_or_default().typed::<(u32, i64)>()?.rows;
        let (used, oldest_leaves_in) = report.first().copied().unwrap_or_default();
        Ok(match taken.first() {
            Some(at_ms) => Verdict::Admitted {
                at_ms: *at_ms,
                left: self.requests.saturating_sub(used),
            },
            None => Verdict::Refused {
                retry_after: Duration::from_millis(u64::try_from(oldest_leaves_in).unwrap_or(0)),
            },
        })
    }
}

/// Creates a database, unless another limiter has.
async fn create(client: &Client, database: NewDatabase) -> Result<(), Error> {
    match client.create_database(database).await {
        Err(error) if error.kind() != Some(FailureKind::DatabaseExists) => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

impl fmt::Debug for Limiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Limiter")
            .field("store", &self.store)
            .field("requests", &self.requests)
            .field("window", &self.window)
            .finish_non_exhaustive()
    }
}
