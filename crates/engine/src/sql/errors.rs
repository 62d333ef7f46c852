//! Turns SQLite's errors into those of the engine and of D1.

use tidemark_protocol::render::AnswerLimit;

use super::RunError;
use crate::error::{EngineError, SqlError};
use crate::ffi::{Code, Connection, NoMemory, StopReason, refusal};
use crate::sql::sql_buffer::refusal_in;

/// Builds a SQL error that the engine raises itself.
pub(super) fn own_error(message: &str, statement: usize) -> SqlError {
    SqlError {
        message: message.to_owned(),
        code: "SQLITE_ERROR",
        statement,
        text: None,
        connection: None,
    }
}

/// The failure of a text with a zero byte, at which SQLite would stop reading.
pub(crate) fn nul_byte_error(statement: usize) -> RunError {
    let message = "unrecognized token: \"\\0\": SQLITE_ERROR";
    RunError::Sql(own_error(message, statement))
}

/// Builds a SQL error from our own message, followed by a SQLite code.
pub(super) fn error_with_code(message: String, code: Code, statement: usize) -> RunError {
    RunError::Sql(SqlError {
        code: code.name(),
        ..own_error(&with_codes(message, code), statement)
    })
}

pub(crate) fn engine_error(
    connection: &Connection,
    code: Code,
    doing: &'static str,
) -> EngineError {
    let message = with_codes(connection.message(), code);
    EngineError::Sqlite {
        doing,
        message,
        code: code.0,
    }
}

/// Classifies SQLite's last error as a limit, storage or statement error. `start` is the statement's offset in the SQL.
pub(crate) fn failure(
    connection: &Connection,
    code: Code,
    start: Option<usize>,
    statement: usize,
    doing: &'static str,
) -> RunError {
    // Check for an interruption first, since a vector index may report it as any kind of error.
    if let Some(stopped) = connection.stopped() {
        return stopped.into();
    }
    if code.primary() == Code::NOMEM
        && let Some(refusal) = refusal()
    {
        let NoMemory::ExceedsPool(size) = refusal else {
            return RunError::Answer(AnswerLimit::Memory);
        };
        let mib = size >> 20;
        let text = format!(
            "the statements that run now would take more than {mib} MiB of this node's memory"
        );
        return error_with_code(text, code, statement);
    }
    if code.primary() == Code::READONLY {
        return RunError::NotReadOnly { statement };
    }
    if code.is_system_error() {
        return RunError::Storage(engine_error(connection, code, doing));
    }
    let mut message = connection.message();
    if let Some(words) = refusal_in(&message) {
        return error_with_code(words.to_owned(), code, statement);
    }
    // SQLite returns ERROR for a refused function, but also for a syntax error after a refused BEGIN.
    let is_syntax = message.ends_with("syntax error");
    let refusal = connection
        .take_refusal()
        .filter(|_| code.primary() == Code::AUTH || (code.primary() == Code::ERROR && !is_syntax));
    if let Some(refusal) = refusal {
        let policy = connection.policy();
        if let Some(words) = refusal.d1_message(policy) {
            return RunError::Sql(SqlError {
                code: code.name(),
                ..own_error(words, statement)
            });
        }
        message = refusal.message(policy, &message);
        if refusal.is_error(policy) {
            return error_with_code(message, Code(Code::ERROR), statement);
        }
    }
    if names_shadow_table(&message) && !connection.policy().as_d1 {
        message.push_str(
            ", because its name is that of a table behind a search index; write to the virtual table, or give one of the \
             two another name",
        );
    }
    if let (Some(start), Some(offset)) = (start, connection.error_offset()) {
        message.push_str(&format!(" at offset {}", start + offset));
    }
    error_with_code(message, code, statement)
}

/// Whether the message refuses a table that SQLite treats as an FTS5 or R*Tree shadow table.
fn names_shadow_table(message: &str) -> bool {
    const ENDS: [&str; 8] = [
        "config", "content", "data", "docsize", "idx", "node", "parent", "rowid",
    ];
    let table = message
        .strip_suffix(" may not be modified")
        .or(message.strip_prefix("object name reserved for internal use: "));
    table.is_some_and(|table| {
        let is_own = table.contains("sqlite_");
        !is_own
            && table
                .rsplit_once('_')
                .is_some_and(|(_, end)| ENDS.contains(&end))
    })
}

impl From<StopReason> for RunError {
    fn from(stopped: StopReason) -> Self {
        match stopped {
            StopReason::Budget => Self::Budget,
            StopReason::Deadline => Self::Deadline,
        }
    }
}

/// Appends the result codes to a message, in D1's format.
pub(super) fn with_codes(mut message: String, code: Code) -> String {
    let (primary, extended) = (code.primary_name(), code.name());
    message.push_str(": ");
    message.push_str(primary);
    if extended != primary {
        message.push_str(&format!(" (extended: {extended})"));
    }
    message
}
