//! A read transaction that stays open from one call to the next.
//!
//! It has a reader of its own and sees one state, that of the first statement. The owner goes on meanwhile, but the WAL
//! cannot start over while it lives.
//!
//! Its client may want to write after all. Then the owner begins a transaction on the same state and first repeats the
//! savepoints that were set here ([`Pinned::savepoints`]).

use std::sync::Arc;

use tidemark_protocol::render::ResultSink;
use tidemark_protocol::{Position, Statement};

use crate::control::Control;
use crate::database::{Database, read_error, run_on};
use crate::error::{EngineError, ReadError};
use crate::read_queue::ReadPermit;
use crate::readers::Reader;

/// Statements about savepoints that are kept to be repeated. What comes behind them is the owner's to run.
const SAVEPOINTS_MAX: usize = 1000;

/// See the module.
#[derive(Debug)]
pub struct Pinned {
    /// There until it is dropped.
    reader: Option<Reader>,
    database: Arc<Database>,
    has_answered: bool,
    savepoints: Vec<Statement>,
}

impl Pinned {
    /// Begins one.
    pub fn begin(database: &Arc<Database>) -> Result<Self, EngineError> {
        let mut reader = database.readers().detach(database.shared())?;
        reader.forget();
        reader.sql.take_savepoint();
        reader.sql.begin_read()?;
        Ok(Self {
            reader: Some(reader),
            database: Arc::clone(database),
            has_answered: false,
            savepoints: Vec::new(),
        })
    }

    /// The state that its client has seen. `None`: it knows of none yet.
    pub fn position(&self) -> Option<Position> {
        let reader = self.reader.as_ref().filter(|_| self.has_answered);
        reader.and_then(Reader::position)
    }

    /// Whether a statement was answered, be it with SQLite's refusal.
    pub fn has_answered(&self) -> bool {
        self.has_answered
    }

    /// The statements that set savepoints, released them or went back to them, in their order.
    pub fn savepoints(&self) -> &[Statement] {
        &self.savepoints
    }

    /// Runs statements that read, savepoints among them. Whatever fails, the transaction stays open.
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
        let control = Control::until(permit.until());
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
        let damaged = ReadError::Damaged {
            database: shared.id,
        };
        let (Some(reader), Some(newest)) = (&mut self.reader, shared.position()) else {
            return Err(damaged);
        };
        if self.savepoints.len() >= SAVEPOINTS_MAX {
            return Err(ReadError::NotReadOnly { statement: 0 });
        }
        let ran = run_on(reader, shared, permit, statements, (control, true), sink);
        let has_set = reader.sql.take_savepoint();
        match ran {
            Ok(()) => {
                self.has_answered = true;
                if has_set {
                    self.savepoints.extend_from_slice(statements);
                }
                // Statements that touched no page are true at any position.
                Ok(reader.position().unwrap_or(newest))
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

impl Drop for Pinned {
    fn drop(&mut self) {
        let Some(mut reader) = self.reader.take().filter(|_| !std::thread::panicking()) else {
            return;
        };
        let sql = &mut reader.sql;
        // One that cannot be brought to rest is closed.
        if sql.roll_back().and_then(|()| sql.switch_back()).is_ok() && !sql.has_other_like() {
            let readers_max = self.database.shared().options.readers_max;
            self.database.readers().attach(reader, readers_max);
        }
    }
}
