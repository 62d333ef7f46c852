//! Double-quoted strings. With a misspelt column, `DELETE … WHERE "deletedAt" IS NOT NULL` deletes every row.

use tidemark_engine::{ExecuteError, ReadError, page_hash};
use tidemark_protocol::dump::{DumpOptions, FIRST_LINE, TRANSACTION_BEGIN};
use tidemark_protocol::{PAGE_SIZE, PageNo, Right, Rights, Rules};

use crate::scripts::{import, try_import};
use crate::support::{Node, Rows, soon, stamp, statement};

const SETTING: &str = "PRAGMA double_quoted_strings";
const REFUSE: &str = "PRAGMA double_quoted_strings = OFF";
const ALLOW: &str = "PRAGMA double_quoted_strings = ON";
const QUERY: &str = r#"SELECT count(*) FROM p WHERE "deletedAt" IS NOT NULL"#;
const DELETE: &str = r#"DELETE FROM p WHERE "deletedAt" IS NOT NULL"#;
const REFUSAL: &str = r#"no such column: "deletedAt""#;
/// The table has a double-quoted string of its own, which SQLite reports whenever it reads the schema.
const TABLE: &str = r#"PRAGMA double_quoted_strings = ON; CREATE TABLE p(id, deleted_at, CHECK (id <> "none")); INSERT INTO p VALUES (1, NULL)"#;

fn strings(rows: &Rows) -> &[String] {
    &rows.statements.last().unwrap().double_quoted_strings
}

fn export(node: &Node, tables: &[&str]) -> String {
    let (send, pieces) = std::sync::mpsc::channel();
    let output = Box::new(move |piece| send.send(piece).is_ok());
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
    let options = DumpOptions {
        tables: tables.iter().map(|&it| it.to_owned()).collect(),
        ..DumpOptions::default()
    };
    node.database.export(&options, deadline, output).unwrap();
    String::from_utf8(pieces.try_iter().flatten().collect()).unwrap()
}

#[track_caller]
fn check_read_is_refused(node: &Node) {
    let read = node.try_read(&[statement(QUERY)]);
    assert!(
        matches!(&read, Err(ReadError::Sql(error)) if error.message.starts_with(REFUSAL)),
        "{read:?}"
    );
}

#[test]
fn a_new_database_refuses_them_whatever_comes_first() {
    let table = "CREATE TABLE p(id, deleted_at)";
    for first in [
        "SELECT 1",
        "VACUUM",
        "ANALYZE",
        "PRAGMA user_version = 1",
        "CREATE VIEW v AS SELECT 1",
        "DROP TABLE IF EXISTS p",
    ] {
        let mut node = Node::new();
        if let (Some(made), _) = node.execute(first) {
            node.owner.apply_pending(made.header().next.seq).unwrap();
        }
        assert!(
            node.refused(r#"SELECT "deletedAt" "#).starts_with(REFUSAL),
            "{first}"
        );
        assert!(
            node.refused(&format!("{table}; {DELETE}")).contains(ALLOW),
            "{first}"
        );
        node.commit(table);
        check_read_is_refused(&node.reopen());
    }
}

#[test]
fn a_database_of_an_earlier_release_refuses_them_in_a_rebuild() {
    let mut node = Node::new();
    node.commit("CREATE TABLE p(id); CREATE TABLE q(id, x); INSERT INTO p VALUES (1)");
    let (mut snapshot, mut first) = (node.database.snapshot().unwrap(), [0; PAGE_SIZE]);
    snapshot.page(PageNo(1), &mut first).unwrap();
    first[48..52].fill(0);
    let mut hashes = snapshot.known_hashes();
    hashes[0] = page_hash(PageNo(1), &first);
    drop(snapshot);
    let read = |_, into: &mut _| {
        *into = first;
        Ok(())
    };
    let unset = node.owner.restore(&hashes, read, &stamp(), b"").unwrap();
    node.owner
        .apply_pending(unset.unwrap().header().next.seq)
        .unwrap();

    let copy = r#"INSERT INTO q SELECT id, "deletedAt" FROM p"#;
    for first in ["PRAGMA foreign_keys = OFF", "CREATE TABLE r(x)"] {
        let refused = node.refused(&format!("{first}; {copy}"));
        assert!(refused.starts_with(REFUSAL), "{refused}");
    }
    node.commit(r#"PRAGMA foreign_keys = OFF; INSERT INTO q VALUES (2, "text")"#);
    node.commit(copy);
}

#[test]
fn a_migration_refuses_its_own_unless_it_allows_them() {
    let mut node = Node::new();
    node.commit(&format!(
        r#"{TABLE}; CREATE VIEW old AS SELECT "text" FROM p"#
    ));
    let migration = |sql: &str| format!("PRAGMA check_double_quotes; {sql}");
    let view = format!("CREATE VIEW gone AS {QUERY}");
    for sql in [DELETE, r#"CREATE UNIQUE INDEX i ON p("deletedAt")"#, &view] {
        let error = try_import(&mut node, &migration(sql))
            .unwrap_err()
            .to_string();
        assert!(error.contains(REFUSAL) && error.contains(ALLOW), "{error}");
    }
    import(&mut node, &migration("CREATE TABLE q AS SELECT * FROM old"));
    import(&mut node, &migration(&format!("{ALLOW}; {DELETE}")));
}

#[test]
fn an_old_dump_keeps_its_meaning_in_a_database_that_refuses_them() {
    let body = r#"CREATE TABLE p(id, deleted_at, state CHECK (state <> "none"), label AS (id || "k"));
        CREATE UNIQUE INDEX open ON p("id") WHERE state = "open";
        CREATE VIEW early AS SELECT "id" FROM late WHERE state = "open";
        CREATE VIEW late AS SELECT *, "it's" AS said FROM "p";
        CREATE VIEW broken AS SELECT "a" FROM missing;
        CREATE TRIGGER opens AFTER INSERT ON p BEGIN UPDATE p SET state = "open" WHERE "id" = new.id; END;"#;
    let counters = "CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq);";
    for text in [
        format!("\u{feff}{FIRST_LINE}{body}"),
        format!("/* A note. */\n{TRANSACTION_BEGIN}{counters}{body}COMMIT;").replace('\n', "\r\n"),
    ] {
        let mut node = Node::new();
        let results = import(&mut node, &text);
        let reported = results[0]["meta"]["double_quoted_strings"].as_array();
        let words = ["none", "k", "open", "it's"];
        assert!(
            words
                .iter()
                .all(|&it| reported.unwrap().contains(&it.into())),
            "{results}"
        );
        node.commit("INSERT INTO p (id) VALUES (7)");
        assert_eq!(node.read("SELECT id FROM early").1.integer(), 7);
        assert_eq!(
            node.read("SELECT said || label FROM late").1.text(),
            "it's7k"
        );
        check_read_is_refused(&node);
        assert_eq!(node.read(SETTING).1.integer(), 0);

        // The strings stay strings beside a column of their name.
        node.commit("DROP VIEW broken; DROP INDEX open; ALTER TABLE p ADD open; INSERT INTO p (id) VALUES (8)");
        assert_eq!(node.read("SELECT sum(id) FROM early").1.integer(), 15);
    }
}

#[test]
fn a_word_that_a_dump_has_as_a_string_and_as_a_name_stays_both() {
    let mut node = Node::new();
    let trigger = format!(
        r#"CREATE TRIGGER purge AFTER INSERT ON q BEGIN {DELETE}; INSERT INTO log VALUES ("deletedAt"); END;"#
    );
    let tables = "CREATE TABLE p(id, deletedAt); CREATE TABLE q(a); CREATE TABLE log(a);";
    import(&mut node, &format!("{FIRST_LINE}{tables}{trigger}"));
    node.commit("INSERT INTO q VALUES (1)");
    assert_eq!(node.read("SELECT a FROM log").1.text(), "deletedAt");
    let refused = node.refused("DROP TABLE p; CREATE TABLE p(id); INSERT INTO q VALUES (1)");
    assert!(refused.starts_with(REFUSAL), "{refused}");
}

#[test]
fn a_file_that_drops_or_alters_is_no_dump() {
    let tables = "CREATE TABLE p(id, deletedAt); CREATE TABLE q(a);";
    let trigger = format!("CREATE TRIGGER purge AFTER INSERT ON q BEGIN {DELETE}; END;");
    for body in [
        format!("{tables}{trigger}ALTER TABLE p DROP deletedAt;"),
        format!(
            "DROP TABLE IF EXISTS p; {}{trigger}",
            tables.replace("At", "_at")
        ),
    ] {
        let mut node = Node::new();
        import(&mut node, &format!("{FIRST_LINE}{body}"));
        let refused = node.refused("INSERT INTO q VALUES (1)");
        assert!(refused.starts_with(REFUSAL), "{refused}");
    }
}

#[test]
fn another_file_has_them_only_where_they_decide_about_no_row() {
    let mut node = Node::new();
    let results = import(
        &mut node,
        &format!(
            r#"CREATE TABLE p(id, state DEFAULT "open" CHECK (state <> "none")); CREATE TABLE q(a);
               CREATE INDEX open ON p(id) WHERE state = "open"; INSERT INTO p (id) VALUES (1);
               CREATE VIEW gone AS {QUERY}; CREATE TRIGGER purge AFTER INSERT ON q BEGIN {DELETE}; END;"#
        ),
    );
    assert_eq!(
        results[0]["meta"]["double_quoted_strings"],
        serde_json::json!(["none", "open", "deletedAt"])
    );
    for sql in ["SELECT * FROM gone", "INSERT INTO q VALUES (1)"] {
        assert!(node.refused(sql).starts_with(REFUSAL), "{sql}");
    }
    for sql in [
        DELETE,
        r#"CREATE TABLE r AS SELECT "deletedAt" FROM p"#,
        r#"CREATE TABLE r(a, b AS (a || "deletedAt"))"#,
        r#"CREATE UNIQUE INDEX u ON p("deletedAt")"#,
    ] {
        let error = try_import(&mut node, sql).unwrap_err().to_string();
        assert!(error.contains(REFUSAL), "{error}");
    }
}

#[test]
fn a_name_that_has_lost_its_column_never_becomes_a_string() {
    let mut node = Node::new();
    node.commit(&format!(
        "CREATE TABLE p(id, deletedAt); INSERT INTO p VALUES (1, NULL); CREATE TABLE q(a, b);
         CREATE TRIGGER purge AFTER INSERT ON q BEGIN {DELETE}; END; DROP TABLE p; CREATE TABLE p(id)"
    ));
    for sql in [
        "ALTER TABLE q RENAME COLUMN a TO c",
        "ALTER TABLE q DROP b",
        "ALTER TABLE q ALTER COLUMN a TO a INTEGER",
    ] {
        let refused = node.refused(sql);
        let start = format!("{REFUSAL} in trigger purge");
        assert!(refused.starts_with(&start), "{sql}: {refused}");
    }
    let mut copy = Node::new();
    import(&mut copy, &export(&node, &[]));
    assert!(
        copy.refused("INSERT INTO q VALUES (1, 2)")
            .contains("no such column")
    );

    node.commit("ALTER TABLE p ADD deletedAt; ALTER TABLE q RENAME COLUMN a TO c; INSERT INTO q VALUES (1, 2)");
}

#[test]
fn a_name_in_a_temporary_trigger_never_becomes_a_string() {
    let mut node = Node::new();
    node.commit("CREATE TABLE p(id); INSERT INTO p VALUES (1); CREATE TABLE q(a, b)");
    for table in ["q", "own"] {
        let refused = node.refused(&format!(
            "CREATE TEMP TABLE own(a, b); CREATE TEMP TRIGGER purge AFTER INSERT ON {table} BEGIN {DELETE}; END;
             ALTER TABLE q RENAME COLUMN a TO c; INSERT INTO {table} VALUES (1, 2)"
        ));
        assert!(
            refused.starts_with(&format!("{REFUSAL} in trigger purge")),
            "{refused}"
        );
    }
}

/// The target has the table that the export lacks, but without the column.
#[test]
fn a_name_of_a_table_that_is_not_exported_never_becomes_a_string() {
    for (last, tables) in [("; DROP TABLE p", &[][..]), ("", &["q"][..])] {
        let (mut node, mut target) = (Node::new(), Node::new());
        node.commit(&format!(
            "CREATE TABLE p(id, deletedAt); CREATE TABLE q(a);
             CREATE TRIGGER purge AFTER INSERT ON q BEGIN {DELETE}; END{last}"
        ));
        target.commit("CREATE TABLE p(id); INSERT INTO p VALUES (1)");
        import(&mut target, &export(&node, tables));
        let refused = target.refused("INSERT INTO q VALUES (1)");
        assert!(refused.contains("no such column: deletedAt"), "{refused}");
    }
}

/// The target already has the export's table, but without the column.
#[test]
fn a_name_of_a_table_that_a_dump_does_not_create_never_becomes_a_string() {
    let (mut node, mut target) = (Node::new(), Node::new());
    node.commit(&format!(
        r#"CREATE TABLE "p"(id, deletedAt); CREATE TABLE q(a);
           CREATE TRIGGER purge AFTER INSERT ON q BEGIN {DELETE}; END"#
    ));
    target.commit("CREATE TABLE p(id); INSERT INTO p VALUES (1)");
    import(&mut target, &export(&node, &[]));
    let refused = target.refused("INSERT INTO q VALUES (1)");
    assert!(refused.starts_with(REFUSAL), "{refused}");
}

#[test]
fn a_migration_checks_a_view_however_its_statement_is_spaced() {
    let mut node = Node::new();
    node.commit(TABLE);
    let migration = |query: &str| format!("PRAGMA check_double_quotes; create\nview v AS {query}");
    let error = try_import(&mut node, &migration(QUERY)).unwrap_err();
    assert!(error.to_string().contains(REFUSAL), "{error}");
    import(&mut node, &migration(r#"SELECT "id" FROM p"#));
    assert_eq!(node.read("SELECT * FROM v").1.integer(), 1);
}

#[test]
fn an_import_without_them_leaves_views_checked() {
    let mut node = Node::new();
    import(
        &mut node,
        r#"CREATE TABLE p(id); CREATE VIEW v AS SELECT "id" FROM "p""#,
    );
    let message = node.refused(r#"CREATE VIEW w AS SELECT "deletedAt" FROM p; SELECT * FROM w"#);
    assert!(message.starts_with(REFUSAL), "{message}");
}

#[test]
fn where_they_are_allowed_they_are_reported() {
    let mut node = Node::new();
    node.commit(TABLE);
    assert_eq!(node.read(SETTING).1.integer(), 1);
    assert!(strings(&node.read(r#"SELECT "id" FROM "p""#).1).is_empty());
    for _cached in [false, true] {
        let rows = node.read(QUERY).1;
        assert_eq!(
            (rows.integer(), strings(&rows)),
            (1, &["deletedAt".to_owned()][..])
        );
    }
    node.commit("ALTER TABLE p ADD deletedAt");
    let rows = node.read(QUERY).1;
    assert_eq!((rows.integer(), strings(&rows)), (0, &[][..]));
    node.commit("ALTER TABLE p RENAME deletedAt TO gone");
    let rows = node.read(QUERY).1;
    assert_eq!((rows.statements.len(), strings(&rows).len()), (1, 1));
}

#[test]
fn the_setting_refuses_them_in_every_kind_of_statement() {
    let mut node = Node::new();
    node.commit(TABLE);
    node.commit(REFUSE);
    for sql in [
        DELETE,
        r#"SELECT "deletedAt""#,
        r#"EXPLAIN SELECT "deletedAt""#,
        r#"CREATE INDEX i ON p("deletedAt")"#,
        r#"CREATE TABLE q(a CHECK (a <> "deletedAt"))"#,
        r#"ALTER TABLE p ADD b CHECK (b <> "deletedAt")"#,
        r#"CREATE VIEW v AS SELECT "deletedAt" FROM p; SELECT * FROM v"#,
        &format!(
            "CREATE TRIGGER r AFTER INSERT ON p BEGIN {DELETE}; END; INSERT INTO p VALUES (2, NULL)"
        ),
        &format!("{SETTING} = ON; {QUERY}; {REFUSE}; {DELETE}"),
    ] {
        let message = node.refused(sql);
        assert!(message.starts_with(REFUSAL), "{sql}: {message}");
    }
    // The double-quoted string that is already in the schema causes no error.
    let mut node = node.reopen();
    node.commit(r#"INSERT INTO "p" ("id") VALUES (2); ALTER TABLE "p" ADD "c" CHECK ("c" > 0)"#);
    assert_eq!(
        node.read(r#"SELECT count("id") FROM p, pragma_table_list('p')"#)
            .1
            .integer(),
        2
    );
}

#[test]
fn the_setting_is_part_of_the_database_and_holds_for_cached_statements() {
    let (mut node, mut replica) = (Node::new(), Node::new());
    replica.owner.apply(&[node.commit(TABLE)]).unwrap();
    replica.read(QUERY);
    node.execute(QUERY);
    replica.owner.apply(&[node.commit(REFUSE)]).unwrap();
    check_read_is_refused(&replica);
    assert!(node.refused(QUERY).starts_with(REFUSAL));

    let mut replica = replica.reopen();
    replica.owner.apply(&[node.commit("VACUUM")]).unwrap();
    check_read_is_refused(&replica);
    assert_eq!(replica.read(SETTING).1.integer(), 0);
    replica
        .owner
        .apply(&[node.commit(&format!("{SETTING} = ON"))])
        .unwrap();
    assert_eq!(replica.read(QUERY).1.integer(), 1);
}

/// The setting must also apply to a statement that was cached under an earlier schema.
#[test]
fn a_cached_statement_is_refused_once_its_column_is_gone() {
    let (mut node, mut other) = (Node::new(), Node::new());
    let made = node.commit(&format!(
        "CREATE TABLE p(id, deletedAt); INSERT INTO p VALUES (1, NULL); {REFUSE}"
    ));
    other.owner.apply(&[made]).unwrap();
    other.read(QUERY);
    other.execute(DELETE);
    let renamed = node.commit("ALTER TABLE p RENAME deletedAt TO deleted_at");
    other.owner.apply(&[renamed]).unwrap();
    check_read_is_refused(&other);

    other.owner.begin(&soon()).unwrap();
    let ran = other.owner.run_in_transaction(
        Rights::ALL,
        &[statement(DELETE)],
        &soon(),
        &mut Rows::default(),
    );
    assert!(ran.unwrap_err().to_string().contains(REFUSAL));
    let rows = other.run_in_transaction("SELECT count(*) FROM p");
    assert_eq!(rows.integer(), 1, "the statement must not have run");
}

#[test]
fn setting_it_changes_the_schemas_version_and_needs_that_right() {
    let mut node = Node::new();
    node.commit(TABLE);
    let statements = [statement(REFUSE)];
    assert!(matches!(
        node.try_read(&statements),
        Err(ReadError::NotReadOnly { .. })
    ));
    let (rights, mut rows) = (Right::Write.into(), Rows::default());
    let ran = node.owner.execute_under(
        Rules::Request,
        rights,
        &statements,
        &stamp(),
        &soon(),
        &mut rows,
    );
    assert!(matches!(ran, Err(ExecuteError::Forbidden { .. })));
    assert!(
        node.refused(&format!("{SETTING} = refuse"))
            .contains("neither ON nor OFF")
    );
    assert!(node.execute(&format!("EXPLAIN {REFUSE}")).0.is_none());

    // The schema version must change, so that watched queries run again.
    let version = node.read("PRAGMA schema_version").1.integer();
    node.commit(REFUSE);
    assert!(node.read("PRAGMA schema_version").1.integer() > version);
}
