//! A compiled statement: binding, stepping, reading columns, counters.

use std::ffi::{CStr, c_char, c_int, c_uchar};
use std::marker::PhantomData;
use std::sync::Arc;

use tidemark_libsql as c;
use tidemark_protocol::sql::skip_to_statement;
use tidemark_protocol::{Value, ValueRef};

use super::connection::Context;
use super::result_code::Code;
use crate::sql::authorizer::StatementFacts;

const UTF8: c_uchar = 1;
const _: () = assert!(c::SQLITE_UTF8 == UTF8 as i32);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    Row,
    Done,
}

/// A compiled statement. Finalised when dropped.
#[derive(Debug)]
pub(crate) struct Prepared {
    pub(super) raw: *mut c::sqlite3_stmt,
    /// The callbacks' context: a statement may outlive its connection's handle.
    context: Arc<Context>,
    /// Boxed: each request moves its statement out of the cache and back.
    facts: Box<StatementFacts>,
}

// SAFETY: statements stay beside their connection in `Sql` and move with it; see `Connection`.
unsafe impl Send for Prepared {}

impl Prepared {
    /// # Safety
    /// `raw` is a statement that nobody else has.
    pub(super) unsafe fn new(raw: *mut c::sqlite3_stmt, context: Arc<Context>) -> Self {
        Self {
            raw,
            context,
            facts: Box::default(),
        }
    }

    /// Adds the facts that the authorizer noted.
    pub(crate) fn with(mut self, facts: StatementFacts) -> Self {
        *self.facts = facts;
        self
    }

    /// Returns the facts that the authorizer collected when the statement was first compiled.
    pub(crate) fn facts(&self) -> &StatementFacts {
        &self.facts
    }

    pub(crate) fn facts_mut(&mut self) -> &mut StatementFacts {
        &mut self.facts
    }

    /// Whether the statement cannot write. An EXPLAIN never writes.
    pub(crate) fn is_read_only(&self) -> bool {
        // SAFETY: the statement is alive.
        unsafe {
            c::sqlite3_stmt_readonly(self.raw) != 0 || c::sqlite3_stmt_isexplain(self.raw) != 0
        }
    }

    /// Whether the statement runs only for its effect: it has no result columns and is not a PRAGMA. Such a statement may write even
    /// if SQLite reports it as read-only: `DROP TRIGGER IF EXISTS` is read-only on a stale snapshot that lacks the trigger.
    pub(crate) fn is_command(&self) -> bool {
        self.column_count() == 0 && !self.facts.pragma
    }

    /// Whether the statement is an EXPLAIN or EXPLAIN QUERY PLAN.
    pub(crate) fn is_explain(&self) -> bool {
        // SAFETY: the statement is alive.
        unsafe { c::sqlite3_stmt_isexplain(self.raw) != 0 }
    }

    /// Returns the name of the 0-based parameter, including its prefix character, or `None` for `?`.
    pub(crate) fn parameter_name(&self, parameter: usize) -> Option<&str> {
        let parameter = c_int::try_from(parameter + 1).ok()?;
        // SAFETY: the statement is alive, and the name as long as it is.
        unsafe { text(c::sqlite3_bind_parameter_name(self.raw, parameter)) }
    }

    /// The type that a table declares for a result column, if it is a column of a table.
    pub(crate) fn column_type(&self, column: usize) -> Option<&str> {
        let column = c_int::try_from(column).ok()?;
        // SAFETY: the statement is alive; the text stays valid as long as a column's name.
        unsafe { text(c::sqlite3_column_decltype(self.raw, column)) }
    }

    /// The table and the column that a result column comes from, unless it is an expression.
    pub(crate) fn column_origin(&self, column: usize) -> Option<(&str, &str)> {
        let column = c_int::try_from(column).ok()?;
        // SAFETY: the statement is alive; the texts stay valid as long as a column's name.
        unsafe {
            text(c::sqlite3_column_table_name(self.raw, column))
                .zip(text(c::sqlite3_column_origin_name(self.raw, column)))
        }
    }

    /// Returns the statement's SQL.
    pub(crate) fn sql(&self) -> &str {
        // SAFETY: the statement is alive, and its text stays until it is stepped, which needs `&mut self`.
        unsafe { text(c::sqlite3_sql(self.raw)) }.unwrap_or_default()
    }

    /// Whether the SQL begins with INSERT or REPLACE. An INSERT after WITH is not recognised.
    pub(crate) fn begins_with_insert(&self) -> bool {
        let sql = skip_to_statement(self.sql()).as_bytes();
        let begins = |word: &[u8]| {
            let begun = sql.get(..word.len());
            begun.is_some_and(|begun| begun.eq_ignore_ascii_case(word))
        };
        begins(b"INSERT") || begins(b"REPLACE")
    }

    /// Rows that the last INSERT, UPDATE or DELETE of its connection changed itself, without triggers and cascades.
    pub(crate) fn changes(&self) -> i64 {
        // SAFETY: the statement is alive, and its connection with it.
        unsafe { c::sqlite3_changes64(c::sqlite3_db_handle(self.raw)) }
    }

    pub(crate) fn parameter_count(&self) -> usize {
        // SAFETY: the statement is alive.
        usize::try_from(unsafe { c::sqlite3_bind_parameter_count(self.raw) }).unwrap_or(0)
    }

    /// Binds `values` to all parameters, by position. They are borrowed until the returned guard is dropped, because SQLite reads
    /// texts and blobs in place.
    pub(crate) fn bind<'run>(&'run mut self, values: &'run [Value]) -> Result<Bound<'run>, Code> {
        self.context.begin_statement();
        let bound = Bound {
            statement: self,
            _lent: PhantomData,
        };
        for (index, value) in (1..).zip(values) {
            bound.statement.bind_one(index, value)?;
        }
        Ok(bound)
    }

    fn bind_one(&self, index: c_int, value: &Value) -> Result<(), Code> {
        // SAFETY: the statement is alive and was reset. The bytes stay in place until `Bound`, which
        // borrows them, clears all bindings; that is what SQLITE_STATIC (a null destructor) needs.
        Code::check(unsafe {
            match value {
                Value::Null => c::sqlite3_bind_null(self.raw, index),
                Value::Integer(integer) => c::sqlite3_bind_int64(self.raw, index, *integer),
                Value::Real(real) => c::sqlite3_bind_double(self.raw, index, *real),
                Value::Text(text) => c::sqlite3_bind_text64(
                    self.raw,
                    index,
                    text.as_ptr().cast(),
                    text.len() as u64,
                    c::SQLITE_STATIC,
                    UTF8,
                ),
                // An empty slice has a non-null pointer, so SQLite binds an empty blob and not NULL.
                Value::Blob(bytes) => c::sqlite3_bind_blob64(
                    self.raw,
                    index,
                    bytes.as_ptr().cast(),
                    bytes.len() as u64,
                    c::SQLITE_STATIC,
                ),
            }
        })
    }

    /// Runs until the next row or the end.
    pub(crate) fn step(&mut self) -> Result<Step, Code> {
        self.context.enter();
        // SAFETY: the statement is alive.
        match unsafe { c::sqlite3_step(self.raw) } {
            c::SQLITE_ROW => Ok(Step::Row),
            c::SQLITE_DONE => Ok(Step::Done),
            code => Err(Code(code)),
        }
    }

    /// Resets the statement and clears its bindings. The result code only repeats the last step's, so it is ignored.
    pub(crate) fn reset(&mut self) {
        // SAFETY: the statement is alive.
        unsafe {
            c::sqlite3_reset(self.raw);
            c::sqlite3_clear_bindings(self.raw);
        }
    }

    /// Runs the statement to completion and resets it.
    pub(crate) fn run_to_end(&mut self) -> Result<(), Code> {
        let result = loop {
            match self.step() {
                Ok(Step::Row) => {}
                Ok(Step::Done) => break Ok(()),
                Err(code) => break Err(code),
            }
        };
        self.reset();
        result
    }

    /// Result columns. Up to date only after the first step, which recompiles after a schema change.
    pub(crate) fn column_count(&self) -> usize {
        // SAFETY: the statement is alive.
        usize::try_from(unsafe { c::sqlite3_column_count(self.raw) }).unwrap_or(0)
    }

    /// The name of a result column; `None` if it is not UTF-8 or memory is out.
    pub(crate) fn column_name(&self, column: usize) -> Option<&str> {
        let column = c_int::try_from(column).ok()?;
        // SAFETY: the statement is alive; the name stays valid until the statement is stepped or
        // finalised, both of which need `&mut self`.
        unsafe { text(c::sqlite3_column_name(self.raw, column)) }
    }

    /// The value of a column of the current row.
    pub(crate) fn column(&mut self, column: usize) -> ValueRef<'_> {
        let Ok(column) = c_int::try_from(column) else {
            return ValueRef::Null;
        };
        // SAFETY: the value and its text or blob stay valid until the next step or reset, and the borrow of `self` ends before those.
        // The value is "unprotected" by SQLite's mutex, but our connections have none: `&mut self` gives exclusive access. The
        // pointer is read before the length, as SQLite's manual requires. Using the value instead of `sqlite3_column_*` saves a
        // column lookup for each call.
        unsafe {
            let value = c::sqlite3_column_value(self.raw, column);
            let bytes = |data: *const u8| {
                if data.is_null() {
                    return &[][..]; // an empty blob
                }
                let length = c::sqlite3_value_bytes(value);
                std::slice::from_raw_parts(data, usize::try_from(length).unwrap_or(0))
            };
            match c::sqlite3_value_type(value) {
                c::SQLITE_INTEGER => ValueRef::Integer(c::sqlite3_value_int64(value)),
                c::SQLITE_FLOAT => ValueRef::Real(c::sqlite3_value_double(value)),
                c::SQLITE_TEXT => ValueRef::Text(bytes(c::sqlite3_value_text(value))),
                c::SQLITE_BLOB => ValueRef::Blob(bytes(c::sqlite3_value_blob(value).cast())),
                _ => ValueRef::Null,
            }
        }
    }

    /// A column of the current row, if it is a text. Bytes that are not UTF-8 are replaced.
    pub(crate) fn text(&mut self, column: usize) -> Option<String> {
        match self.column(column) {
            ValueRef::Text(text) => Some(String::from_utf8_lossy(text).into_owned()),
            ValueRef::Null | ValueRef::Integer(_) | ValueRef::Real(_) | ValueRef::Blob(_) => None,
        }
    }

    /// A column of the current row as an integer.
    pub(crate) fn integer(&mut self, column: usize) -> i64 {
        let Ok(column) = c_int::try_from(column) else {
            return 0;
        };
        // SAFETY: the statement is alive.
        unsafe { c::sqlite3_column_int64(self.raw, column) }
    }

    /// Returns and resets libSQL's counter of rows read.
    pub(crate) fn take_rows_read(&mut self) -> u64 {
        self.take_status(c::LIBSQL_STMTSTATUS_ROWS_READ)
    }

    /// Returns and resets libSQL's counter of rows written.
    pub(crate) fn take_rows_written(&mut self) -> u64 {
        self.take_status(c::LIBSQL_STMTSTATUS_ROWS_WRITTEN)
    }

    /// Returns and resets the counter of virtual machine steps.
    pub(crate) fn take_steps(&mut self) -> u64 {
        self.take_status(c::SQLITE_STMTSTATUS_VM_STEP)
    }

    /// Returns the statement's memory use in bytes.
    pub(crate) fn bytes(&mut self) -> u64 {
        self.take_status(c::SQLITE_STMTSTATUS_MEMUSED)
    }

    fn take_status(&mut self, counter: c_int) -> u64 {
        // SAFETY: the statement is alive. The counters are 32 bits wide and may wrap.
        let value = unsafe { c::sqlite3_stmt_status(self.raw, counter, 1) };
        u64::from(value.cast_unsigned())
    }
}

/// Borrows a C string from SQLite. Returns `None` if it is null or not UTF-8.
///
/// # Safety
/// `raw` is null or ends with a zero, and stays as it is for `'a`.
unsafe fn text<'a>(raw: *const c_char) -> Option<&'a str> {
    // SAFETY: as above.
    (!raw.is_null()).then(|| unsafe { CStr::from_ptr(raw) }.to_str().ok())?
}

/// A statement with its values bound. Resets the statement when dropped.
#[derive(Debug, derive_more::Deref, derive_more::DerefMut)]
pub(crate) struct Bound<'run> {
    #[deref(forward)]
    #[deref_mut(forward)]
    statement: &'run mut Prepared,
    _lent: PhantomData<&'run [Value]>,
}

impl Drop for Bound<'_> {
    fn drop(&mut self) {
        self.statement.reset();
    }
}

impl Drop for Prepared {
    fn drop(&mut self) {
        // SAFETY: the statement is ours; its result code repeats that of the last step.
        unsafe { c::sqlite3_finalize(self.raw) };
    }
}
