//! The overlay against plain SQLite: the same statements on both, savepoints and spills included, which clients cannot send but
//! SQLite itself uses. No page of a rolled-back savepoint may survive.

use std::sync::{Arc, Mutex};

use tidemark_host::TempDir;
use tidemark_host::budget::Holder;
use tidemark_protocol::transaction::TransactionHeader;
use tidemark_protocol::{Epoch, LocalId, Position, StateChecksum};

use super::*;
use crate::ffi::{Connection, Prepared, Step};
use crate::files::hash::Change;
use crate::options::Limits;
use crate::{Database, Options};

/// Size limit of a transaction in these tests.
const BYTES_MAX: usize = 2 << 20;

/// A connection over an overlay.
struct Side {
    connection: Connection,
    wal: Arc<Mutex<Overlay>>,
    seq: u64,
}

impl Side {
    fn open(shared: &Arc<Shared>) -> Self {
        let memory = Reservation::empty(Pool::new(usize::MAX), Holder::NODE);
        let wal = Arc::new(Mutex::new(Overlay::new(
            Arc::clone(shared),
            BYTES_MAX,
            memory,
        )));
        let connection =
            Connection::open(&shared.path, wal.clone(), &Limits::default()).expect("opened");
        Self {
            connection,
            wal,
            seq: 0,
        }
    }

    fn run(&self, sql: &str) {
        let sql = std::ffi::CString::new(sql).expect("no zero byte");
        let ran = self.connection.run_internal(&sql);
        ran.unwrap_or_else(|code| panic!("{sql:?}: {code:?} {}", self.connection.message()));
    }

    fn text(&self, sql: &std::ffi::CStr) -> String {
        let mut prepared: Prepared = self
            .connection
            .prepare_internal(sql)
            .expect("valid statement");
        self.connection.internally(|| {
            let step = prepared.step();
            assert_eq!(step, Ok(Step::Row), "{}", self.connection.message());
            let value = prepared.column(0);
            let tidemark_protocol::ValueRef::Text(text) = value else {
                panic!("{value:?}")
            };
            String::from_utf8(text.to_vec()).expect("UTF-8")
        })
    }

    /// The content as text.
    fn content(&self) -> String {
        self.text(c"SELECT coalesce(group_concat(a || ':' || quote(b), ';'), '') FROM (SELECT * FROM t ORDER BY a)")
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Overlay> {
        self.wal.lock().expect("no panic in the WAL")
    }

    /// Makes a record of what was committed.
    fn seal(&mut self) {
        let Some((pages, pages_after)) = self.lock().take_sealed() else {
            return;
        };
        let at = |seq| Position {
            epoch: Epoch::FIRST,
            seq: Seq(seq),
            checksum: StateChecksum::default(),
        };
        let header = TransactionHeader {
            database: LocalId::CATALOGUE,
            base: at(self.seq),
            next: at(self.seq + 1),
            request: None,
            proposed_at_ms: 0,
            pages_after,
        };
        self.seq += 1;
        let transaction = pages.finish(header, &[]).expect("a valid record");
        self.lock().push(transaction);
    }
}

/// splitmix64.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound
    }
}

/// Runs random transactions with savepoints on an overlay and on a database in memory, and compares.
#[allow(clippy::print_stdout)]
fn check(seed: u64) {
    println!("seed {seed}");
    let directory = TempDir::new().expect("a directory");
    let files = empty_files(&directory);
    let mut real = Side::open(&files);
    let plain = Side {
        connection: Connection::open_in_memory(&Limits::default()).expect("opened"),
        ..Side::open(&files)
    };
    let mut random = Random(seed);
    real.run("PRAGMA cache_size=6"); // pages: nearly every statement spills
    let both = |real: &Side, sql: &str| {
        real.run(sql);
        plain.run(sql);
    };
    both(&real, "CREATE TABLE t(a INTEGER PRIMARY KEY, b)");
    real.seal();
    both(&real, "CREATE INDEX i ON t(b)");
    real.seal();
    let mut spilled = false;
    for _ in 0..30 {
        let (before, pages_before) = (plain.content(), real.lock().pages());
        both(&real, "BEGIN IMMEDIATE");
        let mut depth = 0;
        for _ in 0..1 + random.below(12) {
            if depth == 0 {
                real.lock().release_savepoints();
            }
            let n = random.below(60);
            let sql = match random.below(10) {
                0 | 1 => format!(
                    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 30)
                     INSERT INTO t(b) SELECT hex(zeroblob({n} + i)) FROM n"
                ),
                2 => format!("UPDATE t SET b = b || '{n}' WHERE a % 5 < 3"),
                3 => format!("UPDATE t SET b = substr(b, 1, {n})"),
                4 => format!("DELETE FROM t WHERE a % 11 = {}", n % 11),
                5 => format!("INSERT INTO t(b) VALUES(hex(zeroblob({n} * 200)))"),
                6 | 7 => {
                    depth += 1;
                    format!("SAVEPOINT s{depth}")
                }
                8 if depth > 0 => {
                    depth = 1 + random.below(depth);
                    format!("ROLLBACK TO s{depth}")
                }
                9 if depth > 0 => {
                    depth -= 1;
                    format!("RELEASE s{}", depth + 1)
                }
                _ => continue,
            };
            both(&real, &sql);
            spilled |= !real.lock().written.is_empty();
            assert_eq!(real.content(), plain.content(), "{sql}");
        }
        if random.below(4) == 0 {
            both(&real, "ROLLBACK");
            assert_eq!(plain.content(), before);
            assert_eq!(real.lock().pages(), pages_before);
            let wal = real.lock();
            assert!(wal.sealed.is_none() && wal.written.is_empty());
        } else {
            both(&real, "COMMIT");
            real.seal();
        }
        assert_eq!(real.content(), plain.content());
        let waiting = real.lock().pending.len();
        if waiting > 0 && random.below(3) == 0 {
            let count = 1 + usize::try_from(random.below(waiting as u64)).expect("small");
            apply(&mut real.lock(), count);
            assert_eq!(real.lock().pending.len(), waiting - count);
        }
        assert_eq!(real.content(), plain.content());
        assert_eq!(real.text(c"PRAGMA integrity_check"), "ok");
    }
    assert!(
        spilled,
        "the cache was large enough for everything: nothing was tested"
    );
    // Once all records are applied, a connection without the overlay sees the same content.
    let waiting = real.lock().pending.len();
    if waiting > 0 {
        apply(&mut real.lock(), waiting);
    }
    assert_eq!(real.lock().bytes, 0);
    assert!(real.lock().latest.is_empty());
    let other = Side::open(&files);
    assert_eq!(other.content(), plain.content());
    assert_eq!(other.text(c"PRAGMA integrity_check"), "ok");
}

#[test]
fn spills_and_savepoints_come_out_as_in_plain_sqlite() {
    for seed in 1..4 {
        check(seed);
    }
    check(u64::from(std::process::id()));
}

/// Checks that a transaction that inserts `rows` rows of 10 kB exceeds the size limit, and leaves no trace.
#[track_caller]
fn refuses(rows: u32, in_the_end: bool) {
    let directory = TempDir::new().expect("a directory");
    let files = empty_files(&directory);
    let mut side = Side::open(&files);
    side.run("PRAGMA cache_size=100"); // pages
    side.run("CREATE TABLE t(a INTEGER PRIMARY KEY, b)");
    side.seal();
    side.run("INSERT INTO t VALUES(1, 'kept')");
    side.seal();
    side.run("BEGIN IMMEDIATE");
    side.run("UPDATE t SET b = 'lost'");
    let huge = format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})
         INSERT INTO t(b) SELECT zeroblob(10000) FROM n"
    );
    let huge = std::ffi::CString::new(huge).expect("no zero byte");
    let ran = side.connection.run_internal(&huge);
    assert_eq!(ran.is_ok(), in_the_end, "{ran:?}");
    if in_the_end {
        assert_eq!(
            side.connection.run_internal(c"COMMIT"),
            Err(Code(Code::FULL))
        );
    }
    let refused = side.lock().take_too_large();
    assert!(refused.is_some_and(|(bytes, max)| bytes > max));
    if !side.connection.is_autocommit() {
        side.run("ROLLBACK");
    }
    let wal = side.lock();
    assert!(wal.current.is_none() && wal.written.is_empty());
    drop(wal);
    assert_eq!(side.content(), "1:'kept'");
    assert_eq!(side.text(c"PRAGMA integrity_check"), "ok");
    side.run("UPDATE t SET b = 'next'");
    side.seal();
    assert_eq!(side.content(), "1:'next'");
}

#[test]
fn a_transaction_that_outgrows_the_record_is_undone() {
    refuses(300, true);
}

/// SQLite rolls back nothing after this failure, so the pages written so far could leak into the next transaction.
#[test]
fn a_transaction_that_grows_too_large_while_it_runs_is_undone() {
    refuses(u32::MAX, false);
}

fn apply(overlay: &mut Overlay, count: usize) {
    let applied = overlay.take_pending(count);
    let pages_after = applied[count - 1].header().pages_after;
    overlay
        .shared
        .known
        .advance(&Vec::from_iter(applied.iter().map(Change::of)));
    let end = overlay.write(&applied, pages_after).expect("applied");
    overlay.shared.wal().end = end;
}

fn empty_files(directory: &TempDir) -> Arc<Shared> {
    let opened = Database::open(directory.path(), LocalId::CATALOGUE, &Options::default());
    Arc::clone(opened.expect("opened").database.shared())
}
