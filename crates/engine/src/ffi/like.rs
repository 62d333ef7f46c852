//! A replacement `like()` that undoes a client's `PRAGMA case_sensitive_like` on a shared connection.
//!
//! That PRAGMA permanently registers a `like()` that is not marked deterministic, even if it is turned off again. Later clients could
//! then not create or load a schema with LIKE in an index or a generated column. This replacement is deterministic and gives the
//! default results, but SQLite cannot use an index to speed it up.

use std::ffi::CString;

use tidemark_libsql as c;
use tidemark_protocol::Value;

use super::function_call::{Call, Failure, Function, Outcome};

pub(super) static FUNCTIONS: [Function; 2] = [
    Function::deterministic(c"like", 2, |call| like(call, None)),
    Function::deterministic(c"like", 3, with_escape),
];

fn with_escape(call: &Call<'_>) -> Result<Outcome, Failure> {
    let Some(escape) = call.text(2)? else {
        return Ok(Outcome::Value(Value::Null));
    };
    let escape = String::from_utf8_lossy(escape)
        .parse()
        .map_err(|_| Failure::Message("ESCAPE expression must be a single character".to_owned()))?;
    like(call, Some(escape))
}

fn like(call: &Call<'_>, escape: Option<char>) -> Result<Outcome, Failure> {
    let (Some(pattern), Some(text)) = (call.text(0)?, call.text(1)?) else {
        return Ok(Outcome::Value(Value::Null));
    };
    if pattern.len() > call.limit(c::SQLITE_LIMIT_LIKE_PATTERN_LENGTH) {
        let message = "LIKE or GLOB pattern too complex";
        return Err(Failure::Message(message.to_owned()));
    }
    let (pattern, escape) = match escape.map(u8::try_from) {
        Some(Ok(wildcard @ (b'%' | b'_'))) => (with_backslash(pattern, wildcard), '\\'),
        _ => (pattern.to_vec(), escape.unwrap_or('\0')),
    };
    let [pattern, text] = [pattern, text.to_vec()]
        .map(|bytes| CString::new(bytes).expect("a text ends before its first zero"));
    // SAFETY: both are terminated, and only read.
    let differs = unsafe { c::sqlite3_strlike(pattern.as_ptr(), text.as_ptr(), escape.into()) };
    Ok(Outcome::Value(Value::Integer((differs == 0).into())))
}

/// Rewrites the pattern to use a backslash as its escape, since `sqlite3_strlike` cannot use a wildcard for that.
fn with_backslash(pattern: &[u8], escape: u8) -> Vec<u8> {
    let (mut bytes, mut new) = (pattern.iter().copied(), Vec::new());
    while let Some(byte) = bytes.next() {
        if byte == escape {
            new.push(b'\\');
            new.extend(bytes.next());
        } else if byte == b'\\' {
            new.extend(b"\\\\");
        } else {
            new.push(byte);
        }
    }
    new
}
