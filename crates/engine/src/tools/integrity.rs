//! Runs SQLite's integrity check on one state of a database.
//!
//! A checksum proves that a copy has the pages that the leader wrote. This check finds pages that were written wrong, such as an
//! index that lacks rows. Every copy has them, so a finding marks no copy as damaged and starts no repair.
//!
//! The check opens a connection of its own, which has no cached schema and no settings of a client. In a node it queues like a long
//! read, and its memory is that of a statement. It is not counted as load of the database's clients.
//!
//! Trap: SQLite and its modules may word an interruption, a lack of memory or a failed read as a problem of the database. So what the
//! check reports after one of these is ignored.

use std::ffi::CString;
use std::io;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use tidemark_host::budget::Holder;
use tidemark_host::{DiskPath, Threads};
use tidemark_protocol::dump::quoted;
use tidemark_protocol::node::Integrity;
use tidemark_protocol::sql::tokens;
use tidemark_protocol::{PAGE_SIZE, PageNo, Seq, with_causes};

use crate::database::Database;
use crate::error::ReadError;
use crate::ffi::{Code, Connection, Step, VirtualWal, refusal};
use crate::options::Limits;
use crate::read::branch_view::StatePages;
use crate::read::read_queue::ReadPermit;
use crate::read::snapshot::Snapshot;

/// What an operator must know about a database that fails the check.
pub const CORRUPTION_ADVICE: &str = "All copies and backups of such a database have the same damage, so no node can repair it. \
    Keep its state with `tidemark db branch`. Then run REINDEX if only indexes are named, or else get the rows back as \
    docs/run/verify.md describes";

/// A check ends when it has found this many problems.
const PROBLEMS_MAX: usize = 20;
/// The description of a problem is cut off after this many characters.
const PROBLEM_CHARS_MAX: usize = 300;
/// The time limit of a check outside a node, where nobody else waits.
const OFFLINE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// A check in a node leaves one part in this many of its time for handing over what it has found.
const TIME_PARTS: u32 = 50;

const OUT_OF_TIME: &str = "it did not finish in time";
const OUT_OF_MEMORY: &str = "the node has no memory to spare for it";

impl Database {
    /// Checks the state that readers see, on one of `threads`. The check stops at the deadline, or when the future is dropped. Until
    /// then the WAL cannot start over.
    pub async fn check_integrity(
        self: &Arc<Self>,
        threads: &dyn Threads,
        deadline: Instant,
    ) -> Integrity {
        let database = Arc::clone(self);
        let until = deadline - deadline.saturating_duration_since(Instant::now()) / TIME_PARTS;
        let check = move |permit: &ReadPermit| database.check_in(permit, until.min(permit.until));
        match self.queue_read(threads, deadline, check).await {
            Some(Ok(integrity)) => integrity,
            Some(Err(ReadError::Deadline)) => incomplete(OUT_OF_TIME),
            Some(Err(ReadError::Busy { .. })) => incomplete("the node is busy with other reads"),
            Some(Err(error)) => incomplete(with_causes(&error)),
            None => incomplete("the node is stopping"),
        }
    }

    fn check_in(&self, permit: &ReadPermit, until: Instant) -> Result<Integrity, ReadError> {
        let shared = self.shared();
        let snapshot = self.snapshot()?;
        let pages: Arc<dyn StatePages> = match shared.branch_view() {
            Some(view) if snapshot.position().seq == Seq::ZERO => view.pages,
            _ => Arc::new(SnapshotPages(snapshot)),
        };
        let options = &shared.options;
        let integrity = check(&shared.path, pages, until, |connection| {
            connection.cancel_on(Some(permit.cancellation.clone()));
            connection.set_time_slicer(permit.turns.as_ref().map(|it| it.begin(until)));
            let holder = Holder::of(shared.id);
            connection.charged_to(&options.budget, options.patterns.clone(), holder)
        });
        // As an error, a timeout makes the queue repeat a brief attempt as a long read.
        match integrity == incomplete(OUT_OF_TIME) {
            true => Err(ReadError::Deadline),
            false => Ok(integrity),
        }
    }
}

/// Checks pages that no node serves. Any temporary file lies beside `path`.
pub(super) fn check_offline(path: &DiskPath, pages: Arc<dyn StatePages>) -> Integrity {
    check(path, pages, Instant::now() + OFFLINE_TIMEOUT, |it| it)
}

fn check(
    path: &DiskPath,
    pages: Arc<dyn StatePages>,
    until: Instant,
    set_up: impl FnOnce(Connection) -> Connection,
) -> Integrity {
    let unread = Arc::new(OnceLock::new());
    let wal = StateWal {
        pages,
        unread: Arc::clone(&unread),
    };
    // The node's own limits may be lower than those under which the schema was written.
    let mut limits = Limits::default();
    limits.sql_length = limits.script_sql_length();
    let connection = match Connection::open(path, Arc::new(Mutex::new(wal)), &limits) {
        Ok(connection) => set_up(connection),
        Err(code) => return incomplete(code.name()),
    };
    connection.bound(until, None);
    let _account = connection.open_account();
    let mut check = Check {
        connection: &connection,
        unread: &unread,
        problems: Vec::new(),
    };
    let ran = check.run();
    check.outcome(ran)
}

fn incomplete(reason: impl Into<String>) -> Integrity {
    let reason = reason.into();
    Integrity::Incomplete { reason }
}

struct Check<'c> {
    connection: &'c Connection,
    unread: &'c OnceLock<String>,
    problems: Vec<String>,
}

impl Check<'_> {
    /// Collects problems until the check ends or is disturbed, or there are enough.
    fn run(&mut self) -> Result<(), Code> {
        let connection = self.connection;
        // Clients can use this pragma to write rows that violate a CHECK, so such rows are not corruption.
        connection.run_internal(c"PRAGMA ignore_check_constraints=1")?;
        let tolerated = self.tolerated_endings()?;
        let mut rows = connection.prepare_internal(match tolerated.is_empty() {
            true => c"PRAGMA integrity_check(20)",
            // What is tolerated must not use up SQLite's count of problems.
            false => c"PRAGMA integrity_check(2000000000)",
        })?;
        while self.problems.len() < PROBLEMS_MAX
            && rows.step()? == Step::Row
            && self.disturbance().is_none()
        {
            let text = rows.text(0).unwrap_or_default();
            let is_tolerated = |ending: &String| text.starts_with("non-") && text.ends_with(ending);
            if text == "ok" || tolerated.iter().any(is_tolerated) {
                continue;
            }
            // One row has all problems of the b-trees, below a heading.
            let lines = text.lines().filter(|it| !it.starts_with("*** in database"));
            let lines = lines.take(PROBLEMS_MAX - self.problems.len());
            self.problems.extend(lines.map(shortened));
        }
        match self.problems.is_empty() {
            true => self.count_partial_indexes(),
            false => Ok(()),
        }
    }

    /// Finds partial indexes that have entries for rows that are gone. SQLite counts only the entries of other indexes.
    fn count_partial_indexes(&mut self) -> Result<(), Code> {
        let connection = self.connection;
        let mut indexes = connection.prepare_internal(
            c"SELECT name, tbl_name, sql FROM sqlite_schema WHERE type = 'index' AND instr(lower(sql), 'where')",
        )?;
        while self.problems.len() < PROBLEMS_MAX && indexes.step()? == Step::Row {
            let [name, table, sql] = [0, 1, 2].map(|at| indexes.text(at).unwrap_or_default());
            let Some(keyword) = tokens(&sql).find(|it| it.is("WHERE")) else {
                continue;
            };
            // A comment may follow the condition.
            let end = tokens(&sql).last().map_or(sql.len(), |it| it.end());
            let (index, table) = (quoted(&name), quoted(&table));
            let condition = &sql[keyword.end()..end];
            let surplus = CString::new(format!(
                "SELECT (SELECT count(*) FROM {table} INDEXED BY {index} WHERE {condition})
                      - (SELECT count(*) FILTER (WHERE {condition}) FROM {table} NOT INDEXED)"
            ));
            let mut surplus = match connection.prepare_internal(&surplus.unwrap_or_default()) {
                // The planner cannot use every index for its own condition. No query gets rows from such an index.
                Err(code) if code.primary() == Code::ERROR => continue,
                prepared => prepared?,
            };
            surplus.step()?;
            if surplus.integer(0) > 0 && self.disturbance().is_none() {
                let problem = format!("wrong # of entries in index {name}");
                self.problems.push(shortened(&problem));
            }
        }
        Ok(())
    }

    /// Returns how SQLite's report of a wrong type ends, for each generated column of a table that may be STRICT. Releases before
    /// 0.4.0 accepted any type there, and such rows are as harmless as those that violate a CHECK.
    fn tolerated_endings(&self) -> Result<Vec<String>, Code> {
        let connection = self.connection;
        let mut tables = connection.prepare_internal(
            c"SELECT name FROM sqlite_schema WHERE type = 'table' AND rootpage > 0 AND instr(lower(sql), 'strict')",
        )?;
        let mut endings = Vec::new();
        while tables.step()? == Step::Row {
            let table = tables.text(0).unwrap_or_default();
            let Ok(sql) = CString::new(format!("PRAGMA table_xinfo({})", quoted(&table))) else {
                continue;
            };
            let mut columns = connection.prepare_internal(&sql)?;
            while columns.step()? == Step::Row {
                let (name, is_generated) = (columns.text(1), columns.integer(6) >= 2);
                let name = name.filter(|_| is_generated);
                endings.extend(name.map(|name| format!(" value in {table}.{name}")));
            }
        }
        Ok(endings)
    }

    /// Returns what has kept SQLite from seeing the pages as they are, if anything.
    fn disturbance(&self) -> Option<&str> {
        let stopped = self.connection.stopped().map(|_| OUT_OF_TIME);
        let refused = refusal().map(|_| OUT_OF_MEMORY);
        let unread = self.unread.get().map(String::as_str);
        unread.or(stopped).or(refused)
    }

    fn outcome(mut self, ran: Result<(), Code>) -> Integrity {
        let mut reason = self.disturbance().map(str::to_owned);
        if let (None, Err(code)) = (&reason, ran) {
            let message = shortened(&self.connection.message());
            match code.primary() {
                Code::CORRUPT | Code::NOTADB => self.problems.push(message),
                _ => reason = Some(format!("SQLite stopped with the error: {message}")),
            }
        }
        let problems = self.problems;
        match problems.is_empty() {
            true => reason.map_or(Integrity::Sound, incomplete),
            false => Integrity::Corrupt { problems },
        }
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(PROBLEM_CHARS_MAX).collect()
}

/// Serves a connection the pages of one state, with page numbers as frame numbers.
#[derive(Debug)]
struct StateWal {
    pages: Arc<dyn StatePages>,
    /// Describes the first read that failed.
    unread: Arc<OnceLock<String>>,
}

impl VirtualWal for StateWal {
    fn begin_read(&mut self) -> Result<bool, Code> {
        Ok(false)
    }

    fn end_read(&mut self) {}

    fn find_frame(&mut self, page: PageNo) -> u32 {
        page.0
    }

    fn read_frame(&mut self, frame: u32, into: &mut [u8; PAGE_SIZE]) -> Result<(), Code> {
        if frame > self.pages.page_count() {
            return Err(Code(Code::CORRUPT));
        }
        self.pages.page(PageNo(frame), into).map_err(|error| {
            let describe = || format!("page {frame} cannot be read: {}", with_causes(&error));
            self.unread.get_or_init(describe);
            Code(Code::IOERR)
        })
    }

    fn pages(&mut self) -> u32 {
        self.pages.page_count()
    }
}

#[derive(Debug)]
struct SnapshotPages(Snapshot);

impl StatePages for SnapshotPages {
    fn page_count(&self) -> u32 {
        self.0.page_count()
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        self.0.read(page, into).map_err(io::Error::other)
    }
}
