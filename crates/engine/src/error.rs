//! The engine's errors. Each operation has its own enum, and [`EngineError`] covers storage and internal failures.

use std::io;

use tidemark_host::DiskPath;
use tidemark_protocol::render::AnswerLimit;
use tidemark_protocol::{
    ConnectionState, Failure, FailureKind, LocalId, Position, Right, StateChecksum,
};

use crate::ffi::Code;

/// A failure that the request did not cause: an I/O error, an internal SQLite error, or a broken invariant.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EngineError {
    #[error("{doing} {path}", path = path.display())]
    Io {
        /// What was being done, in the present tense.
        doing: &'static str,
        path: DiskPath,
        source: io::Error,
    },
    /// SQLite failed at something that is not the statement's fault.
    #[error("sqlite failed to {doing}: {message}")]
    Sqlite {
        doing: &'static str,
        /// SQLite's message and code, formatted as in [`SqlError`].
        message: String,
        /// SQLite's extended result code.
        code: i32,
    },
    /// An earlier failure left the state of the files in doubt. Close and open the database again.
    #[error("database {database} is closed to writes since an earlier failure: {reason}")]
    Poisoned { database: LocalId, reason: String },
    /// The files no longer hold what was written to them. A whole copy has to replace them.
    #[error("the copy of database {database} on this node is damaged: {cause}")]
    Damaged {
        database: LocalId,
        /// The page and the file that differ.
        cause: String,
    },
    /// The content of the files is not a known state; it must be replayed or rebuilt first.
    #[error("the content of database {database} is not at a known position")]
    Unidentified { database: LocalId },
}

impl EngineError {
    /// Describes a failure for which SQLite has a code and no message.
    pub(crate) fn of_code(doing: &'static str, code: Code) -> Self {
        Self::Sqlite {
            doing,
            message: code.name().to_owned(),
            code: code.0,
        }
    }

    /// Returns the code with which SQLite fails the statement whose read of a page met this error.
    #[cold]
    pub(crate) fn into_read_code(self) -> Code {
        if matches!(self, Self::Damaged { .. }) {
            return Code(Code::DAMAGED);
        }
        tracing::warn!(
            error = tidemark_protocol::with_causes(&self),
            "a page cannot be read"
        );
        Code(Code::IOERR)
    }
}

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    #[error("{directory} is already open", directory = directory.display())]
    AlreadyOpen { directory: DiskPath },
    /// The file is no database this engine could ever have written. Rebuild it.
    #[error("{path} is not a database: {reason}", path = path.display())]
    NotADatabase { path: DiskPath, reason: String },
    #[error(transparent)]
    Storage(#[from] EngineError),
}

/// The code of a statement that the client's token does not allow. SQLite itself never returns it.
pub(crate) const FORBIDDEN: &str = "SQLITE_AUTH_USER";

/// SQLite, or the rules of a request, refused a statement. Nothing happened.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct SqlError {
    /// In D1's form: `<message>[ at offset <byte>]: <CODE>[ (extended: <CODE>)]`.
    pub message: String,
    /// SQLite's extended code by name, such as `SQLITE_CONSTRAINT_UNIQUE`.
    pub code: &'static str,
    /// The index of the failed statement, counted across all SQL strings of the request.
    pub statement: usize,
    /// The index of the SQL string that failed, or `None` if the request failed as a whole.
    pub text: Option<usize>,
    /// The state of the client's connection after the failure, if the client has one.
    pub connection: Option<Box<ConnectionState>>,
}

impl From<SqlError> for Failure {
    fn from(error: SqlError) -> Self {
        let kind = match error.code {
            FORBIDDEN => FailureKind::Forbidden,
            _ => FailureKind::Sql,
        };
        Self {
            text: error.text,
            connection: error.connection,
            ..Self::new(kind, error.message)
        }
    }
}

impl SqlError {
    /// Whether SQLite's code indicates a corrupt or unreadable file. A corrupt virtual table does not count, because statements alone
    /// can make its content inconsistent.
    pub fn is_file_error(&self) -> bool {
        self.code != "SQLITE_CORRUPT_VTAB"
            && ["SQLITE_CORRUPT", "SQLITE_NOTADB", "SQLITE_IOERR"]
                .iter()
                .any(|prefix| self.code.starts_with(prefix))
    }
}

/// A read failed. Nothing happened, and the sink was reset.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// A statement would write, so the request must run on the owner connection.
    #[error("statement {statement} writes")]
    NotReadOnly {
        /// The number of the statement, from 0.
        statement: usize,
    },
    #[error(transparent)]
    Sql(#[from] SqlError),
    #[error(transparent)]
    Answer(#[from] AnswerLimit),
    #[error("the request took more than the {steps_max} steps allowed")]
    Budget { steps_max: u64 },
    #[error("the deadline passed while statements were running")]
    Deadline,
    /// See [`Database::end_reads`](crate::Database::end_reads).
    #[error("the database was deleted")]
    Deleted,
    /// No reader became free by the deadline, or the read queue is full. Starts with D1's message, which clients match on.
    #[error(
        "D1 DB is overloaded. Requests queued for too long. All {readers_max} readers of the database were busy \
         for as long as the read could wait"
    )]
    Busy { readers_max: usize },
    /// The content of the files is not a known state, or a page does not have its known hash.
    #[error("the copy of database {database} on this node is damaged or incomplete")]
    Damaged { database: LocalId },
    #[error(transparent)]
    Storage(#[from] EngineError),
}

/// The reason why a schema cannot be exported as SQL.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PlanError {
    #[error("no such table: {table}: SQLITE_ERROR")]
    NoTable { table: String },
    /// A shadow table was asked for without the table that it belongs to.
    #[error("{table} is a part of the search index of {owner}: export {owner} instead")]
    ShadowTable { table: String, owner: String },
}

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExportError {
    /// The schema cannot be exported as requested.
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error("nobody wants the rest of the export")]
    Unwanted,
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// A write failed. Nothing happened, and the sink was reset.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExecuteError {
    #[error("the token does not have the right '{right}' for this database")]
    Forbidden { right: Right },
    #[error(transparent)]
    Sql(#[from] SqlError),
    #[error(transparent)]
    Answer(#[from] AnswerLimit),
    #[error("the request took more than the {steps_max} steps allowed")]
    Budget { steps_max: u64 },
    #[error("the deadline passed while statements were running")]
    Deadline,
    /// The transaction changed too many pages to be replicated.
    #[error("transaction of {bytes} bytes or more exceeds the limit of {max}{}", advice(.vector_index.as_deref()))]
    TooLarge {
        /// The size of the transaction when it was aborted.
        bytes: usize,
        max: usize,
        /// The index of the SQL string that was running, unless the commit failed.
        text: Option<usize>,
        /// A vector index that its statement was writing.
        vector_index: Option<String>,
    },
    /// The owner's [`Admission`](crate::Admission) refused the transaction.
    #[error(transparent)]
    Refused(Failure),
    /// Too many bytes of transactions are waiting to commit. Retry later.
    #[error("{bytes} bytes of transactions await acknowledgement, the limit is {max}")]
    Backlog { bytes: usize, max: usize },
    /// The interactive transaction has ended, or never began.
    #[error("no transaction is open in database {database}")]
    NotOpen { database: LocalId },
    /// The content of the files is not a known state, or a page does not have its known hash.
    #[error("the copy of database {database} on this node is damaged or incomplete")]
    Damaged { database: LocalId },
    #[error(transparent)]
    Storage(#[from] EngineError),
}

impl ExecuteError {
    pub(crate) fn too_large(bytes: usize, max: usize) -> Self {
        Self::TooLarge {
            bytes,
            max,
            text: None,
            vector_index: None,
        }
    }
}

fn advice(vector_index: Option<&str>) -> String {
    vector_index.map_or_else(String::new, |index| {
        format!(
            ", and is rolled back. For each row, the vector index {index} stores the vectors of all its neighbours. Write fewer \
             rows in one transaction, or create the index with smaller blocks: libsql_vector_idx(COLUMN, \
             'compress_neighbors=float8', 'max_neighbors=20')"
        )
    })
}

/// Transactions could not be applied. None of them was.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ApplyError {
    #[error("transaction starts at {base}, database {database} stands at {current}")]
    Base {
        database: LocalId,
        base: Position,
        /// The position of the database, or the position after the previous transaction of the batch.
        current: Position,
    },
    /// This copy has diverged.
    #[error("transaction to {next} gives checksum {computed} on database {database}")]
    Checksum {
        database: LocalId,
        next: Position,
        /// The checksum that results from applying the transaction to the local copy.
        computed: StateChecksum,
    },
    #[error("transaction belongs to database {got}, this is {expected}")]
    Foreign { got: LocalId, expected: LocalId },
    /// Locally executed transactions are still uncommitted. Acknowledge or discard them first.
    #[error("{count} transactions of database {database} await acknowledgement")]
    Pending { database: LocalId, count: usize },
    /// Storage failed, or the files match no known position.
    #[error(transparent)]
    Storage(#[from] EngineError),
}

/// A rebuild failed. The old files are untouched unless installing had begun.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RebuildError {
    /// The written pages do not have the expected checksum.
    #[error("rebuilt pages give checksum {computed}, expected {target}")]
    Checksum {
        computed: StateChecksum,
        target: Position,
    },
    /// A page beyond the end, or page zero.
    #[error("page {page} is not within the {page_count} pages of the rebuild")]
    Page { page: u32, page_count: u32 },
    /// The database is open: close it first.
    #[error("{directory} is open", directory = directory.display())]
    Open { directory: DiskPath },
    #[error(transparent)]
    Storage(#[from] EngineError),
}
