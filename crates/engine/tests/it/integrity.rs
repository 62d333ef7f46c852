//! SQLite's integrity check finds what checksums vouch for, reports no sound database, and says when it did not finish.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use tidemark_engine::{Depth, Options, StatePages, check_file, inspect, page_hash};
use tidemark_host::ThreadPool;
use tidemark_host::budget::{Holder, Pool};
use tidemark_protocol::node::Integrity;
use tidemark_protocol::{PAGE_SIZE, PageNo};

use crate::support::{Node, id, stamp};

const ROWS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500)";

async fn check_within(node: &Node, limit: Duration) -> Integrity {
    let threads = ThreadPool::new(Pool::new(2));
    node.database
        .check_integrity(&threads, Instant::now() + limit)
        .await
}

async fn check(node: &Node) -> Integrity {
    check_within(node, Duration::from_secs(60)).await
}

/// Checks the open database, its files with their WAL, and a plain file. All three must give one result, and blame no file.
async fn check_everywhere(node: &mut Node) -> Integrity {
    let integrity = check(node).await;
    let seen = inspect(&node.path, id(), Depth::Full);
    assert_eq!(
        (seen.integrity.as_ref(), seen.findings),
        (Some(&integrity), vec![])
    );
    node.bytes();
    assert_eq!(check_file(&node.path.join("main.db")).unwrap(), integrity);
    assert!(node.database.verify().unwrap().intact);
    integrity
}

/// Commits a change of raw pages, so that the checksum vouches for them.
fn rewrite(node: &mut Node, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = node.bytes();
    change(&mut bytes);
    let pages = bytes.as_chunks::<PAGE_SIZE>().0;
    let hashes = Vec::from_iter(
        (1..)
            .map(PageNo)
            .zip(pages)
            .map(|(page, it)| page_hash(page, it)),
    );
    let read = |page: PageNo, into: &mut [u8; PAGE_SIZE]| {
        *into = pages[page.0 as usize - 1];
        Ok(())
    };
    let written = node.owner.restore(&hashes, read, &stamp(), &[]);
    let next = written.unwrap().unwrap().header().next;
    node.owner.apply_pending(next.seq).unwrap();
}

/// Returns a database in which `sql` ran, and whose file then had `from` replaced by `to`.
fn edited(sql: &str, from: &str, to: &str) -> Node {
    let mut node = Node::new();
    node.commit(sql);
    rewrite(&mut node, |bytes| {
        let at = bytes
            .windows(from.len())
            .position(|it| it == from.as_bytes());
        bytes[at.unwrap()..][..from.len()].copy_from_slice(to.as_bytes());
    });
    node
}

#[track_caller]
fn assert_corrupt(integrity: &Integrity, problem: &str) {
    let has = |problems: &[String]| problems.iter().any(|it| it.contains(problem));
    assert!(
        matches!(integrity, Integrity::Corrupt { problems } if has(problems)),
        "{problem}: {integrity:?}"
    );
}

#[track_caller]
fn assert_incomplete(integrity: &Integrity, why: &str) {
    assert!(
        matches!(integrity, Integrity::Incomplete { reason } if reason.contains(why)),
        "{why}: {integrity:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn corruption_under_a_right_checksum_is_found_and_blames_no_copy() {
    let table = "CREATE TABLE t(a, b); INSERT INTO t VALUES ('one', 1), ('two', 1)";
    for (index, from, to, problem) in [
        (
            "CREATE INDEX i ON t(a)",
            "two",
            "six",
            "row 2 missing from index i",
        ),
        (
            "CREATE INDEX i ON t(a) WHERE b = 2",
            "b = 2",
            "b = 1",
            "missing from index i",
        ),
        (
            "CREATE INDEX i ON t(a) WHERE b = 1",
            "b = 1",
            "b = 2",
            "wrong # of entries in index i",
        ),
        (
            "CREATE /*  */ INDEX i ON t(b) /*  */ WHERE 1",
            "INDEX i ON t(b) /*  */",
            "UNIQUE INDEX i ON t(b)",
            "non-unique entry in index i",
        ),
        (
            "CREATE INDEX i ON t(a)",
            "ON t(a)",
            "ON t(z)",
            "malformed database schema",
        ),
        (
            "CREATE VIRTUAL TABLE f USING fts5(x); INSERT INTO f VALUES ('Tide')",
            "Tide",
            "Mark",
            "FTS5 table main.f",
        ),
    ] {
        let mut node = edited(&format!("{table}; {index}"), from, to);
        assert_corrupt(&check_everywhere(&mut node).await, problem);
    }

    // A page that is no b-tree page, and more problems than are listed.
    let mut node = Node::new();
    node.commit(&format!(
        "CREATE TABLE t(a); {ROWS} INSERT INTO t SELECT zeroblob(3000) FROM n"
    ));
    rewrite(&mut node, |bytes| bytes[PAGE_SIZE] = 0xff);
    let integrity = check_everywhere(&mut node).await;
    assert_corrupt(&integrity, "page 2");
    assert!(matches!(integrity, Integrity::Corrupt { problems } if problems.len() == 20));
}

#[tokio::test(flavor = "multi_thread")]
async fn sound_databases_of_every_kind_pass() {
    assert_eq!(check(&Node::new()).await, Integrity::Sound);
    for has_older_writers in [false, true] {
        let options = Options::default();
        options
            .has_older_writers
            .store(has_older_writers, Ordering::Relaxed);
        let mut node = Node::with(&options);
        for sql in [
            "PRAGMA double_quoted_strings = ON",
            "CREATE TABLE t(id INTEGER PRIMARY KEY, x TEXT, v F32_BLOB(2), day TEXT AS (date(x)), root REAL AS (sqrt(id)) STORED)",
            "CREATE INDEX days ON t(day, concat_ws('-', '', x), log(0.5, id))",
            "CREATE INDEX patterns ON t(regexp_replace(x, '9+', '')) WHERE x REGEXP '^2' AND x LIKE '2%'",
            r#"CREATE INDEX "where" ON t(x) WHERE t.id > '7' OR x = "word" -- a comment"#,
            "CREATE INDEX never ON t(x) WHERE 0; CREATE INDEX dated ON t(id) WHERE date(x) = '2025-01-01'",
            "CREATE INDEX some_near ON t(libsql_vector_idx(v)) WHERE id < 9",
            "CREATE TABLE w(k PRIMARY KEY, n) WITHOUT ROWID; CREATE INDEX wn ON w(n) WHERE n IS NOT NULL; INSERT INTO w VALUES (1, 1), (2, NULL)",
            "CREATE INDEX near ON t(libsql_vector_idx(v))",
            "CREATE VIRTUAL TABLE own USING fts5(x); CREATE VIRTUAL TABLE outer_text USING fts5(day, content=t, content_rowid=id)",
            "CREATE VIRTUAL TABLE bare USING fts5(x, content=''); CREATE VIRTUAL TABLE words USING fts5vocab(own, row)",
            "CREATE VIRTUAL TABLE boxes USING rtree(id, low, high)",
            &format!(
                "{ROWS} INSERT INTO t(id, x, v) SELECT i, '2024-12-31 23:59:59.9999', vector('[1,' || i || ']') FROM n LIMIT 50"
            ),
            "INSERT INTO own SELECT x FROM t; INSERT INTO bare SELECT x FROM t; INSERT INTO outer_text(outer_text) VALUES ('rebuild')",
            &format!("{ROWS} INSERT INTO boxes SELECT i, i, i + 1 FROM n"),
            "DELETE FROM t WHERE id % 3 = 0; DELETE FROM own WHERE rowid % 3 = 0; DELETE FROM boxes WHERE id % 3 = 0",
            "CREATE TABLE c(n CHECK (n > 0)); PRAGMA ignore_check_constraints = ON; INSERT INTO c VALUES (-1)",
            "CREATE TABLE gone(a); CREATE VIEW broken AS SELECT a FROM gone; DROP TABLE gone; ANALYZE",
            "CREATE TABLE pragma_table_xinfo(strict)",
        ] {
            node.commit(sql);
        }
        options.has_older_writers.store(false, Ordering::Relaxed);
        assert_eq!(check_everywhere(&mut node).await, Integrity::Sound);
    }
}

/// Releases before 0.4.0 wrote such rows.
#[tokio::test(flavor = "multi_thread")]
async fn wrong_types_in_generated_columns_of_a_strict_table_pass_and_hide_nothing() {
    let sql = format!(
        "CREATE TABLE t(a TEXT, g ANY AS (a), b ANY) STRICT; {ROWS} INSERT INTO t(a) SELECT 'many' FROM n;
         INSERT INTO t(a, b) VALUES ('many', 'text')"
    );
    let mut node = edited(&sql, "g ANY", "g INT");
    assert_eq!(check_everywhere(&mut node).await, Integrity::Sound);
    let mut node = edited(&sql, "g ANY AS (a), b ANY", "g INT AS (a), b INT");
    assert_corrupt(&check_everywhere(&mut node).await, "non-INT value in t.b");
}

/// Pages of which only some reads succeed.
#[derive(Debug)]
struct Failing(Vec<u8>, AtomicU32);

impl StatePages for Failing {
    fn page_count(&self) -> u32 {
        (self.0.len() / PAGE_SIZE) as u32
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        let left = self
            .1
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |it| it.checked_sub(1));
        left.map_err(|_| io::Error::other("the disk fails"))?;
        *into = self.0.as_chunks().0[page.0 as usize - 1];
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_without_time_or_memory_or_pages_is_incomplete() {
    let mut node = Node::new();
    node.commit(&format!(
        "CREATE TABLE t(a); CREATE INDEX i ON t(a); CREATE VIRTUAL TABLE f USING fts5(x);
         {ROWS} INSERT INTO t SELECT hex(randomblob(20)) FROM n; INSERT INTO f SELECT a FROM t"
    ));
    assert_incomplete(&check_within(&node, Duration::ZERO).await, "");

    let pool = &node.database.budget().statement_bytes;
    let all = pool.reserve_anyway(Holder::NODE, pool.size() + pool.size() / 2);
    assert_incomplete(&check(&node).await, "memory");
    drop(all);
    assert_eq!(check(&node).await, Integrity::Sound);

    // SQLite words a failed read in many ways, depending on the page.
    let (bytes, position, branch) = (node.bytes(), node.database.position().unwrap(), Node::new());
    for reads in 0.. {
        branch
            .database
            .show(position, Arc::new(Failing(bytes.clone(), reads.into())));
        let integrity = check(&branch).await;
        if integrity == Integrity::Sound && reads > 20 {
            break;
        }
        assert_incomplete(&integrity, "the disk fails");
    }

    // A row on which an expression fails ends SQLite's check.
    let sql = "CREATE TABLE t(a, g TEXT AS (trim(a))); INSERT INTO t VALUES ('no JSON')";
    assert_incomplete(&check(&edited(sql, "trim", "json")).await, "malformed JSON");
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_of_one_copy_is_not_called_corruption() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a); CREATE INDEX i ON t(a); INSERT INTO t VALUES ('tide')");
    let mut bytes = node.bytes();
    bytes[2 * PAGE_SIZE - 1] ^= 1;
    std::fs::write(node.path.join("main.db"), bytes).unwrap();
    assert_incomplete(&check(&node).await, "damaged");
    assert_eq!(inspect(&node.path, id(), Depth::Full).integrity, None);
}
