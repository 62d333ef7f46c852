//! A client's read-only transaction that spans several requests.
//!
//! It keeps one read connection, on the snapshot of its first statement. Writes continue, but the WAL cannot restart until it ends.
//!
//! If the client then writes, the transaction moves to the writing connection, which first replays [`PinnedRead::savepoints`].
//! Its [`ReadSet`] tells whether it may, if others have committed meanwhile.

use std::sync::Arc;
use std::time::Instant;

use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::render::ResultSink;
use tidemark_protocol::sql::{Verb, head, statements};
use tidemark_protocol::{Position, Statement};

use crate::database::{Database, read_error, run_on};
use crate::error::ReadError;
use crate::read::read_queue::ReadPermit;
use crate::read::read_set::{Conflict, ReadSet};
use crate::read::readers::Reader;
use crate::sql::run_control::Control;

/// The most savepoint statements kept for replay. After that, the transaction moves to the writing connection.
const SAVEPOINTS_MAX: usize = 1000;

#[derive(Debug)]
pub struct PinnedRead {
    /// `None` only during drop.
    reader: Option<Reader>,
    database: Arc<Database>,
    has_answered: bool,
    is_tracked: bool,
    savepoints: Vec<Statement>,
}

impl PinnedRead {
    pub fn begin(database: &Arc<Database>) -> Result<Self, ReadError> {
        let mut reader = database.readers.detach(database.shared())?;
        // The caller asks for the size of the schema before the first statement.
        let control = Control::until(Instant::now());
        let loaded = reader.pin_and_load_schema(&control);
        loaded.map_err(|error| read_error(error, database.shared(), &control))?;
        reader.wal().unpin();
        reader.sql.take_savepoint_flag();
        reader.sql.forget_header_reads();
        reader.sql.begin_read()?;
        Ok(Self {
            reader: Some(reader),
            database: Arc::clone(database),
            has_answered: false,
            is_tracked: false,
            savepoints: Vec::new(),
        })
    }

    /// Returns the position that the client has seen, if it has seen one.
    pub fn position(&self) -> Option<Position> {
        let reader = self.reader.as_ref().filter(|_| self.has_answered);
        Some(reader?.wal().pinned()?.position)
    }

    /// Notes the pages that the transaction reads, at the cost of an empty page cache. Call this before its first statement.
    pub fn track(&mut self) {
        self.is_tracked = true;
    }

    /// Returns what the transaction has read, if the client has seen any state. Statements that failed count too.
    pub fn read_set(&self) -> Option<ReadSet> {
        let (position, reader) = (self.position()?, self.reader.as_ref()?);
        let pages = match reader.sql.has_read_header() {
            true => Err(Conflict::Header),
            false => reader.wal().pages_read(),
        };
        Some(ReadSet { position, pages })
    }

    /// Returns the memory of its reader's schema.
    pub fn schema_bytes(&self) -> usize {
        self.reader
            .as_ref()
            .map_or(0, |it| it.sql.connection().schema_bytes())
    }

    /// Whether a statement was answered, even if with an SQL error.
    pub fn has_answered(&self) -> bool {
        self.has_answered
    }

    /// Returns the SAVEPOINT, RELEASE and ROLLBACK TO statements so far, in order.
    pub fn savepoints(&self) -> &[Statement] {
        &self.savepoints
    }

    /// Runs read-only statements, which may use savepoints. The transaction stays open after any failure.
    pub fn read<S: ResultSink>(
        &mut self,
        statements: &[Statement],
        control: &Control,
        sink: &mut S,
    ) -> Result<Position, ReadError> {
        self.read_for(None, statements, control, sink)
    }

    /// Reads under a permit: see [`Database::queue_read`].
    pub fn read_in<S: ResultSink>(
        &mut self,
        permit: &ReadPermit,
        statements: &[Statement],
        sink: &mut S,
    ) -> Result<Position, ReadError> {
        let control = Control::until(permit.until);
        self.read_for(Some(permit), statements, &control, sink)
    }

    fn read_for<S: ResultSink>(
        &mut self,
        permit: Option<&ReadPermit>,
        statements: &[Statement],
        control: &Control,
        sink: &mut S,
    ) -> Result<Position, ReadError> {
        let shared = self.database.shared();
        let (Some(reader), Some(_)) = (&mut self.reader, shared.position()) else {
            return Err(shared.damaged_error());
        };
        if self.savepoints.len() >= SAVEPOINTS_MAX {
            return Err(ReadError::NotReadOnly { statement: 0 });
        }
        // Do not interrupt savepoint statements: SQLite may report that after they took effect, and the caller would retry.
        let unlimited;
        let (permit, control) = if statements.iter().all(is_about_savepoint) {
            unlimited = Control::until(Instant::now() + DEADLINE_MAX);
            (None, &unlimited)
        } else {
            (permit, control)
        };
        let pinned = reader.wal().pinned();
        let pinned = match pinned {
            Some(pinned) => Ok(pinned.position),
            None => reader.pin_and_load_schema(control).inspect(|_| {
                if self.is_tracked {
                    reader.wal().track_transaction();
                }
            }),
        };
        let ran = pinned.and_then(|position| {
            run_on(reader, shared, permit, statements, (control, true), sink).map(|()| position)
        });
        // As in SQLite, a transaction has no snapshot until a statement reads.
        if !reader.wal().was_read() {
            reader.wal().unpin();
        }
        reader.sql.connection().reserve_or_empty_cache();
        let has_set = reader.sql.take_savepoint_flag();
        match ran {
            Ok(position) => {
                self.has_answered = true;
                if has_set {
                    self.savepoints.extend_from_slice(statements);
                }
                Ok(position)
            }
            Err(error) => {
                sink.reset();
                let error = read_error(error, shared, control);
                self.has_answered |= matches!(error, ReadError::Sql(_) | ReadError::Answer(_));
                Err(error)
            }
        }
    }
}

/// Whether the SQL is a single SAVEPOINT, RELEASE or ROLLBACK statement.
fn is_about_savepoint(statement: &Statement) -> bool {
    let verb = head(&statement.sql).action();
    (verb.is_about_savepoint() || verb == Verb::Rollback) && statements(&statement.sql).count() == 1
}

impl Drop for PinnedRead {
    fn drop(&mut self) {
        let Some(mut reader) = self.reader.take().filter(|_| !std::thread::panicking()) else {
            return;
        };
        let sql = &mut reader.sql;
        // A reader that cannot be reset is closed.
        if sql.roll_back().and_then(|()| sql.reset_settings()).is_ok() {
            reader.wal().unpin();
            self.database.readers.attach(reader, self.database.shared());
        }
    }
}
