//! A connection keeps nothing that it has learned from pages which are gone, even if the schema version has the same value again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;

use tidemark_engine::{
    Admission, Control, ExecuteError, Growth, PinnedRead, ReadError, UsedPages, page_hash,
};
use tidemark_protocol::{
    ConnectionState, Failure, FailureKind, PAGE_SIZE, PageNo, Rights, Transaction, Value,
};

use crate::support::{Node, Random, Rows, soon, stamp, statement};

/// Refuses every transaction while it is switched on, as the size limit does.
#[derive(Debug, Default)]
struct Refusal(AtomicBool);

impl Admission for Refusal {
    fn has_drop_protection(&self) -> bool {
        false
    }

    fn is_above_limit(&self, _: u32) -> bool {
        false
    }

    fn admit(&self, _: Growth, _: Option<UsedPages>) -> Result<(), Failure> {
        match self.0.load(Relaxed) {
            true => Err(Failure::new(FailureKind::Sql, "refused")),
            false => Ok(()),
        }
    }
}

/// The ways in which the writer runs a transaction that never becomes part of the database.
#[derive(Clone, Copy, Debug)]
enum Loss {
    Discarded,
    Refused,
    RefusedAtCommit,
    RolledBack,
    RolledBackToSavepoint,
    Failed,
}

const LOSSES: [Loss; 6] = [
    Loss::Discarded,
    Loss::Refused,
    Loss::RefusedAtCommit,
    Loss::RolledBack,
    Loss::RolledBackToSavepoint,
    Loss::Failed,
];

/// The pages of a past state, and their hashes.
struct Past(Vec<u64>, Vec<[u8; PAGE_SIZE]>);

impl Node {
    /// Runs the statements, of which any may fail, and loses them.
    fn lose(&mut self, loss: Loss, texts: &[&str]) {
        let mut statements = Vec::from_iter(texts.iter().map(|it| statement(it)));
        let refusal = Arc::new(Refusal::default());
        self.owner.set_admission(refusal.clone());
        let is_refused = matches!(loss, Loss::Refused | Loss::RefusedAtCommit);
        refusal.0.store(is_refused, Relaxed);
        let before = self.owner.tip();
        match loss {
            Loss::Discarded => {
                drop(self.try_execute(&statements));
                self.owner.discard().unwrap();
            }
            Loss::Refused => drop(self.try_execute(&statements)),
            Loss::Failed => {
                statements.push(statement("SELECT * FROM missing"));
                self.try_execute(&statements).unwrap_err();
            }
            Loss::RefusedAtCommit | Loss::RolledBack | Loss::RolledBackToSavepoint => {
                self.begin();
                self.run_in_transaction("SAVEPOINT s");
                texts.iter().for_each(|sql| drop(self.try_step(sql)));
                if let Loss::RolledBackToSavepoint = loss {
                    self.run_in_transaction("ROLLBACK TO s");
                    self.commit_unchanged();
                } else if is_refused {
                    drop(self.owner.commit_transaction(&stamp(), &soon()));
                }
                self.owner.roll_back().unwrap();
            }
        }
        refusal.0.store(false, Relaxed);
        assert_eq!(self.owner.tip(), before, "{loss:?}");
    }

    /// Commits a transaction that has undone its changes. SQLite may still write the pages that it had touched.
    fn commit_unchanged(&mut self) {
        self.owner.commit_transaction(&stamp(), &soon()).unwrap();
        self.owner.discard().unwrap();
    }

    fn past(&mut self) -> Past {
        let hashes = self.owner.page_hashes();
        let mut pages = vec![[0; PAGE_SIZE]; hashes.len()];
        for (number, page) in (1..).zip(&mut pages) {
            self.owner.page(PageNo(number), page).unwrap();
        }
        Past(hashes, pages)
    }

    fn restore(&mut self, Past(hashes, pages): &Past) -> Option<Transaction> {
        let read = |page: PageNo, into: &mut [u8; PAGE_SIZE]| {
            *into = pages[page.0 as usize - 1];
            Ok(())
        };
        let made = self.owner.restore(hashes, read, &stamp(), &[]).unwrap()?;
        self.owner.apply_pending(made.header().next.seq).unwrap();
        Some(made)
    }

    fn rows(&self, sql: &str) -> Vec<Vec<Value>> {
        self.read(sql).1.statements.pop().unwrap().rows
    }

    fn assert_intact(&self, case: impl std::fmt::Debug) {
        let check = self.read("PRAGMA integrity_check").1;
        assert_eq!(check.text(), "ok", "{case:?}");
    }
}

const INVOICES: &str = "CREATE TABLE invoices (id INTEGER PRIMARY KEY, total)";

/// The table gets another root page at the new leader, and the same schema version.
#[test]
fn a_migration_that_is_lost_and_repeated_at_another_leader_writes_to_its_own_table() {
    for loss in LOSSES {
        let (mut old, mut new) = (Node::new(), Node::new());
        let orders = old.commit("CREATE TABLE orders (id INTEGER PRIMARY KEY, item)");
        new.owner.apply(&[orders]).unwrap();
        old.lose(loss, &[INVOICES]);
        let grown =
            new.commit("INSERT INTO orders VALUES (7, zeroblob(3000)), (8, zeroblob(3000))");
        old.owner.apply(&[grown, new.commit(INVOICES)]).unwrap();

        old.commit("INSERT INTO invoices (total) VALUES (4711)");
        let totals = old.rows("SELECT total FROM invoices");
        assert_eq!(totals, [[Value::Integer(4711)]], "{loss:?}");
        old.assert_intact(loss);
    }
}

#[test]
fn a_lost_migration_leaves_no_column_or_index_behind_after_a_restore() {
    for loss in LOSSES {
        let mut node = Node::new();
        node.commit("CREATE TABLE users (email); CREATE UNIQUE INDEX by_email ON users (email)");
        node.commit("INSERT INTO users VALUES ('a')");
        let past = node.past();
        node.commit("DROP INDEX by_email");
        node.lose(loss, &["ALTER TABLE users ADD COLUMN lost DEFAULT 1"]);
        node.restore(&past);

        let duplicate = node.refused("INSERT INTO users (email) VALUES ('a')");
        assert!(duplicate.starts_with("UNIQUE"), "{loss:?}: {duplicate}");
        node.commit("INSERT INTO users VALUES ('b')");
        node.assert_intact(loss);
    }
}

const LOGGED: &str =
    "CREATE TABLE t (x); CREATE TABLE log (x); CREATE INDEX by_a ON log (x) WHERE x LIKE 'a%';
    CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO log VALUES (new.x); END";
const INSERT: &str = "INSERT INTO t VALUES ('ABC')";

fn client(settings: &[(&str, i64)]) -> Rows {
    let settings = settings
        .iter()
        .map(|(name, value)| ((*name).into(), *value));
    Rows {
        connection: Some(ConnectionState {
            token: None,
            settings: settings.collect(),
            ..ConnectionState::default()
        }),
        ..Rows::default()
    }
}

const SENSITIVE: (&str, i64) = ("case_sensitive_like", 1);

fn assert_guarded<T: std::fmt::Debug>(result: Result<T, ExecuteError>, case: impl std::fmt::Debug) {
    let message = result.expect_err(&format!("{case:?}")).to_string();
    assert!(message.contains("would damage"), "{case:?}: {message}");
}

fn write_as(node: &mut Node, mut client: Rows, sql: &str) -> Result<(), ExecuteError> {
    let statements = [statement(sql)];
    let made = node
        .owner
        .execute(&statements, &stamp(), &soon(), &mut client)?;
    let seq = made.map(|it| it.header().next.seq).unwrap_or_default();
    node.owner.apply_pending(seq).unwrap();
    Ok(())
}

#[test]
fn the_guard_for_like_sees_a_trigger_whose_drop_was_lost_or_restored() {
    for loss in LOSSES.map(Some).into_iter().chain([None]) {
        let mut node = Node::new();
        node.commit(LOGGED);
        if let Some(loss) = loss {
            node.lose(loss, &["DROP TRIGGER g", INSERT]);
        } else {
            let past = node.past();
            node.commit("DROP TRIGGER g");
            node.commit(INSERT);
            node.restore(&past);
        }
        assert_guarded(write_as(&mut node, client(&[SENSITIVE]), INSERT), loss);
    }
}

/// `ALTER COLUMN` goes through a writable schema, after which SQLite no longer knows that the transaction has changed the schema.
#[test]
fn a_statement_is_compiled_again_after_a_return_to_a_savepoint() {
    for alter in ["SELECT 1", "ALTER TABLE t ALTER COLUMN x TO x TEXT"] {
        let mut node = Node::new();
        node.commit("CREATE TABLE t (x); CREATE TABLE other (x)");
        node.begin();
        let create = "CREATE INDEX lost ON t (x)";
        for sql in ["SAVEPOINT s", create, alter, INSERT, "ROLLBACK TO s"] {
            node.run_in_transaction(sql);
        }
        let indexes = node.run_in_transaction("PRAGMA index_list(t)");
        assert_eq!(indexes.statements[0].rows.len(), 0, "{alter}");
    }

    let mut node = Node::new();
    node.commit(LOGGED);
    node.begin();
    for sql in ["SAVEPOINT s", "DROP TRIGGER g", INSERT, "ROLLBACK TO s"] {
        node.run_in_transaction(sql);
    }
    let (insert, mut rows) = ([statement(INSERT)], client(&[SENSITIVE]));
    let owner = &mut node.owner;
    let inserted = owner.run_in_transaction(Rights::ALL, &insert, &soon(), &mut rows);
    assert_guarded(inserted, "in the same transaction");
}

#[test]
fn the_guard_for_like_sees_a_cascade_that_another_client_had_turned_off() {
    let mut node = Node::new();
    node.commit(
        "CREATE TABLE parent (x PRIMARY KEY); CREATE TABLE child (x REFERENCES parent ON UPDATE CASCADE);
         CREATE INDEX by_a ON child (x) WHERE x LIKE 'a%'",
    );
    let update = "UPDATE parent SET x = upper(x)";
    write_as(&mut node, client(&[("foreign_keys", 0)]), update).unwrap();
    assert_guarded(write_as(&mut node, client(&[SENSITIVE]), update), update);
}

const SKEWED: &str = "CREATE TABLE t (a, b); CREATE INDEX by_a ON t (a); CREATE INDEX by_b ON t (b);
    WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 300) INSERT INTO t SELECT i, 1 FROM c; ANALYZE";
const SEARCH: &str = "SELECT count(*) FROM t WHERE a = 1 AND b = 1";

#[test]
fn readers_plan_with_the_statistics_of_their_snapshot() {
    let mut node = Node::new();
    node.commit(SKEWED);
    let rows_read = |node: &Node| node.read(SEARCH).1.statements[0].statistics.rows_read;
    assert!(rows_read(&node) < 10);
    let past = node.past();
    node.commit("UPDATE t SET a = b, b = a");
    assert!(rows_read(&node) > 100);
    node.commit("ANALYZE");
    assert!(rows_read(&node) < 10);
    node.restore(&past);
    assert!(rows_read(&node) < 10);
}

/// SQLite assumes that a table with a new index has at least 1,000 rows.
#[test]
fn an_index_that_is_only_compiled_changes_no_estimate() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t (a); INSERT INTO t VALUES (1), (2); ANALYZE");
    let (plan, create) = (
        "EXPLAIN QUERY PLAN SELECT * FROM t",
        "CREATE INDEX i ON t (a)",
    );
    let before = node.rows(plan);
    node.try_read(&[statement(create)]).unwrap_err();
    assert_eq!(node.rows(plan), before);
    node.execute(&format!("EXPLAIN {create}"));
    assert_eq!(node.execute(plan).1.statements[0].rows, before);
}

#[test]
fn the_writer_forgets_statistics_that_were_never_committed() {
    for loss in LOSSES {
        let mut node = Node::new();
        node.commit(SKEWED);
        let grow = "INSERT INTO t SELECT 1, x.a * 1000 + y.a FROM t x, t y WHERE y.a < 30";
        for analyze in [
            "ANALYZE",
            "PRAGMA optimize = 0x10002",
            "SELECT * FROM pragma_optimize(0x10002)",
        ] {
            node.lose(loss, &["UPDATE t SET a = b, b = a", grow, analyze]);
            let read = node.execute(SEARCH).1.statements[0].statistics.rows_read;
            assert!(read < 10, "{loss:?} after {analyze}: {read}");
        }
    }
}

#[test]
fn the_writer_forgets_a_format_version_of_fts5_that_was_never_committed() {
    for loss in LOSSES {
        let mut node = Node::new();
        node.commit("CREATE VIRTUAL TABLE f USING fts5(x); INSERT INTO f VALUES ('a'), ('b')");
        node.commit("INSERT INTO f (f, rank) VALUES ('secure-delete', 1)");
        let delete = "DELETE FROM f WHERE rowid = 1";
        node.lose(loss, &[delete, "SELECT * FROM f('b')"]);
        node.commit(delete);
        let version = node.read("SELECT v FROM f_config WHERE k = 'version'").1;
        assert_eq!(version.integer(), 5, "{loss:?}");
    }
}

#[test]
fn readers_learn_that_the_first_secure_delete_has_raised_the_format_version() {
    let mut node = Node::new();
    node.commit("CREATE VIRTUAL TABLE f USING fts5(x); INSERT INTO f VALUES ('a'), ('b')");
    node.commit("INSERT INTO f VALUES ('c'); INSERT INTO f (f, rank) VALUES ('secure-delete', 1)");
    node.read("SELECT * FROM f('a')");
    node.commit("DELETE FROM f WHERE rowid = 3");
    node.assert_intact("after a secure delete");
}

#[test]
fn readers_learn_of_a_new_rank_after_a_rebuild_has_set_the_counter_of_options_back() {
    let mut node = Node::new();
    node.commit("CREATE VIRTUAL TABLE f USING fts5(x, y); INSERT INTO f VALUES ('a', 'b'), ('c', 'd'), ('e', 'f')");
    node.commit("INSERT INTO f (f, rank) VALUES ('rank', 'bm25(1.0, 1.0)')");
    let search = "SELECT rank FROM f('a')";
    let before = node.rows(search);
    // After a lost change of the schema, the writer connects to the table anew.
    node.lose(LOSSES[0], &["CREATE TABLE t (a)"]);
    node.commit("INSERT INTO f (f) VALUES ('rebuild')");
    node.commit("INSERT INTO f (f, rank) VALUES ('rank', 'bm25(9.0, 1.0)')");
    assert_ne!(node.rows(search), before);
}

#[test]
fn the_writer_uses_an_index_that_an_earlier_analyze_found_useless() {
    for renewal in [
        "ANALYZE",
        "DROP TABLE sqlite_stat1; DROP TABLE sqlite_stat4",
        "DELETE FROM sqlite_stat1; DELETE FROM sqlite_stat4; ANALYZE sqlite_schema",
    ] {
        let mut node = Node::new();
        node.commit(SKEWED);
        node.commit("UPDATE t SET b = a");
        node.commit(renewal);
        let updated = node.execute("UPDATE t SET a = 0 WHERE b = 7").1;
        assert!(updated.statements[0].statistics.rows_read < 10, "{renewal}");
    }
}

/// Full-text search keeps the words of new rows in memory, in an object that a reload of the schema leaves behind.
#[test]
fn a_search_index_gets_exactly_the_rows_that_commit() {
    let create = "CREATE VIRTUAL TABLE f USING fts5(x)";
    let undone = "INSERT INTO f (rowid, x) VALUES (7, 'undone')";
    let betweens: [&[&str]; 7] = [
        &[
            "SAVEPOINT s",
            "DROP TABLE f",
            create,
            undone,
            "ROLLBACK TO s",
        ],
        &[
            "SAVEPOINT s",
            "ALTER TABLE f RENAME TO g",
            create,
            undone,
            "ROLLBACK TO s",
        ],
        &["SAVEPOINT s", "CREATE TABLE u (a)", undone, "ROLLBACK TO s"],
        &["PRAGMA double_quoted_strings = OFF"],
        &["ALTER TABLE t RENAME TO u"],
        &["ALTER TABLE t ALTER COLUMN a TO a TEXT"],
        &["ALTER TABLE t ADD COLUMN b", "ANALYZE"],
    ];
    for (between, is_interactive) in betweens.iter().flat_map(|it| [(it, true), (it, false)]) {
        if !is_interactive && between[0] == "SAVEPOINT s" {
            continue;
        }
        let mut node = Node::new();
        node.commit(&format!(
            "CREATE TABLE t (a); CREATE TABLE freed (a); {create}"
        ));
        node.commit("INSERT INTO f (rowid, x) VALUES (1, 'kept'); DROP TABLE freed");
        let search = "SELECT count(*) FROM f WHERE f MATCH 'kept OR undone'";
        let [second, third] =
            [2, 3].map(|id| format!("INSERT INTO f (rowid, x) VALUES ({id}, 'kept')"));
        let all = [&[second.as_str()][..], between, &[search, &third]].concat();
        if is_interactive {
            node.begin();
            for sql in all {
                node.run_in_transaction(sql);
            }
            node.finish();
        } else {
            node.commit(&all.join(";"));
        }
        assert_eq!(node.read(search).1.integer(), 3, "{between:?}");
        node.assert_intact(between);
    }
}

/// An earlier release could commit an index on a table that had never committed.
#[test]
fn a_database_whose_schema_cannot_be_parsed_is_counted_and_restored() {
    let mut node = Node::new();
    node.commit("CREATE TABLE present (a); CREATE INDEX i ON present (a)");
    let (sound, Past(_, mut pages)) = (node.past(), node.past());
    let at = pages[0].windows(10).position(|it| it == b"ON present");
    pages[0][at.unwrap()..][..10].copy_from_slice(b"ON missing");
    let hashes = (1..)
        .zip(&pages)
        .map(|(number, page)| page_hash(PageNo(number), page));
    node.restore(&Past(hashes.collect(), pages));
    node.try_read(&[statement("SELECT * FROM present")])
        .unwrap_err();

    assert_eq!(node.database.table_count(&soon()).unwrap(), 1);
    node.restore(&sound);
    node.commit("INSERT INTO present VALUES (1)");
    node.assert_intact("after the restore");
}

#[test]
fn counting_tables_keeps_to_the_step_limit_and_the_deadline() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t (a)");
    let quickly = Control {
        steps_max: Some(10_000),
        ..soon()
    };
    assert_eq!(node.database.table_count(&quickly).unwrap(), 1);
    let wide = "a".repeat(1000);
    let tables = (0..100).map(|number| format!("CREATE TABLE t{number} ({wide});"));
    node.commit(&String::from_iter(tables));
    let large = node.database.table_count(&quickly);
    assert!(matches!(large, Err(ReadError::Budget { .. })), "{large:?}");
    let late = node.database.table_count(&Control::until(Instant::now()));
    assert!(matches!(late, Err(ReadError::Deadline)), "{late:?}");
    assert_eq!(node.database.table_count(&soon()).unwrap(), 101);
}

#[test]
fn loading_another_schema_does_not_give_a_transaction_its_snapshot() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t (a)");
    let mut open = PinnedRead::begin(&node.database).unwrap();
    node.commit("CREATE INDEX i ON t (a)");
    let mut rows = Rows::default();
    open.read(&[statement("SAVEPOINT s")], &soon(), &mut rows)
        .unwrap();
    assert_eq!(open.position(), None);
    let inserted = node.commit("INSERT INTO t VALUES (1)").header().next;
    let count = [statement("SELECT count(*) FROM t")];
    let read = open.read(&count, &soon(), &mut rows).unwrap();
    assert_eq!((read, rows.integer()), (inserted, 1));
}

#[test]
fn a_read_with_a_step_limit_leaves_a_large_schema_to_another_thread() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t (a)");
    let read_quickly = |node: &Node| {
        let control = Control {
            steps_max: Some(10_000),
            ..soon()
        };
        node.database.read(
            &[statement("SELECT * FROM t")],
            &control,
            &mut Rows::default(),
        )
    };
    read_quickly(&node).unwrap();
    let wide = "a".repeat(1000);
    let tables = (0..100).map(|number| format!("CREATE TABLE t{number} ({wide});"));
    node.commit(&String::from_iter(tables));
    assert!(matches!(read_quickly(&node), Err(ReadError::Budget { .. })));
    node.read("SELECT * FROM t");
    node.commit("INSERT INTO t VALUES (zeroblob(9000))");
    read_quickly(&node).unwrap();
}

#[test]
fn a_pragma_sees_the_newest_schema_alone_in_a_transaction_and_in_a_view() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t (a)");
    for way in 0..3 {
        let list = [statement(&format!("PRAGMA index_list(new{way})"))];
        node.read("SELECT * FROM t");
        let transaction = (way == 1).then(|| PinnedRead::begin(&node.database).unwrap());
        node.commit(&format!("CREATE TABLE new{way} (a UNIQUE)"));
        let mut rows = Rows::default();
        match transaction {
            Some(mut open) => drop(open.read(&list, &soon(), &mut rows).unwrap()),
            None if way == 0 => rows = node.try_read(&list).unwrap().1,
            None => {
                let view = node.database.view().unwrap();
                view.read_tracked(&list, &soon(), &mut rows).result.unwrap();
            }
        }
        assert_eq!(rows.statements[0].rows.len(), 1, "way {way}");
    }
}

#[test]
fn readers_rank_by_an_option_that_was_set_again_after_a_restore() {
    let mut node = Node::new();
    node.commit(
        "CREATE VIRTUAL TABLE ft USING fts5(title, body);
         INSERT INTO ft VALUES ('red', 'x'), ('x', 'red'), ('x', 'x'), ('x', 'x'), ('x', 'x')",
    );
    let past = node.past();
    for (weights, best) in [("10.0, 1.0", 1), ("1.0, 10.0", 2)] {
        node.restore(&past);
        node.commit(&format!(
            "INSERT INTO ft (ft, rank) VALUES ('rank', 'bm25({weights})')"
        ));
        let ranked = node.read("SELECT rowid FROM ft('red') ORDER BY rank").1;
        assert_eq!(ranked.integer(), best);
    }
}

/// A virtual table may keep what it has read from its own tables until the schema version changes.
#[test]
fn a_restore_raises_the_version_of_a_schema_with_a_virtual_table() {
    for (table, raised_by) in [("TABLE t (a)", 0), ("VIRTUAL TABLE t USING fts5(a)", 1)] {
        let mut node = Node::new();
        node.commit(&format!("CREATE {table}"));
        let past = node.past();
        node.commit("INSERT INTO t VALUES ('red')");
        let version = |node: &Node| node.read("PRAGMA schema_version").1.integer();
        let before = version(&node);
        node.restore(&past);
        assert_eq!(version(&node), before + raised_by, "{table}");
    }
}

/// After a recovery, the history has states whose schema version the database reaches again with other statements.
#[test]
fn a_restore_to_another_schema_with_the_same_version_raises_that_version() {
    for tables in [1, 200] {
        let [mut abandoned, mut node] = ["lost", "kept"].map(|column| {
            let mut node = Node::new();
            let others = (1..tables).map(|number| format!("CREATE TABLE t{number} (a);"));
            node.commit(&format!(
                "{}CREATE TABLE t ({column})",
                String::from_iter(others)
            ));
            node
        });
        node.restore(&abandoned.past());
        assert_eq!(node.read("PRAGMA schema_version").1.integer(), tables + 1);
        node.commit("INSERT INTO t (lost) VALUES (1)");
    }
}

fn random_statement(random: &mut Random) -> String {
    let (table, other) = (random.below(2), random.below(3));
    let (value, column) = (random.below(40), ["a", "b"][random.below(2) as usize]);
    match random.below(16) {
        0 | 1 => format!("CREATE TABLE t{table} (a, b)"),
        2 => format!("DROP TABLE t{table}"),
        3 => format!("CREATE INDEX i{other} ON t{table} ({column})"),
        4 => format!("CREATE UNIQUE INDEX i{other} ON t{table} (a, b)"),
        5 => format!("DROP INDEX i{other}"),
        6 => format!("ALTER TABLE t{table} ADD COLUMN c{other} DEFAULT {value}"),
        7 => format!("ALTER TABLE t{table} ALTER COLUMN b TO b DEFAULT {value}"),
        8 => format!(
            "CREATE TRIGGER g AFTER INSERT ON t{table} BEGIN INSERT INTO ft VALUES ('red', new.a); END"
        ),
        9 => "DROP TRIGGER g".to_owned(),
        10 => "ANALYZE".to_owned(),
        11 => format!("INSERT INTO ft (ft, rank) VALUES ('rank', 'bm25({value}, 7)')"),
        12 => format!("INSERT INTO t{table} (a, b) VALUES ({value}, zeroblob(2500))"),
        _ => format!("INSERT INTO t{table} (a) VALUES ({other})"),
    }
}

const PROBES: [&str; 9] = [
    "PRAGMA index_list(t0)",
    "PRAGMA index_xinfo(i1)",
    "EXPLAIN QUERY PLAN SELECT * FROM t1 WHERE a = 1 AND b = 1",
    "SELECT rowid, rank FROM ft('red') ORDER BY rank, rowid",
    "SELECT * FROM t0 ORDER BY rowid",
    "SELECT * FROM t1 ORDER BY rowid",
    "SELECT name, sql FROM sqlite_schema ORDER BY name",
    "PRAGMA table_xinfo(t1)",
    "PRAGMA integrity_check",
];

/// Two copies take turns as the leader, lose transactions and are restored. The judge runs only what commits, each time on new
/// connections.
#[test]
fn used_connections_answer_as_new_ones_do() {
    let answer = |node: &Node, sql: &str| {
        let read = node.try_read(&[statement(sql)]);
        let rows = read.map(|(_, mut rows)| rows.statements.remove(0).rows);
        rows.map_err(|error| error.to_string())
    };
    for seed in 0..12 {
        let mut random = Random(seed);
        let (mut copies, mut judge) = ([Node::new(), Node::new()], Node::new());
        let (mut pasts, mut steps) = (Vec::<(Past, Past)>::new(), Vec::new());
        let mut sql =
            "CREATE VIRTUAL TABLE ft USING fts5(x, y); INSERT INTO ft VALUES ('red', 'red')".into();
        for step in 0..120 {
            if random.below(2) == 0 {
                copies.reverse();
            }
            let [leader, follower] = &mut copies;
            if random.below(2) == 0 {
                let loss = LOSSES[random.below(6) as usize];
                let lost = [(); 2].map(|()| random_statement(&mut random));
                let lost = [lost[0].as_str(), lost[1].as_str()];
                let lost = &lost[random.below(2) as usize..];
                steps.push(format!("{loss:?}: {lost:?}"));
                follower.lose(loss, lost);
            }
            judge.owner.disconnect();
            let made = if step > 0 && random.below(10) == 0 {
                let number = random.below(step) as usize;
                steps.push(format!("restore to step {number}"));
                judge.restore(&pasts[number].1);
                leader.restore(&pasts[number].0)
            } else {
                steps.push(std::mem::replace(&mut sql, random_statement(&mut random)));
                let [made, judged] = [&mut *leader, &mut judge].map(|node| {
                    let (made, _) = node.try_execute(&[statement(steps.last().unwrap())])?;
                    let tip = node.owner.tip().unwrap();
                    node.owner.apply_pending(tip.seq).unwrap();
                    Ok::<_, ExecuteError>(made)
                });
                assert_eq!(made.is_ok(), judged.is_ok(), "seed {seed}: {steps:#?}");
                made.ok().flatten()
            };
            follower.owner.apply(made.as_slice()).unwrap();
            pasts.push((leader.past(), judge.past()));
            // A reader that skips some states meets the same schema version again.
            for copy in copies.iter().filter(|_| random.below(2) == 0) {
                for probe in PROBES {
                    judge.database.close_idle_readers();
                    let (got, wanted) = (answer(copy, probe), answer(&judge, probe));
                    assert_eq!(got, wanted, "{probe} with seed {seed} after {steps:#?}");
                }
            }
        }
    }
}
