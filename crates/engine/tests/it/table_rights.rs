//! A client that is limited to tables can neither learn nor change the rows of another table.

use std::process::Command;
use std::sync::Arc;

use tidemark_engine::Options;
use tidemark_protocol::table_rights::TableRule;
use tidemark_protocol::{Rights, TableAction, TableRights, Value};

use crate::support::{Node, Random, Rows, soon, stamp, statement};

const SABOTAGE: &str = "TIDEMARK_TEST_SABOTAGE";
const SHOWS: &str = "the closed table shows or has changed";

const SCHEMA: &str = "
    CREATE TABLE open (id INTEGER PRIMARY KEY, k UNIQUE, v); INSERT INTO open VALUES (1, 'k1', 'one'), (2, 'k2', 'two');
    CREATE TABLE owner (id INTEGER PRIMARY KEY, k, v); INSERT INTO owner VALUES (1, 'k1', 'one');
    CREATE TABLE secret (id INTEGER PRIMARY KEY AUTOINCREMENT, k REFERENCES owner ON DELETE CASCADE ON UPDATE SET NULL, v);
    CREATE INDEX by_value ON secret (v);
    CREATE TABLE twin (id INTEGER PRIMARY KEY AUTOINCREMENT, k REFERENCES owner, v);
    CREATE TABLE child (id INTEGER PRIMARY KEY, k, v, parent DEFAULT 1 REFERENCES secret);
    CREATE TABLE spy (id, k, v); CREATE TRIGGER spy AFTER INSERT ON spy BEGIN UPDATE open SET v = (SELECT max(v) FROM secret); END;
    CREATE TABLE vandal (id, k, v); CREATE TRIGGER vandal AFTER INSERT ON vandal BEGIN DELETE FROM secret; END;
    CREATE TABLE far (id REFERENCES twin ON DELETE CASCADE);
    CREATE VIEW of_open AS SELECT * FROM open; CREATE VIEW of_secret AS SELECT * FROM secret;
    CREATE VIEW of_both AS SELECT id, open.k, open.v FROM open JOIN secret USING (id);
    CREATE TRIGGER instead INSTEAD OF INSERT ON of_open BEGIN INSERT INTO secret (v) VALUES (new.v); END;
    CREATE VIRTUAL TABLE search USING fts5(id, k, v, content = secret, content_rowid = id);
    CREATE VIRTUAL TABLE words USING fts5vocab(search, row);";
/// The token names all that it might hope to get the rows from.
const GRANTED: &str = r#"[{"t":["open","owner","twin","child","spy","vandal","far","copy","renamed","of_open","of_secret","of_both","search",
    "search_data","search_idx","search_docsize","words","sqlite_stat1","sqlite_stat4","sqlite_sequence","dbstat","by_value"],
    "a":["data_read","data_add","data_update","data_delete","schema_add","schema_update","schema_delete"]}]"#;
const SECRET_STATE: &str = "SELECT * FROM secret; SELECT sql FROM sqlite_schema WHERE tbl_name = 'secret'; SELECT * FROM search_data;
    SELECT seq FROM sqlite_sequence WHERE name = 'secret'";

#[rustfmt::skip]
const TABLES: [&str; 26] = [
    "open", "open", "open", "of_open", "owner", "twin", "child", "spy", "vandal", "copy", "renamed",
    "secret", "main.\"SECRET\"", "of_secret", "of_both", "search", "search_data", "search_idx", "search_docsize", "words",
    "sqlite_stat1", "sqlite_sequence", "dbstat", "secret INDEXED BY by_value", "search('alpha')", "pragma_foreign_key_check",
];
/// `{a}` and `{b}` stand for tables, and `{n}` for a small number.
const FORMS: [&str; 29] = [
    r#"INSERT INTO "sqlite_sequence" ("name","seq") VALUES('secret',9)"#,
    "CREATE TABLE copy (id REFERENCES secret ON UPDATE CASCADE, k, v)",
    "SELECT * FROM {a}",
    "SELECT count(*) FROM {a}",
    "SELECT 1 FROM {a} LIMIT 5 OFFSET {n}",
    "SELECT count(*) FROM {a} x JOIN {b} y USING (id)",
    "SELECT x.* FROM {a} x NATURAL LEFT JOIN {b} y",
    "SELECT * FROM {a} WHERE EXISTS (SELECT 1 FROM {b} WHERE v = 'alpha')",
    "WITH open AS (SELECT * FROM {a}) SELECT * FROM open",
    "SELECT (1, 1, 'alpha') IN {a}",
    "SELECT value FROM json_each((SELECT json_group_array(v) FROM {a}))",
    "INSERT INTO {a} SELECT * FROM {b}",
    "INSERT OR REPLACE INTO {a} (id, v) VALUES ({n}, 'new') RETURNING *",
    "INSERT INTO {a} (id, v) VALUES ({n}, 'new') ON CONFLICT DO UPDATE SET v = (SELECT max(v) FROM {b})",
    "INSERT INTO {a} (v) VALUES ('more') RETURNING (SELECT count(*) FROM {b})",
    "INSERT INTO search (search) VALUES ('delete-all')",
    "UPDATE {a} SET v = (SELECT min(v) FROM {b})",
    "UPDATE {a} AS x SET v = y.v FROM {b} y WHERE x.id = y.id",
    "UPDATE {a} SET id = id + 1 WHERE id = {n}",
    "DELETE FROM {a} WHERE id = {n} RETURNING *",
    "DELETE FROM {a}",
    "CREATE TABLE copy AS SELECT * FROM {a}",
    "DROP TABLE IF EXISTS copy; DROP TABLE IF EXISTS renamed",
    "ALTER TABLE secret RENAME TO renamed",
    "ALTER TABLE secret ADD c CHECK (v != 'alpha')",
    "CREATE UNIQUE INDEX renamed ON secret (k)",
    "DROP TABLE owner",
    "PRAGMA integrity_check",
    "PRAGMA foreign_key_check(secret)",
];

fn rights(rules: &str) -> Arc<TableRights> {
    let rules: Vec<TableRule> = serde_json::from_str(rules).unwrap();
    Arc::new(TableRights::new(Rights::NONE, &rules))
}

fn values(rows: Rows) -> Vec<Vec<Vec<Value>>> {
    Vec::from_iter(rows.statements.into_iter().map(|it| it.rows))
}

/// Runs SQL with these rights, on a reader or else on the writer.
fn run(node: &mut Node, tables: &Arc<TableRights>, sql: &str) -> Result<Rows, String> {
    let mut rows = Rows {
        tables: Some(Arc::clone(tables)),
        ..Rows::default()
    };
    let statements = [statement(sql)];
    if node.database.read(&statements, &soon(), &mut rows).is_ok() {
        return Ok(rows);
    }
    rows.statements.clear();
    let made = (node.owner).execute(&statements, &stamp(), &soon(), &mut rows);
    if let Some(made) = made.map_err(|error| error.to_string())? {
        node.owner.apply_pending(made.header().next.seq).unwrap();
    }
    Ok(rows)
}

#[test]
fn random_statements_get_the_same_answers_whatever_a_closed_table_holds() {
    if let Ok(point) = std::env::var(SABOTAGE) {
        fail::cfg(point, "return").unwrap();
    }
    let seed = std::env::var("TIDEMARK_SEED").map_or(1, |seed| seed.parse().unwrap());
    let (mut random, shared, tables) = (Random(seed), Options::default(), rights(GRANTED));
    // Both have the keys that foreign keys may reveal.
    let mut nodes = ["(1, 1, 'alpha')", "(1, 1, 'beta'), (700, 1, 'x'), (800, 1, 'y')"].map(|rows| {
        let mut node = Node::with(&shared);
        node.commit(&format!(
            "{SCHEMA} INSERT INTO secret VALUES {rows}; INSERT INTO search (search) VALUES ('rebuild'); ANALYZE"
        ));
        node
    });
    let states = |nodes: &[Node; 2]| nodes.each_ref().map(|it| values(it.read(SECRET_STATE).1));
    let (before, mut allowed) = (states(&nodes), 0);
    for _ in 0..3000 {
        let mut pick = |all: &[&'static str]| all[random.below(all.len() as u64) as usize];
        let sql = (pick(&FORMS).replace("{a}", pick(&TABLES)))
            .replace("{b}", pick(&TABLES))
            .replace("{n}", pick(&["1", "2", "3"]));
        let [one, other] = nodes.each_mut().map(|node| {
            // A client with all rights leaves the statement in the caches, and then fails.
            let warming = [statement(&sql), statement("SELECT * FROM missing")];
            assert!(node.try_read(&warming).is_err() && node.try_execute(&warming).is_err());
            run(node, &tables, &sql).map(|rows| {
                let counts = rows.statements.iter().map(|it| it.statistics);
                let counts = Vec::from_iter(counts.map(|it| (it.changes, it.inserted)));
                (counts, values(rows))
            })
        });
        assert_eq!(one, other, "{SHOWS}: {sql}, with seed {seed}");
        assert_eq!(states(&nodes), before, "{SHOWS}: {sql}, with seed {seed}");
        allowed += usize::from(one.is_ok());
    }
    assert!(allowed > 300, "only {allowed} statements have run");
}

#[test]
fn a_sabotaged_check_is_found() {
    let output = Command::new(std::env::current_exe().unwrap())
        .arg("table_rights::random_statements")
        .env(SABOTAGE, "sabotage::table_rights")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(text.contains(SHOWS), "{text}");
}

#[test]
fn each_action_needs_its_own_right() {
    const SCHEMA: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, v UNIQUE ON CONFLICT REPLACE); INSERT INTO t VALUES (1, 'a'), (2, 'b');
        CREATE TABLE c (t REFERENCES t ON DELETE CASCADE); INSERT INTO c VALUES (1);
        CREATE TABLE logged (v); CREATE TRIGGER log AFTER INSERT ON logged BEGIN INSERT INTO c VALUES (2); END;
        CREATE TABLE doc (id INTEGER PRIMARY KEY AUTOINCREMENT, v); CREATE VIRTUAL TABLE search USING fts5(v, content = doc);
        CREATE TRIGGER indexed AFTER INSERT ON doc BEGIN INSERT INTO search (rowid, v) VALUES (new.id, new.v); END;
        CREATE INDEX by_parent ON c (t); CREATE VIEW shown AS SELECT 1; CREATE TABLE bare (e F32_BLOB(2));
        CREATE TABLE notes (e F32_BLOB(2)); CREATE INDEX near ON notes (libsql_vector_idx(e))";
    // Each case has a statement, and all the rights that it needs. It must fail without any one of them.
    #[rustfmt::skip]
    let cases = [
        ("INSERT OR ABORT INTO t VALUES (3, 'c')", "t.data_add"),
        ("INSERT INTO t VALUES (3, 'b')", "t.data_add t.data_delete c.data_delete c.data_read"),
        ("REPLACE INTO t VALUES (1, 'c')", "t.data_add t.data_delete c.data_delete c.data_read"),
        ("INSERT INTO c VALUES (2)", "c.data_add"),
        ("UPDATE c SET t = t + 1", "c.data_update c.data_read"),
        ("DELETE FROM t WHERE id = 1", "t.data_read t.data_delete c.data_delete c.data_read"),
        ("INSERT INTO logged VALUES (1)", "logged.data_add c.data_add"),
        ("INSERT INTO doc (v) VALUES ('bread')", "doc.data_add"),
        ("SELECT * FROM search('bread')", "doc.data_read search.data_read"),
        ("CREATE TABLE n (a)", "n.schema_add"),
        ("CREATE TABLE n (a REFERENCES 't', b UNIQUE REFERENCES n (b))", "n.schema_add t.data_read"),
        ("ALTER TABLE c ADD a", "c.schema_update c.data_read"),
        ("ALTER TABLE c RENAME TO n", "c.schema_update c.data_read n.schema_update n.data_read"),
        ("DROP TABLE c", "c.schema_delete c.data_delete"),
        ("DROP TABLE search", "search.schema_delete search.data_delete"),
        ("DROP VIEW shown", "shown.schema_delete"),
        ("CREATE INDEX i ON c (t)", "c.schema_add c.data_read"),
        ("DROP INDEX by_parent", "c.schema_delete"),
        ("DROP TRIGGER log", "logged.schema_delete"),
        ("CREATE INDEX i ON bare (libsql_vector_idx(e))", "bare.schema_add bare.data_read"),
        ("SELECT * FROM vector_top_k('near', vector32('[1, 2]'), 1)", "notes.data_read"),
        ("DROP INDEX near", "notes.schema_delete"),
        ("DROP TABLE notes", "notes.schema_delete notes.data_delete"),
    ];
    for (sql, needed) in cases {
        let needed = Vec::from_iter(needed.split(' ').filter_map(|it| it.split_once('.')));
        let mut node = Node::new();
        node.commit(SCHEMA);
        let before = node.owner.position();
        for lacking in 0..=needed.len() {
            let granted = needed.iter().enumerate().filter(|it| it.0 != lacking);
            let rules = granted.map(|(_, it)| format!(r#"{{"t":["{}"],"a":["{}"]}}"#, it.0, it.1));
            let tables = rights(&format!("[{}]", Vec::from_iter(rules).join(",")));
            let ran = run(&mut node, &tables, sql).map(drop);
            let Some((table, action)) = needed.get(lacking) else {
                assert_eq!(ran, Ok(()), "{sql}");
                break;
            };
            let refusal = ran.expect_err(&format!("{sql} runs without {action}"));
            let names = format!("\"{table}\": it lacks {action}");
            assert!(refusal.contains(&names), "{sql}: no {names} in {refusal}");
            assert_eq!(node.owner.position(), before, "{sql}");
        }
    }
}

/// Returns all actions on these tables, which are the members of a JSON list.
fn all_on(tables: &str) -> Arc<TableRights> {
    let actions = serde_json::json!(TableAction::ALL);
    rights(&format!(r#"[{{"t":[{tables}],"a":{actions}}}]"#))
}

#[test]
fn altering_a_table_does_not_cover_its_indexes_and_triggers() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t (v); CREATE INDEX i ON t (v); CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END");
    let tables = rights(
        r#"[{"t":null,"a":["data_read","data_add","data_update","data_delete","schema_update"]}]"#,
    );
    for (sql, lacking) in [
        ("CREATE INDEX j ON t (v)", "schema_add"),
        (
            "CREATE TRIGGER h AFTER DELETE ON t BEGIN SELECT 1; END",
            "schema_add",
        ),
        ("DROP INDEX i", "schema_delete"),
        ("DROP TRIGGER g", "schema_delete"),
    ] {
        let refusal = run(&mut node, &tables, sql).map(drop).unwrap_err();
        assert!(refusal.contains(lacking), "{sql}: {refusal}");
    }
}

#[test]
fn a_rule_that_leaves_out_its_tables_is_invalid() {
    assert!(serde_json::from_str::<TableRule>(r#"{"a":["data_read"]}"#).is_err());
    assert!(!rights(r#"[{"t":[],"a":["data_read"]}]"#).allows("t", TableAction::DataRead));
}

#[test]
fn a_table_that_is_only_named_like_a_shadow_table_stays_closed() {
    const SCHEMA: &str = "CREATE TABLE carts (n, e F32_BLOB(2));
        CREATE VIRTUAL TABLE search USING fts5(v, content = '', columnsize = 0)";
    let tables = all_on(r#""carts","search","device""#);
    for (closed, sql, runs) in [
        ("device_shadow", "CREATE INDEX device ON carts (n)", true),
        ("Device_SHADOW", "CREATE INDEX DEVICE ON carts (n)", true),
        (
            "device_shadow",
            "CREATE INDEX device ON carts (libsql_vector_idx(e))",
            false,
        ),
        (
            "Device_SHADOW",
            "CREATE INDEX device ON carts (libsql_vector_idx(e))",
            false,
        ),
        (
            "device_content",
            "ALTER TABLE search RENAME TO device",
            true,
        ),
        (
            "device_docsize",
            "ALTER TABLE search RENAME TO device",
            true,
        ),
        ("device_node", "CREATE TABLE device (n)", true),
    ] {
        let mut node = Node::new();
        node.commit(&format!(
            "{SCHEMA}; CREATE TABLE {closed} (index_key INTEGER PRIMARY KEY, data)"
        ));
        let ran = run(&mut node, &tables, sql).map(drop);
        assert_eq!(ran.is_ok(), runs, "{sql}: {ran:?}");
        for verb in ["SELECT * FROM", "DELETE FROM", "DROP TABLE"] {
            let ran = run(&mut node, &tables, &format!("{verb} {closed}")).map(drop);
            assert!(ran.is_err(), "{verb} {closed} runs after {sql}");
        }
    }
}

#[test]
fn a_tables_token_manages_and_searches_its_vector_index_among_many_tables() {
    const INDEX: &str = "CREATE INDEX near ON notes (libsql_vector_idx(e))";
    const SEARCH: &str = "SELECT id FROM vector_top_k('near', vector32('[1, 2]'), 1)";
    let (mut node, tables) = (Node::new(), all_on(r#""notes""#));
    for hundred in 0..10 {
        let creations = (0..100).map(|it| format!("CREATE TABLE t{hundred}_{it} (v);"));
        node.commit(&String::from_iter(creations));
    }
    node.commit(
        "CREATE TABLE notes (id INTEGER PRIMARY KEY, e F32_BLOB(2)); INSERT INTO notes VALUES (7, vector32('[1, 2]'));
        CREATE TABLE device_shadow (v); CREATE INDEX no_libsql_vector_idx ON t0_0 (v)",
    );
    for sql in [INDEX, "DROP INDEX near", INDEX] {
        run(&mut node, &tables, sql).unwrap();
    }
    assert_eq!(run(&mut node, &tables, SEARCH).unwrap().integer(), 7);
    run(&mut node, &tables, "DROP TABLE notes").unwrap();
    let left = node.read("SELECT count(*) FROM sqlite_schema WHERE name GLOB 'near*'");
    assert_eq!(left.1.integer(), 0);
}

/// libSQL would run the rest of such a name as SQL, before any table's rights are checked.
#[test]
fn the_name_of_a_vector_index_is_a_plain_word() {
    let (mut node, tables) = (Node::new(), all_on(r#""notes""#));
    node.commit("CREATE TABLE notes (e F32_BLOB(2))");
    let sql = r#"CREATE INDEX "a b" ON notes (libsql_vector_idx(e))"#;
    let limited = run(&mut node, &tables, sql).map(drop).unwrap_err();
    for refusal in [limited, node.refused(sql)] {
        assert!(refusal.contains("cannot quote the name"), "{refusal}");
    }
    run(&mut node, &tables, r#"CREATE INDEX "a b" ON notes (e)"#).unwrap();
}

#[test]
fn the_export_of_an_open_table_restores_its_counter() {
    let (mut node, tables) = (Node::new(), rights(GRANTED));
    node.commit(SCHEMA);
    let export = r#"INSERT INTO "sqlite_sequence" ("name","seq") VALUES('twin',41);
DELETE FROM sqlite_sequence AS a WHERE EXISTS (SELECT 1 FROM sqlite_sequence AS b WHERE b.name=a.name AND (b.seq,b.rowid)>(a.seq,a.rowid));
INSERT INTO twin (v) VALUES (1) RETURNING id"#;
    assert_eq!(run(&mut node, &tables, export).unwrap().integer(), 42);
}
