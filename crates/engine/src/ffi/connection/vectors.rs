//! Hooks into libSQL's work on a vector index: runs code between its statements, and edits its blocks in place.

use std::ffi::{CStr, c_int, c_uint, c_void};
use std::mem::ManuallyDrop;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tidemark_libsql as c;

use super::{Code, Connection, Context};
use crate::sql::before_node_is_deleted;

/// A read-write blob handle on one node of a vector index: the `data` column of a row of its shadow table.
#[derive(Debug)]
pub(crate) struct Block<'c> {
    raw: *mut c::sqlite3_blob,
    _connection: &'c Connection,
}

impl Connection {
    /// Opens a block. `None`: the table has no such row.
    pub(crate) fn block(&self, table: &CStr, rowid: i64) -> Result<Option<Block<'_>>, Code> {
        let (schema, column) = (c"main".as_ptr(), c"data".as_ptr());
        let mut raw = ptr::null_mut();
        // SAFETY: the connection is open, and the names outlive the call.
        let code = unsafe {
            c::sqlite3_blob_open(self.raw, schema, table.as_ptr(), column, rowid, 1, &mut raw)
        };
        if code == Code::ERROR {
            return Ok(None);
        }
        Code::check(code)?;
        Ok(Some(Block {
            raw,
            _connection: self,
        }))
    }

    /// Stops the tracing that [`Context::trace_nested`] started. Returns the trace callback's error, if any.
    pub(crate) fn stop_tracing_nested(&self) -> Result<(), Code> {
        let Some(outcome) = self.context.trace_result.take() else {
            return Ok(());
        };
        // SAFETY: the connection is open.
        unsafe { c::sqlite3_trace_v2(self.raw, 0, None, ptr::null_mut()) };
        outcome
    }
}

impl Context {
    /// Traces nested statements in order to call [`before_node_is_deleted`], until the client's statement ends.
    pub(super) fn trace_nested(&self) {
        if self.trace_result.get().is_some() {
            return;
        }
        self.trace_result.set(Some(Ok(())));
        let context = ptr::from_ref(self).cast_mut().cast();
        let events = c::SQLITE_TRACE_STMT.cast_unsigned();
        // SAFETY: the connection is open, since its authorizer calls this. The call sets three of its fields and does
        // nothing else. The context lives as long as the connection and its statements.
        unsafe {
            c::sqlite3_trace_v2(
                self.raw.load(Ordering::Relaxed),
                events,
                Some(x_trace),
                context,
            )
        };
    }
}

impl Block<'_> {
    /// Reads `bytes` bytes at `offset`. A read past the end fails.
    pub(crate) fn read(&self, offset: u64, bytes: u64) -> Result<Vec<u8>, Code> {
        let mut read = vec![0; usize::try_from(bytes).map_err(|_| Code(Code::TOOBIG))?];
        let (bytes, offset) = (to_c_int(bytes)?, to_c_int(offset)?);
        // SAFETY: the handle is open, and the buffer has that many bytes.
        Code::check(unsafe {
            c::sqlite3_blob_read(self.raw, read.as_mut_ptr().cast(), bytes, offset)
        })?;
        Ok(read)
    }

    /// Overwrites bytes from an offset on.
    pub(crate) fn write(&self, offset: u64, new: &[u8]) -> Result<(), Code> {
        let (bytes, offset) = (to_c_int(new.len() as u64)?, to_c_int(offset)?);
        // SAFETY: the handle is open, and the slice has that many bytes.
        Code::check(unsafe { c::sqlite3_blob_write(self.raw, new.as_ptr().cast(), bytes, offset) })
    }
}

impl Drop for Block<'_> {
    fn drop(&mut self) {
        // SAFETY: the handle is ours. Closing commits nothing, for a transaction is open.
        unsafe { c::sqlite3_blob_close(self.raw) };
    }
}

fn to_c_int(number: u64) -> Result<c_int, Code> {
    c_int::try_from(number).map_err(|_| Code(Code::TOOBIG))
}

unsafe extern "C" fn x_trace(
    _event: c_uint,
    context: *mut c_void,
    statement: *mut c_void,
    text: *mut c_void,
) -> c_int {
    // SAFETY: SQLite passes a terminated text. It puts two dashes before that of a nested statement.
    let text = unsafe { CStr::from_ptr(text.cast()) }.to_string_lossy();
    let deleted = text.strip_prefix("-- DELETE FROM \"main\".");
    let Some(table) = deleted.and_then(|rest| rest.strip_suffix(" WHERE rowid = ?")) else {
        return 0;
    };
    let statement = statement.cast::<c::sqlite3_stmt>();
    // SAFETY: `trace_nested` passed the context, which is in an `Arc`, and SQLite passes a statement that is about to run. The
    // handle that is made of them is only borrowed and never dropped, so it closes nothing and counts no reference.
    let connection = ManuallyDrop::new(unsafe {
        Connection {
            charge: None,
            raw: c::sqlite3_db_handle(statement),
            context: Arc::from_raw(context.cast::<Context>()),
        }
    });
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let mut value = connection.prepare_internal(c"SELECT ?")?;
        // SAFETY: the statement is of this connection, and has not read its parameter yet.
        let rowid = unsafe { value.integer_bound_to(statement) }?;
        before_node_is_deleted(&connection, table, rowid)
    }));
    if let Err(code) = outcome.unwrap_or(Err(Code(Code::INTERNAL))) {
        connection.context.trace_result.set(Some(Err(code)));
    }
    0
}
