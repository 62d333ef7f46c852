//! Connections that belong to the node, and serve all its databases that have the same schema.
//!
//! A connection takes ten times the memory of an open database, and opening one costs more than a short request. So a small database
//! that is not busy borrows a *shared* connection for one transaction. All other work runs on a *private* connection.
//!
//! A shared connection must carry nothing from one database to the next:
//!
//! | what a connection keeps | why that is harmless |
//! |---|---|
//! | the parsed schema, and compiled statements | They depend only on [`PoolKey`], and no statement that changes a schema runs here. |
//! | cached pages | The first transaction after a switch drops them. |
//! | statistics, and the state of virtual tables and vector indexes | A database that has any of these shares nothing. |
//! | settings and temporary objects | Only queries and changes of rows run here, for clients with the default settings. |
//! | the other counters, and bound values | They are reset after each request. Under D1's limits counters stay, so nothing is shared. |
//! | what `pragma_` tables, `changes()` and `fts5_locale()` show | The request fails here, and starts over on a private connection. |
//!
//! The table `sqlite_stmt` would show the statements of other databases. It is not compiled in, which a test checks.
//!
//! A private connection never becomes a shared one, and a shared one that is in any doubt is closed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tidemark_host::DiskPath;
use tidemark_protocol::render::ResultSink;
use tidemark_protocol::sql::{Verb, head};
use tidemark_protocol::{PAGE_SIZE, PageNo, Seq, Statement};
use tidemark_rows::SchemaRow;

use crate::error::EngineError;
use crate::ffi::{AnyWal, Connection};
use crate::files::hash::Change;
use crate::options::{Limits, SMALL_BYTES_MAX};
use crate::read::snapshot::Snapshot;
use crate::sabotage;
use crate::sql::authorizer::pragmas::SETTINGS;
use crate::sql::{Access, Sql};
use crate::state::idle::LastUse;
use crate::state::shared::Shared;

/// The most idle connections of one schema, for reads and for writes each.
const IDLE_MAX: usize = 16;
/// A schema with more pages is not shared, because comparing it would hold up a short read.
const SCHEMA_PAGES_MAX: usize = 64;
/// An apply of more pages than this is assumed to change the schema, so that readers do not wait for the comparison.
const COMPARED_PAGES_MAX: usize = 1024;
/// The parts of the file header that SQLite keeps with a connection or its schema. The others count changes and pages, or belong to the
/// application.
pub(crate) const HEADER_FIELDS: [Range<usize>; 4] = [16..24, 40..60, 64..68, 72..92];

/// The shared connections of a node. Clones refer to the same ones.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("ConnectionPools")]
pub struct ConnectionPools(Arc<Mutex<BTreeMap<PoolKey, Weak<ConnectionPool>>>>);

/// What two databases must have in common to share connections.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct PoolKey {
    /// The SHA-256 of [`HEADER_FIELDS`] and of all rows of `sqlite_schema`, root pages included. No tenant can forge it.
    schema: [u8; 32],
    limits: Limits,
    /// The directory for temporary files.
    directory: Option<DiskPath>,
}

/// The idle connections of one schema. They close with the last database that has it.
#[derive(Debug)]
pub(crate) struct ConnectionPool {
    pools: ConnectionPools,
    key: PoolKey,
    /// Indexed by [`Access`].
    idle: Mutex<[Vec<Sql>; 2]>,
    last_use: LastUse,
}

/// The schema of one database.
#[derive(Debug)]
pub(crate) struct KnownSchema {
    /// The pages from which it was read, in order.
    pages: Vec<PageNo>,
    /// `None` if the schema cannot be shared.
    pool: Option<Arc<ConnectionPool>>,
}

/// Returns a snapshot of the applied state and its schema, unless the request should run on a private connection. `uses` belongs to the
/// database's readers or its owner.
pub(crate) fn schema_to_share(
    shared: &Arc<Shared>,
    uses: &LastUse,
    statements: &[Statement],
    sink: &mut impl ResultSink,
) -> Option<(Snapshot, Arc<KnownSchema>)> {
    let options = &shared.options;
    let has_settings = sink.connection().is_some_and(|state| {
        let mut all = SETTINGS.iter();
        !state.settings.is_empty()
            && all.any(|it| it.affects_sql && state.settings.contains_key(it.name))
    });
    if has_settings
        || options.budget.are_schemas_too_large()
        || options.limits.as_d1
        || shared.id.is_internal()
        || !statements.iter().all(is_plain)
    {
        return None;
    }
    // A private connection keeps its page cache, which pays for a database that is busy or large.
    let is_large = u64::from(shared.pages()) * PAGE_SIZE as u64 > SMALL_BYTES_MAX;
    if (uses.count_and_check_busy(&options.budget) || is_large)
        && Connection::has_room_for_private(&options.budget)
    {
        return None;
    }
    // The readers of an empty database may see a branch view, which has another schema.
    let snapshot = Snapshot::take(shared)
        .ok()
        .filter(|it| it.position().seq != Seq::ZERO)?;
    let schema = shared.schema(snapshot.info().version, || {
        KnownSchema::read(shared, &snapshot)
    })?;
    Some((snapshot, schema))
}

/// Whether a text is a single statement that reads or changes rows.
fn is_plain(statement: &Statement) -> bool {
    let verb = head(&statement.sql).action();
    (verb == Verb::Select || verb.changes_rows()) && Sql::is_single(std::slice::from_ref(statement))
}

impl KnownSchema {
    fn read(shared: &Shared, snapshot: &Snapshot) -> Option<Self> {
        let (mut digest, mut first) = (Sha256::new(), [0; PAGE_SIZE]);
        snapshot.read(PageNo(1), &mut first).ok()?;
        HEADER_FIELDS
            .into_iter()
            .for_each(|field| digest.update(&first[field]));
        let mut has_state = false;
        let pages = snapshot.read_schema(SCHEMA_PAGES_MAX, &mut |row| {
            has_state |= has_state_in_connections(row);
            if !sabotage::ignores_schema_rows() {
                digest.update(row.record.len().to_le_bytes());
                digest.update(row.record);
            }
        });
        let key = PoolKey {
            schema: digest.finalize().into(),
            limits: shared.options.limits,
            directory: shared.path.parent(),
        };
        Some(Self {
            pool: (pages.is_ok() && !has_state).then(|| shared.options.connections.pool(key)),
            pages: pages.unwrap_or_else(|_| vec![PageNo(1)]),
        })
    }

    pub(crate) fn may_be_changed_by<'c>(
        &self,
        changes: impl IntoIterator<Item = &'c Change>,
    ) -> bool {
        let written = changes.into_iter().flat_map(|change| &change.pages);
        written.enumerate().any(|(count, (page, _))| {
            count >= COMPARED_PAGES_MAX || self.pages.binary_search(page).is_ok()
        })
    }

    /// Returns the pool of this schema, if another open database has it too.
    pub(crate) fn pool(&self) -> Option<&ConnectionPool> {
        self.pool
            .as_ref()
            .filter(|it| Arc::strong_count(it) > 1)
            .map(|it| &**it)
    }
}

/// Whether SQLite keeps some of an object's content with each connection. libSQL's own tables describe vector indexes.
fn has_state_in_connections(row: &SchemaRow<'_>) -> bool {
    let begins = |start: &[u8]| {
        row.name
            .get(..start.len())
            .is_some_and(|it| it.eq_ignore_ascii_case(start))
    };
    row.is_virtual_table || begins(b"sqlite_stat") || begins(b"libsql_")
}

impl ConnectionPools {
    fn pool(&self, key: PoolKey) -> Arc<ConnectionPool> {
        let mut pools = self.0.lock();
        pools.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let pool = Arc::new(ConnectionPool {
                pools: self.clone(),
                key: key.clone(),
                idle: Mutex::default(),
                last_use: LastUse::default(),
            });
            pools.insert(key, Arc::downgrade(&pool));
            pool
        })
    }

    /// Closes the connections of the schemas that were not used since the scan before `scan`.
    pub(crate) fn close_unused(&self, scan: u64) {
        let pools = Vec::from_iter(self.0.lock().values().cloned());
        for pool in pools.iter().filter_map(Weak::upgrade) {
            if pool.last_use.get().is_some_and(|used_at| used_at < scan) {
                let _closed_without_the_lock = std::mem::take(&mut *pool.idle.lock());
            }
        }
    }
}

impl ConnectionPool {
    /// Takes or opens a connection to `wal`, whose state must have this pool's schema until the connection is given back.
    pub(crate) fn take(
        &self,
        shared: &Shared,
        wal: AnyWal,
        access: Access,
    ) -> Result<Sql, EngineError> {
        self.last_use.note(&shared.options.budget);
        let idle = self.idle.lock()[access as usize].pop();
        if let Some(mut sql) = idle {
            sql.connection_mut().attach(wal, shared.id);
            return Ok(sql);
        }
        let mut sql = shared.connect(wal)?;
        sql.connection().share();
        if access == Access::Read {
            sql.set_read_only()?;
        }
        Ok(sql)
    }

    /// Keeps a connection whose request has ended without a failure of the storage, if the node has memory for it.
    pub(crate) fn give_back(&self, sql: Sql, access: Access) {
        let connection = sql.connection();
        connection.reserve_or_empty_cache();
        if sql.is_idle()
            && !connection.has_refused_as_shared()
            && connection.detach()
            && connection.may_stay_open()
        {
            let idle = &mut self.idle.lock()[access as usize];
            if idle.len() < IDLE_MAX {
                idle.push(sql);
            }
        }
    }
}

impl Drop for ConnectionPool {
    fn drop(&mut self) {
        let mut pools = self.pools.0.lock();
        // A new pool may have taken the key already.
        if pools
            .get(&self.key)
            .is_some_and(|it| it.strong_count() == 0)
        {
            pools.remove(&self.key);
        }
    }
}
