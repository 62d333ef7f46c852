//! The engines that run the corpus: the `sqlite3` program, or a node through the Rust client.

use std::fmt::Write as _;

use tempfile::TempDir;
use tidemark_client::{Error, Session, Value};
use tidemark_tests::sqlite3;

/// A database, initially empty, in `sqlite3` or on a node.
pub(super) enum Engine {
    /// A process per statement, as a node keeps nothing of a connection from request to request.
    Program(TempDir),
    /// Each request sees what those before it did.
    Node(Session),
}

/// The rows of a SQL text's last statement, or the error message.
pub(super) type Answer = Result<Vec<Vec<Value>>, String>;

impl Engine {
    /// Creates an empty `sqlite3` database, on tmpfs if available.
    pub(super) fn program() -> Self {
        let memory = std::path::Path::new("/dev/shm");
        let directory = if memory.is_dir() {
            TempDir::new_in(memory)
        } else {
            TempDir::new()
        };
        Self::Program(directory.expect("make a temporary directory"))
    }

    /// Runs a text as one transaction.
    pub(super) async fn ask(&self, sql: &str) -> Answer {
        match self {
            Self::Program(directory) => sqlite3::values(&directory.path().join("database"), sql),
            Self::Node(session) => match session.prepare(sql).raw().await {
                Ok(result) => Ok(result.rows),
                Err(Error::Failed { message, .. }) => Err(message),
                Err(error) => panic!("{sql}: {error}"),
            },
        }
    }
}

/// Formats a value as a SQL literal on one line: text in quotes, blobs in hexadecimal, reals with a point.
pub(super) fn literal(value: &Value) -> String {
    match value {
        Value::Null => "NULL".to_owned(),
        Value::Integer(integer) => integer.to_string(),
        Value::Real(real) if real.is_infinite() => {
            if *real > 0.0 { "9e999" } else { "-9e999" }.to_owned()
        }
        Value::Real(real) => format!("{real:?}"),
        Value::Text(text) => {
            let text = text.replace('\\', "\\\\").replace('\'', "''");
            let text = text.replace('\n', "\\n").replace('\r', "\\r");
            format!("'{}'", text.replace('\t', "\\t"))
        }
        Value::Blob(bytes) => {
            bytes.iter().fold("x'".to_owned(), |mut hex, byte| {
                let _ = write!(hex, "{byte:02x}");
                hex
            }) + "'"
        }
    }
}
