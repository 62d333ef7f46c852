//! How a database is opened: sizes of caches and pools, bounds, SQLite's limits.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tidemark_host::budget::Budget;
use tidemark_protocol::transaction::TRANSACTION_BYTES_MAX;

use crate::sql::regexp::pattern::Patterns;
use crate::state::connection_pool::ConnectionPools;

/// A database up to this size is read whole in a few milliseconds.
pub const SMALL_BYTES_MAX: u64 = 4 << 20;

/// How a database is opened. `Default` is meant for servers.
#[derive(Clone, Debug)]
pub struct Options {
    /// The budget of the node that has the database. The default is a new one.
    pub budget: Arc<Budget>,
    /// The compiled regular expressions that the node's databases share.
    pub patterns: Patterns,
    /// The connections that the node's databases share.
    pub connections: ConnectionPools,
    /// The size of each connection's page cache, in KiB. It is allocated as it fills. That of a busy reader grows beyond this.
    pub cache_kib: u32,
    /// The most reader connections. They open on demand, and further reads wait. With three or more, long reads always leave one for
    /// short reads.
    pub readers_max: usize,
    /// Prepared statements each connection keeps, least recently used first out (about 2.3 KB each).
    pub statements_cached: usize,
    pub limits: Limits,
    /// The limit on uncommitted transaction bytes, at which [`crate::Owner::execute`] refuses more.
    pub overlay_bytes_max: usize,
    /// How long a `Restart` or `Truncate` checkpoint waits for readers. Writes wait as long.
    pub checkpoint_wait: Duration,
    /// Set while a release before 0.4.0 may write to the database. New indexes, generated columns and `CHECK`s then store the
    /// uncorrected results of SQL functions, as that release does.
    pub has_older_writers: Arc<AtomicBool>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            budget: Arc::default(),
            patterns: Patterns::default(),
            connections: ConnectionPools::default(),
            cache_kib: 4096,
            readers_max: 8,
            statements_cached: 64,
            limits: Limits::default(),
            // A transaction of the largest size leaves room for another.
            overlay_bytes_max: 2 * TRANSACTION_BYTES_MAX,
            checkpoint_wait: Duration::from_millis(30),
            has_older_writers: Arc::default(),
        }
    }
}

/// Limits that SQLite enforces on statements (`sqlite3_limit`). Each is clamped to its compile-time maximum.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Limits {
    /// Bytes of a string, a blob or a row.
    pub length: u32,
    /// Bytes of the text of one statement.
    pub sql_length: u32,
    /// Columns of a table, an index, a result, a SET clause.
    pub columns: u32,
    pub expr_depth: u32,
    pub compound_select: u32,
    /// Instructions of one compiled statement.
    pub vdbe_ops: u32,
    pub function_args: u32,
    /// Bytes of a LIKE or GLOB pattern.
    pub like_pattern_length: u32,
    /// Highest parameter number.
    pub variables: u32,
    pub trigger_depth: u32,
    /// Refuse what D1 refuses and libSQL runs, such as most PRAGMAs, `VACUUM` and `ALTER COLUMN`.
    pub as_d1: bool,
}

impl Default for Limits {
    /// These are SQLite's defaults, with two exceptions. `length` is lower, because a value takes several times its length in
    /// memory. `sql_length` is SQLite's former default, because compiling has no deadline and long values belong in parameters.
    fn default() -> Self {
        Self {
            length: 64 << 20,
            sql_length: 1_000_000,
            columns: 2000,
            expr_depth: 1000,
            compound_select: 500,
            vdbe_ops: 250_000_000,
            function_args: 127,
            like_pattern_length: 50_000,
            variables: 32_766,
            trigger_depth: 1000,
            as_d1: false,
        }
    }
}

impl Limits {
    /// Returns [`Limits::sql_length`] for an imported SQL file. It is higher, to fit the largest blob as a hex literal.
    pub(crate) fn script_sql_length(&self) -> u32 {
        self.length
            .saturating_mul(2)
            .saturating_add(self.sql_length)
    }

    /// The limits of Cloudflare's D1 as its engine sets them, for parity tests.
    pub fn strict_d1() -> Self {
        Self {
            length: 4 << 20,
            sql_length: 100_000,
            columns: 100,
            expr_depth: 100,
            compound_select: 5,
            vdbe_ops: 25_000,
            function_args: 127,
            like_pattern_length: 50,
            variables: 100,
            trigger_depth: 10,
            as_d1: true,
        }
    }
}
