//! Exports one applied state of a database as SQL text.
//!
//! An export runs in a read transaction on its own connection. Reads and writes do not wait for it, but the WAL cannot start
//! over until it ends.

mod dump;
mod file;
pub(crate) mod modules;
mod plan;
mod schema;
mod search_indexes;

use std::ffi::CString;
use std::time::Instant;

use tidemark_protocol::dump::{DumpOptions, DumpOutput};
use tidemark_protocol::render::ResultSink;
use tidemark_protocol::{Position, Rules, Statement, Value, ValueRef};

use self::dump::Dump;
pub use self::file::{FileError, SqliteFile};
pub(crate) use self::plan::KEEP_HIGHEST;
use self::schema::SchemaReader;
use crate::database::{Database, read_error};
use crate::error::{ExportError, ReadError};
use crate::ffi::{Code, Connection, Prepared};
use crate::read::readers::Reader;
use crate::sql::run_control::Control;
use crate::sql::{Access, RunError, RunOptions, Sql, Texts, engine_error, failure};

impl Database {
    /// Writes the database as SQL to `output`, and returns the exported position. Fails if `output` is closed or the deadline passes.
    /// The deadline does not interrupt a blocked `output`, which needs its own timeout.
    pub fn export(
        &self,
        options: &DumpOptions,
        deadline: Instant,
        output: DumpOutput,
    ) -> Result<Position, ExportError> {
        self.export_for(false, options, deadline, output)
    }

    /// Like [`Self::export`]. With `hides_traces`, the search indexes in it keep nothing of deleted rows.
    pub fn export_for(
        &self,
        hides_traces: bool,
        options: &DumpOptions,
        deadline: Instant,
        output: DumpOutput,
    ) -> Result<Position, ExportError> {
        let damaged = || self.shared().damaged_error();
        self.position().ok_or_else(damaged)?;
        let shared = self.shared();
        let control = Control::until(deadline);
        let failed = |error| read_error(error, shared, &control);
        let mut reader = Reader::open(shared).map_err(|error| failed(RunError::Storage(error)))?;
        let position = reader.pin_and_load_schema(&control).map_err(failed)?;
        dump(
            &mut reader.sql,
            (options, hides_traces),
            &control,
            output,
            failed,
        )?;
        if shared.is_damaged() {
            return Err(damaged().into());
        }
        Ok(position)
    }
}

/// Dumps the database in one read transaction, which is left open.
fn dump(
    sql: &mut Sql,
    (options, hides_traces): (&DumpOptions, bool),
    control: &Control,
    output: DumpOutput,
    failed: impl Fn(RunError) -> ReadError,
) -> Result<(), ExportError> {
    sql.begin_read().map_err(ReadError::from)?;
    let mut schema = SchemaReader::default();
    read(sql, &SchemaReader::statements(), control, &mut schema).map_err(&failed)?;
    let edited = schema.edit_definitions(|it| sql.keeping_names(it, options.tables.is_empty()));
    edited.map_err(&failed)?;
    let mut literal = RealParser::new(sql)?;
    let plan = schema.finish(options, sql.connection().old_groups())?;
    if hides_traces {
        let connection = sql.connection();
        let doing = "copy a search index without the traces of deleted rows";
        write_temporary(connection, &plan.clean_copies)
            .map_err(|code| failed(failure(connection, code, None, 0, doing)))?;
    }
    let mut dump = Dump::new(plan, output, |text: &str| literal.read(text));
    let statements = dump.statements();
    if !statements.is_empty() {
        let ran = read(sql, &statements, control, &mut dump);
        if dump.is_output_closed() {
            return Err(ExportError::Unwanted);
        }
        ran.map_err(failed)?;
    }
    if dump.finish() {
        Ok(())
    } else {
        Err(ExportError::Unwanted)
    }
}

/// Runs statements that write only to `temp`, on a reader that is closed afterwards.
fn write_temporary(connection: &Connection, statements: &[String]) -> Result<(), Code> {
    connection.run_internal(c"PRAGMA query_only=0")?;
    connection.protect_shadow_tables(false)?;
    for sql in statements {
        let sql = CString::new(&**sql).map_err(|_| Code(Code::ERROR))?;
        connection.with_internal_functions(|| connection.run_internal(&sql))?;
    }
    connection.run_internal(c"PRAGMA query_only=1")
}

/// Runs statements in the read transaction that is open.
fn read<S: ResultSink>(
    sql: &mut Sql,
    statements: &[Statement],
    control: &Control,
    sink: &mut S,
) -> Result<(), RunError> {
    let options = RunOptions::new(Access::Read, Rules::Request, control);
    sql.run(Texts::of(statements), options, sink).map(|_| ())
}

/// Parses numbers with SQLite's own parser, whose result is sometimes one bit off the correctly rounded double.
struct RealParser {
    cast: Prepared,
}

impl RealParser {
    fn new(sql: &Sql) -> Result<Self, ReadError> {
        let connection = sql.connection();
        let compiled = connection.prepare_internal(c"SELECT CAST(?1 AS REAL)");
        let cast = compiled
            .map_err(|code| ReadError::from(engine_error(connection, code, "read numbers")))?;
        Ok(Self { cast })
    }

    fn read(&mut self, text: &str) -> Option<f64> {
        let value = [Value::Text(text.to_owned())];
        let mut bound = self.cast.bind(&value).ok()?;
        bound.step().ok()?;
        match bound.column(0) {
            ValueRef::Real(real) => Some(real),
            ValueRef::Null | ValueRef::Integer(_) | ValueRef::Text(_) | ValueRef::Blob(_) => None,
        }
    }
}
