//! Collects the double-quoted words that SQLite treats as strings. SQLite reports them only to its error log.

use std::cell::RefCell;
use std::ffi::{CStr, c_char, c_int, c_void};

use tidemark_libsql as c;

/// The prefix of SQLite's log message.
const MESSAGE: &str = "double-quoted string literal: \"";
const WORDS_MAX: usize = 100;

thread_local! {
    static WORDS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Returns the words that SQLite has taken for strings on this thread since the last call, also while it read a schema.
pub(crate) fn take_double_quoted_strings() -> Vec<String> {
    WORDS.take()
}

/// Receives SQLite's error log.
pub(super) unsafe extern "C" fn x_log(_: *mut c_void, code: c_int, message: *const c_char) {
    if code != c::SQLITE_WARNING || message.is_null() {
        return;
    }
    // SAFETY: SQLite passes a zero-terminated text that lives during the call.
    let message = unsafe { CStr::from_ptr(message) }.to_string_lossy();
    let Some(word) = message.strip_prefix(MESSAGE) else {
        return;
    };
    // The closing quote may be missing, because SQLite truncates long messages.
    let word = word.strip_suffix('"').unwrap_or(word).replace("\"\"", "\"");
    // `try_with` fails only while the thread exits.
    let _ = WORDS.try_with(|words| {
        let mut words = words.borrow_mut();
        if words.len() < WORDS_MAX && !words.contains(&word) {
            words.push(word);
        }
    });
}
