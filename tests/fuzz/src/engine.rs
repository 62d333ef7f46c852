//! Databases on tmpfs, for fuzz targets that need real ones.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidemark_engine::{Control, Database, ExecuteError, OpenError, Opened, Options, Owner, Stamp};
use tidemark_host::{DiskPath, TempDir};
use tidemark_protocol::dump::DumpOptions;
use tidemark_protocol::render::{AnswerLimit, ResultSink, StatementStatistics};
use tidemark_protocol::{LocalId, Rights, Rules, Seq, Statement, Transaction, ValueRef};

/// A file system in memory.
const MEMORY: &str = "/dev/shm";
/// The time limit and the step limit of statements.
const PATIENCE: Duration = Duration::from_millis(500);
const STEPS_MAX: u64 = 50_000;
/// The most rows that a query may return.
const ROWS_MAX: u64 = 1000;
/// Bytes of an export that are kept.
const EXPORT_BYTES_MAX: usize = 4 << 20;

/// The identifier of every database here.
pub(crate) const ID: LocalId = LocalId::from_bytes([7; 16]);

const STAMP: Stamp = Stamp {
    request: None,
    proposed_at_ms: 1,
    after: Seq::ZERO,
};

/// A directory without files.
pub(crate) fn directory() -> TempDir {
    let memory = DiskPath::system(MEMORY);
    let made = if memory.is_dir() {
        TempDir::with_prefix_in(".tmp", &memory)
    } else {
        TempDir::new()
    };
    made.expect("make a directory")
}

/// Opens the database in `directory`, or creates an empty one.
pub(crate) fn open(directory: &DiskPath) -> Result<Opened, OpenError> {
    let options = Options {
        cache_kib: 512,
        readers_max: 2,
        statements_cached: 4,
        // No concurrent reader can block a checkpoint.
        checkpoint_wait: Duration::from_millis(1),
        ..Options::default()
    };
    Database::open(directory, ID, &options)
}

/// Executes the SQL texts on the newest state, committed or not.
pub(crate) fn execute(
    owner: &mut Owner,
    rules: Rules,
    texts: &[&str],
) -> Result<Option<Transaction>, ExecuteError> {
    owner.execute_under(
        rules,
        Rights::ALL,
        &statements(texts),
        &STAMP,
        &control(),
        &mut CountingSink::default(),
    )
}

/// Runs a target's own SQL, which needs none of the bounds for input.
pub(crate) fn set_up(owner: &mut Owner, texts: &[&str]) -> Transaction {
    let control = Control::until(Instant::now() + Duration::from_secs(60));
    let written = owner.execute(
        &statements(texts),
        &STAMP,
        &control,
        &mut CountingSink::default(),
    );
    written.expect("valid SQL").expect("it writes")
}

/// Runs each query, and returns how many succeeded.
pub(crate) fn read(database: &Database, texts: &[&str]) -> usize {
    let read = |text| {
        let statements = statements(&[text]);
        database.read(&statements, &control(), &mut CountingSink::default())
    };
    texts.iter().filter(|text| read(**text).is_ok()).count()
}

/// The database as SQL text, if it can be written as such within the bounds.
pub(crate) fn exported(database: &Database) -> Option<String> {
    let text = Arc::new(Mutex::new(Vec::new()));
    let into = Arc::clone(&text);
    let output = move |piece: bytes::Bytes| {
        let mut text = into.lock();
        text.extend_from_slice(&piece);
        text.len() <= EXPORT_BYTES_MAX
    };
    let deadline = Instant::now() + PATIENCE;
    database
        .export(&DumpOptions::default(), deadline, Box::new(output))
        .ok()?;
    let text = std::mem::take(&mut *text.lock());
    Some(String::from_utf8(text).expect("an export is UTF-8"))
}

fn control() -> Control {
    Control {
        deadline: Instant::now() + PATIENCE,
        steps_max: Some(STEPS_MAX),
    }
}

fn statements(texts: &[&str]) -> Vec<Statement> {
    let statement = |text: &&str| Statement {
        sql: (*text).to_owned(),
        params: Vec::new(),
    };
    texts.iter().map(statement).collect()
}

/// A row sink that reads every value, and only counts rows and bytes.
#[derive(Default)]
struct CountingSink {
    rows: u64,
    bytes: u64,
}

impl ResultSink for CountingSink {
    fn begin_statement(&mut self) {}

    fn columns(&mut self, _: &[&str]) -> Result<(), AnswerLimit> {
        Ok(())
    }

    fn begin_row(&mut self) {
        self.rows += 1;
    }

    fn cell(&mut self, _: usize, value: ValueRef<'_>) {
        if let ValueRef::Text(bytes) | ValueRef::Blob(bytes) = value {
            self.bytes += bytes.iter().map(|byte| u64::from(*byte)).sum::<u64>();
        }
    }

    fn end_row(&mut self) -> Result<(), AnswerLimit> {
        if self.rows > ROWS_MAX {
            return Err(AnswerLimit::Rows { max: ROWS_MAX });
        }
        Ok(())
    }

    fn end_statement(&mut self, _: &StatementStatistics) -> Result<(), AnswerLimit> {
        Ok(())
    }

    fn reset(&mut self) {}

    fn recorded(&self) -> &[u8] {
        b"[]"
    }
}
