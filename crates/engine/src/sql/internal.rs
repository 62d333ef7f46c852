//! Internal statements such as BEGIN and COMMIT. Each is prepared once per connection, and skips the authorizer and limits.

use std::ffi::CStr;

use super::errors::{engine_error, failure};
use super::schema::SchemaChange;
use super::{RunError, Sql};
use crate::error::EngineError;
use crate::ffi::{Code, Connection, Prepared};
use crate::sabotage;

impl Sql {
    /// Opens a transaction that takes its snapshot with the first statement that reads.
    pub(crate) fn begin_read(&mut self) -> Result<(), EngineError> {
        let cached = &mut self.begin_read;
        run_cached(
            &self.connection,
            cached,
            c"BEGIN",
            "begin a read transaction",
        )
    }

    pub(crate) fn begin_write(&mut self) -> Result<(), EngineError> {
        let cached = &mut self.begin_write;
        run_cached(
            &self.connection,
            cached,
            c"BEGIN IMMEDIATE",
            "begin a write transaction",
        )
    }

    /// Commits. A violated deferred constraint is reported as an error of `statement`.
    pub(crate) fn commit(&mut self, statement: usize) -> Result<(), RunError> {
        let cached = &mut self.commit;
        let result = with_cached(&self.connection, cached, c"COMMIT", Prepared::run_to_end);
        result.map_err(|code| failure(&self.connection, code, None, statement, "commit"))?;
        self.commit_schema_change();
        Ok(())
    }

    /// Rolls back whatever is open. An open transaction that cannot be rolled back is fatal.
    pub(crate) fn roll_back(&mut self) -> Result<(), EngineError> {
        if sabotage::keeps_schema_after_rollback() {
            self.schema_change = SchemaChange::None;
        }
        if self.connection.is_autocommit() {
            // SQLite did so itself. If FTS5 was reading at that moment, the snapshot remains until another transaction ends.
            if !self.connection.has_snapshot() {
                return Ok(());
            }
            self.begin_read()?;
        }
        let cached = &mut self.rollback;
        run_cached(&self.connection, cached, c"ROLLBACK", "roll back")
    }

    /// Returns the database's page count, including this connection's uncommitted changes.
    pub(crate) fn page_count(&mut self) -> Result<u32, EngineError> {
        if let Some(pages) = self.connection.page_count() {
            return Ok(pages);
        }
        let cached = &mut self.page_count;
        let pages = integer(
            &self.connection,
            cached,
            c"PRAGMA page_count",
            "count pages",
        )?;
        Ok(u32::try_from(pages).unwrap_or(u32::MAX))
    }

    pub(super) fn schema_version(&mut self) -> Result<u64, EngineError> {
        let cached = &mut self.schema_version;
        integer(
            &self.connection,
            cached,
            c"PRAGMA schema_version",
            "read the schema's version",
        )
    }

    /// Makes SQLite load the schema if it has dropped it, or if the schema version differs. On a reader, this takes the snapshot.
    pub(super) fn read_schema(&self) {
        // Ignore errors: the client's statement hits them too.
        let _ = self
            .connection
            .run_internal(c"SELECT 1 FROM sqlite_schema LIMIT 0");
    }

    /// Runs `work` in a savepoint. Keeps its changes only if it succeeds and `to_keep` is set.
    pub(super) fn in_savepoint<R>(
        &mut self,
        to_keep: bool,
        work: impl FnOnce(&mut Self) -> Result<R, RunError>,
    ) -> Result<R, RunError> {
        let run = |sql: &Self, statement| {
            let done = sql.connection.run_internal(statement);
            let doing = "keep a savepoint around a statement";
            done.map_err(|code| RunError::Storage(engine_error(&sql.connection, code, doing)))
        };
        run(self, c"SAVEPOINT tidemark_statement")?;
        let result = work(self);
        // Some failures end the whole transaction.
        if !self.connection.is_autocommit() {
            if !to_keep || result.is_err() {
                run(self, c"ROLLBACK TO tidemark_statement")?;
                self.undo_schema_change();
            }
            run(self, c"RELEASE tidemark_statement")?;
        }
        result
    }
}

/// Runs a statement of our own, compiled once.
fn run_cached(
    connection: &Connection,
    cached: &mut Option<Prepared>,
    sql: &CStr,
    doing: &'static str,
) -> Result<(), EngineError> {
    with_cached(connection, cached, sql, Prepared::run_to_end)
        .map_err(|code| engine_error(connection, code, doing))
}

fn integer(
    connection: &Connection,
    cached: &mut Option<Prepared>,
    sql: &CStr,
    doing: &'static str,
) -> Result<u64, EngineError> {
    let read = |prepared: &mut Prepared| {
        let step = prepared.step();
        let value = prepared.integer(0);
        prepared.reset();
        step.map(|_| u64::try_from(value).unwrap_or(0))
    };
    with_cached(connection, cached, sql, read).map_err(|code| engine_error(connection, code, doing))
}

fn with_cached<R>(
    connection: &Connection,
    cached: &mut Option<Prepared>,
    sql: &CStr,
    work: impl FnOnce(&mut Prepared) -> Result<R, Code>,
) -> Result<R, Code> {
    connection.internally(|| {
        let prepared = match cached {
            Some(prepared) => prepared,
            None => cached.insert(connection.prepare_internal(sql)?),
        };
        work(prepared)
    })
}
