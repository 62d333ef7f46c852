//! The table-valued function `generate_series(start, stop, step)`. No callback here can panic.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::{mem, ptr, slice};

use tidemark_libsql as c;

use super::result_code::Code;

/// The values of `start`, `stop` and `step` if a query names none. It must name `start`.
const DEFAULTS: [i64; 3] = [0, 0xffff_ffff, 1];

#[repr(C)]
struct Cursor {
    base: c::sqlite3_vtab_cursor,
    arguments: [i64; 3],
    /// The index of the present value, and the number of values.
    at: i128,
    count: i128,
}

static MODULE: c::sqlite3_module = c::sqlite3_module {
    xConnect: Some(x_connect),
    xBestIndex: Some(x_best_index),
    xDisconnect: Some(x_disconnect),
    xOpen: Some(x_open),
    xClose: Some(x_close),
    xFilter: Some(x_filter),
    xNext: Some(x_next),
    xEof: Some(x_eof),
    xColumn: Some(x_column),
    xRowid: Some(x_rowid),
    // SAFETY: the other fields are numbers and optional callbacks.
    ..unsafe { mem::zeroed() }
};

/// Adds the function to an open connection.
///
/// # Safety
///
/// `connection` is open, and nobody else uses it.
pub(super) unsafe fn add_to(connection: *mut c::sqlite3) -> Result<(), Code> {
    let name = c"generate_series".as_ptr();
    // SAFETY: the caller vouches for the connection, and the module lives as long as the program.
    Code::check(unsafe {
        c::sqlite3_create_module_v2(connection, name, &raw const MODULE, ptr::null_mut(), None)
    })
}

unsafe extern "C" fn x_connect(
    connection: *mut c::sqlite3,
    _: *mut c_void,
    _: c_int,
    _: *const *const c_char,
    table: *mut *mut c::sqlite3_vtab,
    _: *mut *mut c_char,
) -> c_int {
    let columns = c"CREATE TABLE x(value, start HIDDEN, stop HIDDEN, step HIDDEN)";
    // SAFETY: SQLite passes an open connection and a place for the table, which `x_disconnect` frees. Zeros are an empty table.
    unsafe {
        let code = c::sqlite3_declare_vtab(connection, columns.as_ptr());
        if code == c::SQLITE_OK {
            c::sqlite3_vtab_config(connection, c::SQLITE_VTAB_INNOCUOUS);
            *table = Box::into_raw(Box::new(mem::zeroed()));
        }
        code
    }
}

unsafe extern "C" fn x_disconnect(table: *mut c::sqlite3_vtab) -> c_int {
    // SAFETY: `x_connect` made the box, and SQLite gives it back once.
    drop(unsafe { Box::from_raw(table) });
    c::SQLITE_OK
}

/// Gives an open table this error. SQLite frees the message.
unsafe fn fail(table: *mut c::sqlite3_vtab, reason: &CStr) -> c_int {
    // SAFETY: the caller vouches for the table, whose earlier message is null or SQLite's memory.
    unsafe {
        c::sqlite3_free((*table).zErrMsg.cast());
        (*table).zErrMsg = c::sqlite3_mprintf(c"generate_series() %s".as_ptr(), reason.as_ptr());
    }
    c::SQLITE_ERROR
}

/// Asks for the arguments that the query names. The number of the plan has a bit for each.
unsafe extern "C" fn x_best_index(
    table: *mut c::sqlite3_vtab,
    plan: *mut c::sqlite3_index_info,
) -> c_int {
    // SAFETY: SQLite passes a plan whose two lists have `nConstraint` entries, and frees the table's message.
    unsafe {
        let (plan, mut asked) = (&mut *plan, 0);
        for column in 1..=3 {
            let constraint = |at: usize| &*plan.aConstraint.add(at);
            let is_argument = |at: &usize| {
                constraint(*at).iColumn == column
                    && c_int::from(constraint(*at).op) == c::SQLITE_INDEX_CONSTRAINT_EQ
            };
            let mut named = (0..usize::try_from(plan.nConstraint).unwrap_or(0)).filter(is_argument);
            match (
                named.clone().next(),
                named.find(|at| constraint(*at).usable != 0),
            ) {
                (_, Some(at)) => {
                    asked += 1;
                    *plan.aConstraintUsage.add(at) = c::sqlite3_index_constraint_usage {
                        argvIndex: asked,
                        omit: 1,
                    };
                    plan.idxNum |= 1 << (column - 1);
                }
                (Some(_), None) => return c::SQLITE_CONSTRAINT,
                (None, None) if column == 1 => {
                    return fail(table, c"needs its first argument, the start");
                }
                (None, None) => {}
            }
        }
        let has_stop = plan.idxNum & 2 != 0;
        (plan.estimatedCost, plan.estimatedRows) = if has_stop {
            (1000.0, 1000)
        } else {
            (1e9, 1_000_000_000)
        };
    }
    c::SQLITE_OK
}

unsafe extern "C" fn x_open(
    _: *mut c::sqlite3_vtab,
    cursor: *mut *mut c::sqlite3_vtab_cursor,
) -> c_int {
    // SAFETY: SQLite passes a place for the cursor, which `x_close` frees. Zeros are a cursor at its end.
    unsafe { *cursor = Box::into_raw(Box::new(mem::zeroed::<Cursor>())).cast() };
    c::SQLITE_OK
}

unsafe extern "C" fn x_close(cursor: *mut c::sqlite3_vtab_cursor) -> c_int {
    // SAFETY: `x_open` made the box, and SQLite gives it back once.
    drop(unsafe { Box::from_raw(cursor.cast::<Cursor>()) });
    c::SQLITE_OK
}

unsafe extern "C" fn x_filter(
    cursor: *mut c::sqlite3_vtab_cursor,
    plan: c_int,
    _: *const c_char,
    count: c_int,
    values: *mut *mut c::sqlite3_value,
) -> c_int {
    // SAFETY: the cursor is from `x_open`. SQLite passes the values that `x_best_index` has asked for, which are at least one.
    unsafe {
        let cursor = &mut *cursor.cast::<Cursor>();
        let values = slice::from_raw_parts(values, usize::try_from(count).unwrap_or(0));
        cursor.arguments = DEFAULTS;
        let named = cursor
            .arguments
            .iter_mut()
            .enumerate()
            .filter(|it| plan & (1 << it.0) != 0);
        (cursor.at, cursor.count) = (0, 0);
        for ((_, argument), value) in named.zip(values) {
            match c::sqlite3_value_numeric_type(*value) {
                c::SQLITE_NULL => return c::SQLITE_OK,
                c::SQLITE_INTEGER => {}
                c::SQLITE_FLOAT if c::sqlite3_value_double(*value).fract() == 0.0 => {}
                _ => return fail(cursor.base.pVtab, c"takes only whole numbers"),
            }
            *argument = c::sqlite3_value_int64(*value);
        }
        let [start, stop, step] = cursor.arguments.map(i128::from);
        // For such a negative step, SQLite gives no rows, and SQLean all of them in reverse.
        if step == 0 || (step < 0 && start < stop) {
            let reason =
                c"needs a step above 0, or one below 0 and a start that is not below the stop";
            return fail(cursor.base.pVtab, reason);
        }
        if step < 0 || start <= stop {
            cursor.count = (stop - start) / step + 1;
        }
    }
    c::SQLITE_OK
}

unsafe extern "C" fn x_next(cursor: *mut c::sqlite3_vtab_cursor) -> c_int {
    // SAFETY: the cursor is from `x_open`.
    unsafe { (*cursor.cast::<Cursor>()).at += 1 };
    c::SQLITE_OK
}

unsafe extern "C" fn x_eof(cursor: *mut c::sqlite3_vtab_cursor) -> c_int {
    // SAFETY: the cursor is from `x_open`.
    let cursor = unsafe { &*cursor.cast::<Cursor>() };
    c_int::from(cursor.at >= cursor.count)
}

unsafe extern "C" fn x_column(
    cursor: *mut c::sqlite3_vtab_cursor,
    context: *mut c::sqlite3_context,
    column: c_int,
) -> c_int {
    // SAFETY: the cursor is from `x_open`.
    let cursor = unsafe { &*cursor.cast::<Cursor>() };
    let [start, _, step] = cursor.arguments.map(i128::from);
    let argument = usize::try_from(column - 1)
        .ok()
        .and_then(|it| cursor.arguments.get(it).copied());
    let value = argument.or(i64::try_from(start + cursor.at * step).ok());
    // SAFETY: the context lives during the call.
    unsafe { c::sqlite3_result_int64(context, value.unwrap_or(0)) };
    c::SQLITE_OK
}

unsafe extern "C" fn x_rowid(cursor: *mut c::sqlite3_vtab_cursor, rowid: *mut i64) -> c_int {
    // SAFETY: the cursor is from `x_open`, and SQLite passes a place for the rowid.
    unsafe { *rowid = i64::try_from((*cursor.cast::<Cursor>()).at + 1).unwrap_or(i64::MAX) };
    c::SQLITE_OK
}
