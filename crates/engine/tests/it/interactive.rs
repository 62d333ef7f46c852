//! Interactive transactions, which stay open between calls. Only their own client sees their changes.

use tidemark_engine::{CheckpointMode, ExecuteError, Options};
use tidemark_host::budget::Pool;
use tidemark_protocol::{PageNo, Rights, Transaction};

use crate::support::{Node, Random, Rows, TRANSACTION, soon, stamp, statement};

impl Node {
    pub(crate) fn begin(&mut self) {
        self.owner.begin(&soon()).expect("nothing is open");
    }

    pub(crate) fn try_step(&mut self, sql: &str) -> Result<Rows, ExecuteError> {
        let mut rows = Rows::default();
        let run = self
            .owner
            .run_in_transaction(Rights::ALL, &[statement(sql)], &soon(), &mut rows);
        run.map(|()| rows)
    }

    pub(crate) fn run_in_transaction(&mut self, sql: &str) -> Rows {
        let ran = self.try_step(sql);
        ran.unwrap_or_else(|error| panic!("{sql}: {error}"))
    }

    pub(crate) fn finish(&mut self) -> Option<Transaction> {
        let made = self
            .owner
            .commit_transaction(&stamp(), &soon())
            .expect("it commits");
        if let Some(made) = &made {
            self.owner
                .apply_pending(made.header().next.seq)
                .expect("flushed");
        }
        made
    }
}

fn counted(node: &Node) -> i64 {
    node.read("SELECT count(*) FROM t").1.integer()
}

/// Uncommitted changes are invisible to other readers, and the commit makes one ordinary transaction record.
#[test]
fn changes_are_its_own_until_it_ends() {
    let mut node = Node::new();
    let table = node.commit("CREATE TABLE t(a PRIMARY KEY, b)");
    node.begin();
    node.run_in_transaction("INSERT INTO t VALUES(1, 1), (2, 2)");
    assert_eq!(
        node.run_in_transaction("SELECT count(*) FROM t").integer(),
        2
    );
    assert_eq!(
        node.run_in_transaction("SELECT last_insert_rowid()")
            .integer(),
        2
    );
    assert_eq!(counted(&node), 0);
    assert!(node.owner.is_interactive());
    // Pages can be read while the transaction is open, since another voter may request them.
    let mut page = Box::new([0; 4096]);
    node.owner.page(PageNo(1), &mut page).expect("there is one");
    assert_eq!(&page[..6], b"SQLite");
    let made = node.finish().expect("it wrote");
    assert_eq!(made.header().base, table.header().next);
    assert_eq!(counted(&node), 2);

    node.begin();
    assert_eq!(
        node.run_in_transaction("SELECT count(*) FROM t").integer(),
        2
    );
    assert_eq!(node.finish(), None, "it only read");
    node.begin();
    node.run_in_transaction("DELETE FROM t");
    node.owner.roll_back().expect("undone");
    assert!(!node.owner.is_interactive());
    assert_eq!(node.execute("SELECT count(*) FROM t").1.integer(), 2);
}

/// As in SQLite, only the failed statement is rolled back, and the transaction continues.
#[test]
fn refused_statement_is_undone_alone() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a PRIMARY KEY)");
    node.begin();
    node.run_in_transaction("INSERT INTO t VALUES(1)");
    for sql in [
        "INSERT INTO t VALUES(2), (1)",
        "SELECT nope",
        "COMMIT",
        "BEGIN",
    ] {
        let refused = node.try_step(sql);
        assert!(
            matches!(refused, Err(ExecuteError::Sql(_))),
            "{sql}: {refused:?}"
        );
        assert!(node.owner.is_interactive(), "{sql}");
    }
    assert_eq!(
        node.run_in_transaction("SELECT group_concat(a) FROM t")
            .text(),
        "1"
    );
    node.try_step("INSERT OR ROLLBACK INTO t VALUES(1)")
        .expect_err("it is there");
    assert!(!node.owner.is_interactive());
    let over = node.try_step("INSERT INTO t VALUES(3)");
    assert!(
        matches!(over, Err(ExecuteError::NotOpen { .. })),
        "{over:?}"
    );
    assert_eq!(counted(&node), 0);
}

/// An answer that is cut off must not leave half of what its statement did.
#[test]
fn more_than_a_refusal_ends_it() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a)");
    node.begin();
    let mut rows = Rows {
        rows_max: Some(1),
        ..Rows::default()
    };
    let insert = [statement("INSERT INTO t VALUES(1), (2), (3) RETURNING a")];
    let ran = node
        .owner
        .run_in_transaction(Rights::ALL, &insert, &soon(), &mut rows);
    assert!(matches!(ran, Err(ExecuteError::Answer(_))), "{ran:?}");
    assert!(!node.owner.is_interactive());
    assert_eq!(node.execute("SELECT count(*) FROM t").1.integer(), 0);
}

/// The changes exceed the cache, so pages are spilled and read back, also across savepoints.
#[test]
fn savepoints_bring_back_what_was_there() {
    let mut node = Node::with(&Options {
        cache_kib: 64,
        ..Options::default()
    });
    node.commit("CREATE TABLE t(a INTEGER PRIMARY KEY, b)");
    let fill = "INSERT INTO t WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 400) \
                SELECT i, randomblob(900) FROM n";
    node.commit(fill);
    let mut random = Random(5);
    node.begin();
    let digest = "SELECT group_concat(a || hex(substr(b, 1, 4))) FROM t";
    let mut marks: Vec<String> = Vec::new();
    for _ in 0..120 {
        match random.below(4) {
            0 if marks.len() < 6 => {
                node.run_in_transaction(&format!("SAVEPOINT s{}", marks.len()));
                let content = node.run_in_transaction(digest).text();
                marks.push(content);
            }
            1 if !marks.is_empty() => {
                let to = random.below(marks.len() as u64) as usize;
                node.run_in_transaction(&format!("ROLLBACK TO s{to}"));
                assert_eq!(node.run_in_transaction(digest).text(), marks[to]);
                marks.truncate(to + 1);
            }
            2 if marks.len() > 2 => {
                let to = marks.len() - 1;
                node.run_in_transaction(&format!("RELEASE s{to}"));
                marks.truncate(to);
            }
            _ => {
                let from = random.below(400);
                let sql = format!(
                    "UPDATE t SET b = randomblob(900) WHERE a BETWEEN {from} AND {from} + 150"
                );
                node.run_in_transaction(&sql);
            }
        }
    }
    let left = node.run_in_transaction(digest).text();
    node.finish().expect("it wrote");
    assert_eq!(node.read(digest).1.text(), left);
    assert_eq!(node.read("PRAGMA integrity_check").1.text(), "ok");
    let refused = node.refused("SAVEPOINT s0");
    assert!(refused.starts_with(TRANSACTION), "{refused}");
}

/// Any other change to the database succeeds and aborts the open transaction, whose base state is gone.
#[test]
fn other_work_on_the_files_ends_it() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a)");
    let works: [fn(&mut Node); 2] = [
        |node| drop(node.commit("INSERT INTO t VALUES(1)")),
        |node| node.owner.discard().expect("nothing awaits"),
    ];
    for work in works {
        node.begin();
        node.run_in_transaction("DELETE FROM t");
        work(&mut node);
        assert!(!node.owner.is_interactive());
        let over = node.owner.commit_transaction(&stamp(), &soon());
        assert!(
            matches!(over, Err(ExecuteError::NotOpen { .. })),
            "{over:?}"
        );
        assert_eq!(counted(&node), 1);
    }
}

/// The transaction reads pages that were dirty or in the WAL when it began. None of its own changes may reach the files.
#[test]
fn checkpoint_leaves_it_open_and_makes_only_earlier_commits_durable() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a); CREATE TABLE in_wal AS SELECT zeroblob(50000) AS a");
    node.owner.keep_dirty_pages(Pool::new(usize::MAX));
    node.commit("CREATE TABLE dirty AS SELECT zeroblob(50000) AS a");
    let before = node.owner.position();
    // A new connection has no page in its cache.
    node.owner.disconnect();
    node.begin();
    node.run_in_transaction("INSERT INTO t VALUES(zeroblob(20000000))");
    node.run_in_transaction("SAVEPOINT s");
    node.run_in_transaction("INSERT INTO t VALUES(0)");

    assert_eq!(node.owner.sync_wal().ok(), before);
    let done = node
        .owner
        .checkpoint(CheckpointMode::Truncate)
        .expect("done");
    assert_eq!(
        (done.durable, done.wal_frames, counted(&node)),
        (before, 0, 0)
    );

    node.run_in_transaction("ROLLBACK TO s");
    node.run_in_transaction("INSERT INTO t SELECT 1 FROM in_wal JOIN dirty USING (a)");
    node.finish();
    assert_eq!(counted(&node), 2);
}

/// After a deferred constraint fails the commit, the client can still fix the violation.
#[test]
fn foreign_keys_that_are_violated_at_the_end_keep_it_open() {
    let mut node = Node::new();
    node.commit("CREATE TABLE p(id INTEGER PRIMARY KEY); CREATE TABLE t(p REFERENCES p DEFERRABLE INITIALLY DEFERRED)");
    node.begin();
    node.run_in_transaction("INSERT INTO t VALUES(7)");
    let refused = node.owner.commit_transaction(&stamp(), &soon());
    assert!(matches!(refused, Err(ExecuteError::Sql(_))), "{refused:?}");
    assert!(node.owner.is_interactive());
    node.run_in_transaction("INSERT OR IGNORE INTO p VALUES(7)");
    node.finish().expect("it wrote");
    node.refused("INSERT INTO t VALUES(8)");
}
