//! `ALTER TABLE`. libSQL only edits the table's text, which by itself damages indexes and changes old rows.

use tidemark_engine::ExecuteError;
use tidemark_protocol::{Rights, Value};

use crate::support::{Node, Random, Rows, soon, stamp, statement};

const ALTER: &str = "ALTER TABLE t ALTER COLUMN a TO a";
/// Shows the column `a`, each value as a literal.
const VALUES: &str = "SELECT group_concat(quote(a), ' ' ORDER BY n) FROM t";

fn with(sql: &str) -> Node {
    let mut node = Node::new();
    node.commit(sql);
    node
}

#[track_caller]
fn check_sound(node: &Node, context: &str) {
    assert_eq!(
        node.read("PRAGMA integrity_check").1.text(),
        "ok",
        "{context}"
    );
}

#[test]
fn values_take_the_new_type_in_every_kind_of_table() {
    for (schema, rest) in [
        ("(n, a TEXT)", ""),
        ("(n, a TEXT); CREATE INDEX i ON t(a)", ""),
        ("(n, a TEXT); CREATE INDEX i ON t(n) WHERE a > 5", ""),
        ("(n, a TEXT); CREATE INDEX i ON t(typeof(a))", ""),
        (
            "(n, a TEXT, g AS (typeof(a)) STORED); CREATE INDEX i ON t(g)",
            "",
        ),
        ("(n, a TEXT, g AS (typeof(a))); CREATE INDEX i ON t(g)", ""),
        ("(n, a TEXT UNIQUE)", "UNIQUE"),
        ("(n, a TEXT PRIMARY KEY)", "PRIMARY KEY"),
        (
            "(n, a TEXT, PRIMARY KEY (a)) WITHOUT ROWID; CREATE INDEX i ON t(n)",
            "",
        ),
        ("(n INT, a TEXT) STRICT", ""),
    ] {
        let mut node = with(&format!(
            "CREATE TABLE t{schema}; INSERT INTO t(n, a) VALUES (1, '10'), (2, '9')"
        ));
        for (kind, values) in [
            ("INT", "10 9"),
            ("REAL", "10.0 9.0"),
            ("TEXT", "'10.0' '9.0'"),
        ] {
            node.commit(&format!("{ALTER} {kind} {rest}"));
            assert_eq!(node.read(VALUES).1.text(), values, "{schema}");
            node.commit("UPDATE t SET n = n + 2");
            check_sound(&node, schema);
        }
    }
}

#[test]
fn values_that_a_search_index_has_do_not_change() {
    let mut node = with(
        "CREATE TABLE t(n TEXT, a TEXT); INSERT INTO t VALUES ('01', '007');
         CREATE VIRTUAL TABLE f USING fts5(A, content = 'T'); INSERT INTO f(f) VALUES ('rebuild')",
    );
    let refused = node.refused(&format!("{ALTER} INTEGER"));
    assert!(
        refused.contains("t.a that the search index f may have"),
        "{refused}"
    );
    node.commit("ALTER TABLE t ALTER COLUMN n TO n INTEGER");
    assert_eq!(node.read("SELECT a FROM f('007')").1.text(), "007");
    node.commit(&format!("DROP TABLE f; {ALTER} INTEGER"));
    assert_eq!(node.read(VALUES).1.text(), "7");

    let mut node = with(
        "CREATE TABLE t(n TEXT, a TEXT); INSERT INTO t VALUES ('01', '007'); CREATE VIEW v AS SELECT rowid AS id, a AS b FROM t;
         CREATE VIRTUAL TABLE f USING fts5(b, content = v, content_rowid = id); INSERT INTO f(f) VALUES ('rebuild')",
    );
    assert!(
        node.refused(&format!("{ALTER} INTEGER"))
            .contains("search index f")
    );
    node.commit("CREATE TABLE other(a TEXT); INSERT INTO other VALUES ('007')");
    node.commit("ALTER TABLE other ALTER COLUMN a TO a INTEGER");
    assert_eq!(node.read("SELECT a FROM other").1.integer(), 7);
}

#[test]
fn what_would_break_a_constraint_is_refused_and_changes_nothing() {
    for (schema, definition, words) in [
        (
            "(n, a TEXT UNIQUE)",
            "INT UNIQUE",
            "UNIQUE constraint failed: t.a",
        ),
        (
            "(n, a TEXT, UNIQUE (a) ON CONFLICT REPLACE)",
            "INT",
            "UNIQUE constraint failed: t.a",
        ),
        (
            "(n, a TEXT); CREATE UNIQUE INDEX i ON t(a)",
            "REAL",
            "UNIQUE constraint failed: t.a",
        ),
        (
            "(n, a TEXT)",
            "TEXT NOT NULL ON CONFLICT IGNORE",
            "NOT NULL constraint failed: t.a",
        ),
        (
            "(n, a TEXT)",
            "TEXT CHECK (a <> 'x')",
            "CHECK constraint failed: a <> 'x'",
        ),
        (
            "(n, a TEXT, CHECK (a <> 'X'))",
            "TEXT COLLATE NOCASE",
            "CHECK constraint failed",
        ),
        (
            "(n INT, a TEXT) STRICT",
            "INT",
            "cannot store TEXT value in INT column t.a",
        ),
        (
            "(n INT, a TEXT) STRICT",
            "BLOB",
            "cannot store TEXT value in BLOB column t.a",
        ),
        (
            "(n, a TEXT -- one, two\n)",
            "TEXT",
            "would change other columns of t",
        ),
        (
            "(n, a TEXT, CHECK (n > 0)\n)",
            "TEXT -- note",
            "or its constraints",
        ),
    ] {
        let mut node = with(&format!(
            "CREATE TABLE t{schema}; INSERT INTO t VALUES (1, '1'), (2, '01'), (3, 'x'), (4, NULL)"
        ));
        let alter = format!("{ALTER} {definition}");
        // In an open transaction only the statement is undone.
        node.owner.begin(&soon()).unwrap();
        let statements = [statement(&alter)];
        let ran =
            node.owner
                .run_in_transaction(Rights::ALL, &statements, &soon(), &mut Rows::default());
        assert!(
            matches!(ran, Err(ExecuteError::Sql(_))),
            "{schema}: {ran:?}"
        );
        node.owner.commit_transaction(&stamp(), &soon()).unwrap();
        let message = node.refused(&alter);
        assert!(message.contains(words), "{schema}: {message}");
        assert_eq!(
            node.execute(VALUES).1.text(),
            "'1' '01' 'x' NULL",
            "{schema}"
        );
        assert_eq!(node.execute("PRAGMA integrity_check").1.text(), "ok");
    }
}

#[test]
fn a_conversion_may_not_orphan_rows() {
    let mut node = with(
        "CREATE TABLE p(k TEXT PRIMARY KEY); INSERT INTO p VALUES ('01');
         CREATE TABLE t(n, a TEXT REFERENCES p ON DELETE CASCADE); INSERT INTO t VALUES (1, '01')",
    );
    let child = format!("{ALTER} INT REFERENCES p");
    assert!(
        node.refused(&child)
            .starts_with("FOREIGN KEY constraint failed")
    );
    node.commit("ALTER TABLE p ALTER COLUMN k TO k INT PRIMARY KEY");
    node.commit(&child);
    assert_eq!(node.read(VALUES).1.text(), "1");
    assert!(
        node.refused("INSERT INTO t VALUES (2, 2)")
            .starts_with("FOREIGN KEY")
    );
}

#[test]
fn another_way_to_compare_keys_may_not_orphan_rows() {
    for (old, new, parent, child) in [
        ("TEXT COLLATE NOCASE", "TEXT", "'a'", "'A'"),
        ("TEXT COLLATE RTRIM", "TEXT COLLATE NOCASE", "'a'", "'a '"),
        ("TEXT", "BLOB", "'1'", "1"),
    ] {
        let mut node = with(&format!(
            "CREATE TABLE t(a {old} PRIMARY KEY); INSERT INTO t VALUES ({parent});
             CREATE TABLE c(a REFERENCES t ON DELETE CASCADE); INSERT INTO c VALUES ({child})"
        ));
        let alter = format!("{ALTER} {new} PRIMARY KEY");
        let message = node.refused(&alter);
        assert!(
            message.starts_with("FOREIGN KEY constraint failed"),
            "{message}"
        );
        node.commit(&format!("INSERT INTO c VALUES ({child})"));
        node.commit(&format!("UPDATE c SET a = {parent}; {alter}"));
        assert_eq!(node.read("SELECT count(*) FROM c").1.integer(), 2);
        check_sound(&node, old);
    }
}

#[test]
fn a_later_unique_index_sees_the_converted_values() {
    let mut node = with("CREATE TABLE t(n, a TEXT); INSERT INTO t VALUES (1, '1')");
    node.commit(&format!("{ALTER} INTEGER; CREATE UNIQUE INDEX i ON t(a)"));
    assert!(
        node.refused("INSERT INTO t VALUES (2, 1)")
            .starts_with("UNIQUE")
    );
}

#[test]
fn a_new_default_changes_no_old_row() {
    for (first, second, values) in [
        ("DEFAULT 1", "DEFAULT 2", "1 2"),
        ("DEFAULT 1", "", "1 NULL"),
        ("", "DEFAULT 2", "NULL 2"),
        ("TEXT DEFAULT '01'", "INT DEFAULT '01'", "1 1"),
    ] {
        for schema in ["(n)", "(n PRIMARY KEY) WITHOUT ROWID"] {
            let node = with(&format!(
                "CREATE TABLE t{schema}; INSERT INTO t VALUES (1); ALTER TABLE t ADD a {first}; CREATE INDEX i ON t(a);
                 {ALTER} {second}; INSERT INTO t(n) VALUES (2)"
            ));
            assert_eq!(node.read(VALUES).1.text(), values, "{first}, {second}");
            check_sound(&node, schema);
        }
    }
}

#[test]
fn a_rebuilt_table_keeps_all_that_belongs_to_it_and_fires_no_trigger() {
    let mut node = with(
        "CREATE TABLE log(entry); CREATE TABLE t(n INTEGER PRIMARY KEY AUTOINCREMENT, a TEXT); CREATE TABLE u(a TEXT);
         INSERT INTO t VALUES (1, '1'), (9, '2'); DELETE FROM t WHERE n = 9; INSERT INTO u(rowid, a) VALUES (7, '7');
         CREATE INDEX i ON t(a); CREATE VIEW v AS SELECT a FROM t; ANALYZE;
         CREATE TRIGGER added AFTER INSERT ON T BEGIN INSERT INTO log VALUES ('added'); END;
         CREATE TRIGGER gone AFTER DELETE ON t BEGIN INSERT INTO log VALUES ('gone'); END",
    );
    let others = "SELECT group_concat(sql, ';' ORDER BY name) || (SELECT group_concat(stat) FROM sqlite_stat1)
                  FROM sqlite_schema WHERE name NOT IN ('t', 'u')";
    let before = node.read(others).1.text();
    let rows = node.execute(&format!(
        "CREATE TEMP TRIGGER also AFTER INSERT ON main.t BEGIN INSERT INTO log VALUES ('also'); END;
         CREATE TEMP TABLE u(a TEXT); INSERT INTO temp.u(rowid, a) VALUES (3, '3');
         {ALTER} INT; ALTER TABLE main.u ALTER COLUMN a TO a INT; ALTER TABLE u ALTER COLUMN a TO a REAL;
         CREATE TEMP TABLE seen AS SELECT format('%d %d %d', last_insert_rowid(), changes(), total_changes()) AS counters;
         INSERT INTO t(a) VALUES (5);
         SELECT concat_ws(' / ', (SELECT counters FROM seen), (SELECT group_concat(entry, ' ' ORDER BY entry) FROM log),
             (SELECT max(n) FROM t), (SELECT rowid || quote(a) FROM main.u), (SELECT rowid || quote(a) FROM temp.u))"
    ));
    assert_eq!(rows.1.text(), "3 1 1 / added also / 10 / 77 / 33.0");
    assert_eq!(node.execute(others).1.text(), before);
}

#[test]
fn a_key_may_stop_being_the_rowid_or_get_autoincrement() {
    for (definition, values) in [
        ("TEXT PRIMARY KEY", "'5' '6'"),
        ("INTEGER PRIMARY KEY AUTOINCREMENT UNIQUE", "5 6"),
    ] {
        let mut node =
            with("CREATE TABLE t(a INTEGER PRIMARY KEY UNIQUE, n); INSERT INTO t VALUES (5, 1)");
        node.commit(&format!("{ALTER} {definition}"));
        node.commit("INSERT INTO t VALUES (6, 2)");
        assert_eq!(node.read(VALUES).1.text(), values);
        check_sound(&node, definition);
    }
}

#[test]
fn a_vector_index_outlasts_a_rebuild() {
    let mut node = with(
        "CREATE TABLE t(n, a TEXT, e F32_BLOB(2)); CREATE INDEX near ON t(libsql_vector_idx(e));
         INSERT INTO t VALUES (1, '1', vector('[1,0]')), (2, '2', vector('[0,1]'))",
    );
    node.commit(&format!("{ALTER} INT"));
    let found = node.read("SELECT id FROM vector_top_k('near', vector('[0,1]'), 1)");
    assert_eq!(found.1.integer(), 2);
    check_sound(&node, "vectors");
}

#[test]
fn a_column_keeps_its_type_while_it_has_a_vector_index() {
    let mut node = with(
        "CREATE TABLE t(a F32_BLOB(2), b F32_BLOB(2)); CREATE INDEX near ON t(libsql_vector_idx(a, 'metric=l2'))",
    );
    for kind in ["F32_BLOB(3)", "F64_BLOB(2)"] {
        let message = node.refused(&format!("{ALTER} {kind}"));
        assert!(message.contains("vector index near"), "{message}");
        assert!(message.contains("drop the index first"), "{message}");
    }
    // libSQL itself rejects a non-vector type.
    let message = node.refused(&format!("{ALTER} TEXT"));
    assert!(message.contains("index near"), "{message}");
    node.commit(&format!("{ALTER} f32_blob(2) NOT NULL"));
    node.commit("ALTER TABLE t ALTER COLUMN b TO b F32_BLOB(3)");
    node.commit("DROP INDEX near");
    node.commit(&format!("{ALTER} F32_BLOB(3)"));
    node.commit("CREATE INDEX near ON t(libsql_vector_idx(a))");
    node.commit("INSERT INTO t(a) VALUES (vector('[1,2,3]'))");
}

/// If every ALTER rewrote the table, a table above the transaction size limit could not be altered.
#[test]
fn a_table_whose_values_stay_is_not_written_again() {
    let mut node = with(
        "CREATE TABLE t(n, a TEXT); CREATE INDEX i ON t(a);
         WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < 5000) INSERT INTO t SELECT n, 'v' || n FROM c",
    );
    for definition in [
        "VARCHAR(20) NOT NULL DEFAULT 'x'",
        "TEXT CHECK (a <> '')",
        "BLOB",
        "INT",
        "",
    ] {
        let record = node.commit(&format!("{ALTER} {definition}"));
        assert_eq!(record.pages().count(), 1, "{definition}");
    }
}

#[test]
fn case_sensitive_like_damages_no_index() {
    let mut node = with(
        "CREATE TABLE t(a); CREATE INDEX i ON t(a) WHERE a LIKE 'x%'; INSERT INTO t VALUES ('X');
         CREATE TABLE g(a, b AS (a LIKE 'x%') STORED);
         CREATE TABLE v(a, b AS (a LIKE 'x%')); CREATE INDEX k ON v(b); INSERT INTO v VALUES ('X');
         CREATE TABLE joined(a); CREATE INDEX l ON joined(a) WHERE a LIKE '%' || 'x';
         CREATE TABLE called(a); CREATE INDEX m ON called(\"like\"('x', a));
         CREATE TABLE other(a CHECK (a LIKE 'x%'), b AS (a)); CREATE INDEX j ON other(a) WHERE a LIKE '%@%'",
    );
    for sql in [
        "INSERT INTO t VALUES ('X')",
        "REINDEX",
        "INSERT INTO g VALUES ('X')",
        "REINDEX k",
        "CREATE INDEX n ON V(b, a)",
        "INSERT INTO joined VALUES ('X')",
        "INSERT INTO called VALUES ('X')",
    ] {
        let message = node.refused(&format!("PRAGMA case_sensitive_like = ON; {sql}"));
        assert!(message.contains("stores results of LIKE"), "{message}");
    }
    // SQLite reads the schema again for these, which it cannot do with this PRAGMA.
    for sql in ["ALTER TABLE t ALTER COLUMN a TO a COLLATE NOCASE", "VACUUM"] {
        node.refused(&format!("PRAGMA case_sensitive_like = ON; {sql}"));
    }
    node.commit("PRAGMA case_sensitive_like = ON; INSERT INTO other VALUES ('x')");
    check_sound(&node, "LIKE");
}

#[test]
fn a_check_follows_the_settings_of_the_writer_and_no_index_suffers() {
    for setting in ["ignore_check_constraints", "case_sensitive_like"] {
        let node = with(&format!(
            "CREATE TABLE t(a UNIQUE CHECK (a NOT LIKE 'x%')); PRAGMA {setting} = ON; INSERT INTO t VALUES ('X')"
        ));
        let complaint = node.read("PRAGMA integrity_check").1.text();
        assert_eq!(complaint, "CHECK constraint failed in t");
        let without = "PRAGMA ignore_check_constraints = ON; PRAGMA integrity_check";
        assert_eq!(node.read(without).1.text(), "ok");
    }
}

/// SQLite takes these words for a value or the rowid only while no column has their name.
#[test]
fn a_column_that_takes_or_frees_a_word_damages_nothing() {
    for (b, expression, alter) in [
        ("b", "a = true", "RENAME b TO \"true\""),
        ("b", "oid > 0", "RENAME COLUMN b TO OID"),
        ("b", "rowid > 0", "ADD rowid DEFAULT 0"),
        ("b", "a = true", "ADD \"true\" DEFAULT 0"),
        ("oid", "oid = 0", "DROP oid"),
        ("\"true\"", "a > true", "DROP COLUMN \"true\""),
    ] {
        let alter = format!("ALTER TABLE t {alter}");
        let mut node = with(&format!(
            "CREATE TABLE t(a, {b}); INSERT INTO t VALUES (1, 0); CREATE INDEX i ON t(a) WHERE {expression};
             CREATE TABLE c(a REFERENCES t(a) ON DELETE CASCADE); CREATE UNIQUE INDEX u ON t(a); INSERT INTO c VALUES (1)"
        ));
        node.commit(&alter);
        check_sound(&node, &alter);
        assert_eq!(node.read("SELECT count(*) FROM t, c").1.integer(), 1);

        node.commit(&format!(
            "DROP TABLE c; DROP TABLE t; CREATE TABLE t(a, {b}, CHECK ({expression})); INSERT INTO t VALUES (1, 0)"
        ));
        let message = node.refused(&alter);
        assert!(message.contains("CHECK constraint"), "{alter}: {message}");
        check_sound(&node, &alter);
    }
    let mut node =
        with("CREATE TABLE t(a, b, g AS (a = true) STORED); INSERT INTO t VALUES (1, 0)");
    node.commit("ALTER TABLE t RENAME b TO \"true\"");
    assert_eq!(node.read("SELECT g FROM t").1.integer(), 0);
}

#[test]
fn an_ordinary_rename_writes_no_row() {
    let mut node = with(
        "CREATE TABLE p(id PRIMARY KEY); CREATE TABLE t(\"a\" CHECK (\"a\" <> 'oid'), b REFERENCES p(\"id\"));
         CREATE INDEX i ON t(\"a\"); INSERT INTO t(a) VALUES (1)",
    );
    for names in ["b TO \"id\"", "a TO \"A\"", "a TO oid", "oid TO a"] {
        let record = node.commit(&format!("ALTER TABLE t RENAME {names}"));
        assert_eq!(record.pages().count(), 1, "{names}");
    }
}

/// A reader's FTS5 may cache the index from the last integrity check. That must not be reported as corruption.
#[test]
fn the_check_finds_no_damage_in_a_search_index_that_has_changed() {
    let mut node = with(
        "CREATE VIRTUAL TABLE f USING fts5(a); CREATE VIRTUAL TABLE v USING fts5vocab(f, row)",
    );
    for check in [
        "PRAGMA integrity_check",
        "PRAGMA quick_check(f)",
        "SELECT * FROM pragma_integrity_check",
    ] {
        for _ in 0..2 {
            node.commit("INSERT INTO f VALUES ('tide')");
            assert_eq!(node.read(check).1.text(), "ok", "{check}");
        }
    }
}

#[test]
fn an_added_column_damages_nothing() {
    let mut node = with(
        "PRAGMA double_quoted_strings = ON; CREATE TABLE t(n); INSERT INTO t VALUES (1); CREATE INDEX i ON t(\"a\" || n) WHERE \"a\" IS NOT NULL",
    );
    node.commit("ALTER TABLE t ADD a");
    check_sound(&node, "the string has become a column");
    let message = node.refused("ALTER TABLE t ADD b NOT NULL DEFAULT (CAST(NULL AS INT))");
    assert!(
        message.starts_with("NOT NULL constraint failed"),
        "{message}"
    );
}

fn one<'t>(random: &mut Random, texts: &[&'t str]) -> &'t str {
    texts[usize::try_from(random.below(texts.len() as u64)).unwrap()]
}

const LITERALS: [&str; 14] = [
    "NULL",
    "1",
    "'1'",
    "'01'",
    "1.0",
    "2.5",
    "-7",
    "'a'",
    "'A'",
    "'a '",
    "x'31'",
    "TRUE",
    "'1e1'",
    "9007199254740993",
];

fn definition(random: &mut Random) -> String {
    let kind = one(
        random,
        &[
            "", "INT", "INTEGER", "TEXT", "REAL", "BLOB", "NUMERIC", "ANY",
        ],
    );
    let collation = one(random, &["", "", "COLLATE NOCASE", "COLLATE RTRIM"]);
    let constraint = one(
        random,
        &[
            "",
            "",
            "",
            "",
            "NOT NULL",
            "UNIQUE",
            "PRIMARY KEY",
            "PRIMARY KEY DESC",
            "CHECK (a <> '1')",
            "AS (a > '1')",
            "AS (a) STORED",
        ],
    );
    let default = format!("DEFAULT {}", one(random, &LITERALS));
    let has_default = !constraint.starts_with("AS") && random.below(2) == 0;
    format!(
        "{kind} {collation} {constraint} {}",
        if has_default { &default } else { "" }
    )
}

fn random_statement(random: &mut Random, number: usize) -> String {
    let column = one(random, &["a", "a", "b", "c", "d"]);
    let [x, y] = [(); 2].map(|()| one(random, &LITERALS));
    match random.below(12) {
        0..5 => format!(
            "ALTER TABLE t ALTER COLUMN {column} TO {column} {}",
            definition(random)
        ),
        5 => format!(
            "ALTER TABLE t ADD {} {}",
            one(random, &["c", "d"]),
            definition(random)
        ),
        6 => format!("ALTER TABLE t DROP {}", one(random, &["c", "d"])),
        7 => {
            let key = one(
                random,
                &["@", "@ DESC", "typeof(@)", "@ = 1", "b, @", "\"d\" || ''"],
            );
            let part = one(random, &["", "", "WHERE @ > '1'", "WHERE \"c\" = 'a'"]);
            let unique = one(random, &["", "", "UNIQUE"]);
            format!("CREATE {unique} INDEX i{number} ON t({key}) {part}").replace('@', column)
        }
        8 => format!("UPDATE t SET {column} = {x} WHERE a IS {y}"),
        _ => format!("INSERT INTO t(a, b) VALUES ({x}, {y})"),
    }
}

#[test]
fn no_random_change_of_a_table_fails_the_integrity_check() {
    let (mut node, mut random, mut altered) = (Node::new(), Random(1), 0);
    node.commit("PRAGMA double_quoted_strings = ON");
    for _ in 0..300 {
        let (a, b) = (definition(&mut random), definition(&mut random));
        let end = one(
            &mut random,
            &[
                ")",
                ")",
                ") STRICT",
                ", PRIMARY KEY (b, a)) WITHOUT ROWID",
                ") WITHOUT ROWID",
            ],
        );
        let mut ran = vec![format!(
            "DROP TABLE IF EXISTS t; CREATE TABLE t(a {a}, b {b}{end}"
        )];
        if node.try_execute(&[statement(&ran[0])]).is_err() {
            continue;
        }
        for number in 0..40 {
            let sql = random_statement(&mut random, number);
            match node.try_execute(&[statement(&sql)]) {
                Ok(_) => altered += usize::from(sql.contains("ALTER COLUMN")),
                Err(ExecuteError::Sql(_)) => continue,
                Err(error) => panic!("{}; {sql}: {error}", ran.join(";\n")),
            }
            ran.push(sql);
            let checked = node
                .execute("PRAGMA integrity_check")
                .1
                .statements
                .remove(0);
            assert_eq!(
                checked.rows,
                [[Value::Text("ok".to_owned())]],
                "{}",
                ran.join(";\n")
            );
        }
        node.commit("DROP TABLE t");
    }
    assert!(altered > 100, "only {altered} columns were altered");
}
