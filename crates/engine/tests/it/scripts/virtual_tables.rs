//! Virtual tables in dumps, which have a `sqlite_schema` row for each, and its shadow tables as ordinary tables.
//!
//! FTS5 trusts its shadow tables, and corrupt ones can overflow a buffer in the bundled libSQL. So they are validated first.

use tidemark_engine::ExecuteError;
use tidemark_protocol::{Rights, Rules, Value};

use crate::support::{Node, Random, Rows, soon, stamp, statement};

/// The database as `.dump` of SQLite's shell writes it. After a VACUUM virtual tables are the last in the schema.
fn dump(node: &Node, is_vacuumed: bool) -> String {
    let order = if is_vacuumed { "rootpage = 0," } else { "" };
    let tables = format!(
        "SELECT name, sql, rootpage FROM sqlite_schema WHERE type = 'table' AND sql NOT NULL ORDER BY {order} rowid"
    );
    let mut text =
        "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nPRAGMA writable_schema=ON;\n".to_owned();
    for table in &node.read(&tables).1.statements[0].rows {
        let [Value::Text(name), Value::Text(sql), Value::Integer(root)] = &table[..] else {
            panic!("{table:?}")
        };
        if *root == 0 {
            let (name, sql) = (name.replace('\'', "''"), sql.replace('\'', "''"));
            text += &format!(
                "INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)VALUES('table','{name}','{name}',0,'{sql}');\n"
            );
            continue;
        }
        let quoted = ["CREATE TABLE '", "CREATE TABLE \""];
        match quoted.iter().any(|start| sql.starts_with(start)) {
            true => text += &sql.replacen("CREATE TABLE", "CREATE TABLE IF NOT EXISTS", 1),
            false => text += sql,
        }
        text += ";\n";
        for row in &node.read(&format!("SELECT * FROM \"{name}\"")).1.statements[0].rows {
            let values: Vec<String> = row.iter().map(literal).collect();
            text += &format!("INSERT INTO \"{name}\" VALUES({});\n", values.join(","));
        }
    }
    let rest =
        "SELECT sql FROM sqlite_schema WHERE type <> 'table' AND sql NOT NULL ORDER BY rowid";
    for other in &node.read(rest).1.statements[0].rows {
        let [Value::Text(sql)] = &other[..] else {
            panic!("{other:?}")
        };
        text += &format!("{sql};\n");
    }
    text + "PRAGMA writable_schema=OFF;\nCOMMIT;\n"
}

fn literal(value: &Value) -> String {
    match value {
        Value::Null => "NULL".to_owned(),
        Value::Integer(integer) => integer.to_string(),
        Value::Real(real) => format!("{real:?}"),
        Value::Text(text) => format!("'{}'", text.replace('\'', "''")),
        Value::Blob(bytes) => {
            let digits: Vec<String> = bytes.iter().map(|byte| format!("{byte:02X}")).collect();
            format!("X'{}'", digits.concat())
        }
    }
}

fn load(text: &str) -> Result<Node, ExecuteError> {
    let mut node = Node::new();
    let script = [statement(text)];
    let made = node.owner.execute_under(
        Rules::Script,
        Rights::ALL,
        &script,
        &stamp(),
        &soon(),
        &mut Rows::default(),
    )?;
    let made = made.expect("it writes").header().next;
    node.owner.apply_pending(made.seq).expect("flushed");
    Ok(node)
}

fn refused(text: &str) -> String {
    match load(text).map(|_| "it was taken") {
        Err(ExecuteError::Sql(error)) => error.message,
        other => panic!("{other:?}"),
    }
}

/// The statement that follows a dump's inserts into `sqlite_schema`.
const END: &str = "PRAGMA writable_schema=OFF";

/// One of every module and kind of index.
fn with_all() -> Node {
    let mut node = Node::new();
    node.commit(
        "CREATE VIRTUAL TABLE pages USING fts5(title, body);
         INSERT INTO pages VALUES('Tide tables', 'High water at noon'), ('Harbour', 'Boats wait for the tide');
         CREATE TABLE shop(id INTEGER PRIMARY KEY, name TEXT);
         CREATE VIRTUAL TABLE \"shop's\" USING fts5(name, content = 'shop', content_rowid = 'id');
         INSERT INTO shop VALUES(4, 'Quay'), (9, 'Pier'); INSERT INTO \"shop's\"(\"shop's\") VALUES('rebuild');
         CREATE VIRTUAL TABLE hidden USING fts5(text, content = '', tokenize = 'trigram');
         INSERT INTO hidden(rowid, text) VALUES(5, 'lighthouse'), (-6, 'warehouse');
         CREATE VIRTUAL TABLE some USING fts5(text, content = '', contentless_delete = 1, detail = none);
         INSERT INTO some(rowid, text) VALUES(1, 'ebb'), (2, 'ebb flow'); DELETE FROM some WHERE rowid = 1;
         CREATE VIRTUAL TABLE words USING fts5vocab(pages, row);
         CREATE VIRTUAL TABLE boxes USING rtree(id, x0, x1, +label);
         INSERT INTO boxes VALUES(1, 0.1, 0.7, 'a'), (2, 3, 4, NULL);
         CREATE TABLE movie(id INTEGER PRIMARY KEY, mood F32_BLOB(2));
         INSERT INTO movie VALUES(3, vector32('[1, 0]')), (7, vector32('[0, 1]'));
         CREATE INDEX near ON movie(libsql_vector_idx(mood));",
    );
    node
}

#[test]
fn what_a_dump_has_of_virtual_tables_is_there_as_it_was() {
    let node = with_all();
    let questions = [
        "SELECT title FROM pages('tide') ORDER BY rank",
        "SELECT rowid FROM \"shop's\"('quay')",
        "SELECT rowid FROM hidden('house') ORDER BY rowid",
        "SELECT rowid FROM some('ebb')",
        "SELECT term, doc FROM words",
        "SELECT id, label, x1 FROM boxes WHERE x0 < 3.5",
        "SELECT id FROM vector_top_k('near', vector32('[0, 1]'), 1)",
        "SELECT name FROM sqlite_schema ORDER BY name",
        "PRAGMA integrity_check",
    ];
    let answers = |node: &Node| questions.map(|sql| node.read(sql).1.statements[0].rows.clone());
    for is_vacuumed in [false, true] {
        let text = dump(&node, is_vacuumed);
        let mut copy = load(&text).unwrap_or_else(|error| panic!("{error} in\n{text}"));
        assert_eq!(answers(&copy), answers(&node));
        copy.commit(
            "INSERT INTO pages VALUES('Ebb', 'boats aground'); DELETE FROM pages WHERE title = 'Harbour';
             INSERT INTO hidden(rowid, text) VALUES(7, 'house'); INSERT INTO boxes VALUES(3, 0, 9, 'c');
             INSERT INTO movie VALUES(8, vector32('[0.1, 1]'))",
        );
        let found = copy.read("SELECT title FROM pages('boats')").1;
        assert_eq!(found.text(), "Ebb");
        assert_eq!(copy.reopen().read("PRAGMA integrity_check").1.text(), "ok");
    }
}

#[test]
fn a_virtual_table_that_is_not_what_its_module_makes_fails_the_file_whole() {
    let node = {
        let mut node = Node::new();
        node.commit("CREATE VIRTUAL TABLE pages USING fts5(a); INSERT INTO pages VALUES('x')");
        node
    };
    let text = dump(&node, false);
    assert!(load(&text).is_ok());
    let with = |from: &str, to: &str| {
        assert!(text.contains(from), "{from}");
        refused(&text.replacen(from, to, 1))
    };
    let tables = "CREATE TABLE IF NOT EXISTS 'pages_";
    for (from, to, wanted) in [
        ("fts5(a)", "fts3(a)", "its module fts3 is not supported"),
        (
            "fts5(a)",
            "fts5(a, tokenize = none)",
            "no such tokenizer: none",
        ),
        ("fts5(a)", "fts5(a); DROP TABLE x", "does not make it"),
        (
            "CREATE VIRTUAL TABLE pages",
            "CREATE VIRTUAL TABLE other",
            "does not make it",
        ),
        (
            "fts5(a)",
            "fts5(a, b)",
            "its table pages_content must be made by",
        ),
        (
            "block BLOB)",
            "block BLOB) STRICT",
            "its table pages_data must be made by",
        ),
        (
            "PRAGMA writable_schema=OFF",
            "CREATE INDEX i ON pages_data(block)",
            "its table pages_data may not have i",
        ),
        (
            "PRAGMA writable_schema=OFF",
            "CREATE TRIGGER g AFTER INSERT ON pages_data BEGIN SELECT 1; END",
            "its table pages_data may not have g",
        ),
        (
            "PRAGMA writable_schema=OFF",
            "DROP TABLE pages_docsize",
            "its table pages_docsize is missing",
        ),
        (
            "PRAGMA writable_schema=OFF",
            "CREATE TABLE pages(a)",
            "already exists",
        ),
        (
            "PRAGMA writable_schema=OFF",
            "DELETE FROM pages_data WHERE id = 10",
            "the structure record",
        ),
        (
            "PRAGMA writable_schema=OFF",
            "DELETE FROM pages_data WHERE id > 10",
            "segment 1 in \"pages_data\" is damaged",
        ),
        (
            "PRAGMA writable_schema=OFF",
            "UPDATE pages_content SET c0 = 'y'",
            "malformed inverted index",
        ),
        (
            "'table','pages','pages',0",
            "'table','pages','pages',2",
            "may not be modified",
        ),
    ] {
        let message = with(from, to);
        assert!(message.contains(wanted), "{to}: {message}");
    }
    assert!(text.contains(tables));
    // The error names the statement that inserted the schema row.
    let message = with("fts5(a)", "fts3(a)");
    assert!(
        message.contains("in statement 4 on line 4: INSERT INTO sqlite_schema"),
        "{message}"
    );
    // A request may never write to `sqlite_schema`.
    let mut node = Node::new();
    let row = text
        .lines()
        .find(|line| line.contains("sqlite_schema("))
        .unwrap();
    assert!(node.refused(row).contains("may not be modified"));
}

#[test]
fn an_index_of_boxes_that_is_not_what_its_module_made_fails_the_file_whole() {
    let mut node = Node::new();
    node.commit(
        "CREATE VIRTUAL TABLE boxes USING rtree(id, x0, x1); INSERT INTO boxes VALUES(7, 1, 2)",
    );
    let text = dump(&node, false);
    assert!(load(&text).is_ok());
    for (from, to, wanted) in [
        (
            "data)",
            "data UNIQUE)",
            "its table boxes_node must be made by",
        ),
        (
            END,
            "DROP TABLE boxes_parent",
            "its table boxes_parent is missing",
        ),
        (
            END,
            "CREATE INDEX i ON boxes_rowid(nodeno)",
            "its table boxes_rowid may not have i",
        ),
        (END, "DELETE FROM boxes_rowid", "Mapping (7 -> 1) missing"),
        (
            END,
            "UPDATE boxes_rowid SET nodeno = 4",
            "Found (7 -> 4) in %_rowid table",
        ),
        (
            END,
            "UPDATE boxes_node SET data = X'00'",
            "undersize RTree blobs in \"boxes_node\"",
        ),
        (
            END,
            "DELETE FROM boxes_node",
            "undersize RTree blobs in \"boxes_node\"",
        ),
    ] {
        assert!(text.contains(from), "{from}");
        let message = refused(&text.replacen(from, to, 1));
        assert!(message.contains(wanted), "{to}: {message}");
    }
}

fn sentence(random: &mut Random, words: u64) -> String {
    let word = |random: &mut Random| {
        let letter =
            |random: &mut Random| char::from(b'a' + u8::try_from(random.below(4)).unwrap());
        let length = 1 + random.below(4) * random.below(4);
        (0..length).map(|_| letter(random)).collect::<String>()
    };
    let all: Vec<String> = (0..words).map(|_| word(random)).collect();
    all.join(" ")
}

/// A random FTS5 index, often with pages so small that every kind of page boundary occurs.
fn index(random: &mut Random, options: &str, can_delete: bool) -> Node {
    let mut node = Node::new();
    let bytes = [32, 100, 4050][usize::try_from(random.below(3)).unwrap()];
    let mut sql = format!(
        "CREATE VIRTUAL TABLE t USING fts5(a, b{options}); INSERT INTO t(t, rank) VALUES('pgsz', {bytes});"
    );
    if random.below(2) == 0 {
        sql += "INSERT INTO t(t, rank) VALUES('secure-delete', 1);";
    }
    node.commit(&sql);
    for _ in 0..4 {
        let mut sql = String::new();
        for _ in 0..random.below(12) {
            let (words, id) = (random.below(60), random.below(1 << 40));
            let (a, b) = (sentence(random, words), sentence(random, 3));
            sql += &format!("INSERT OR IGNORE INTO t(rowid, a, b) VALUES({id}, '{a}', '{b}');");
        }
        if can_delete {
            sql += "DELETE FROM t WHERE rowid IN (SELECT id FROM t_docsize ORDER BY id LIMIT 2);";
        }
        sql += "INSERT INTO t(t, rank) VALUES('merge', 3);";
        node.execute(&sql).0.inspect(|made| {
            node.owner.apply_pending(made.header().next.seq).unwrap();
        });
    }
    node
}

#[test]
fn every_index_that_fts5_writes_is_taken_and_one_with_other_bytes_does_no_harm() {
    let mut random = Random(20);
    for options in [
        "",
        ", detail = column",
        ", detail = none, prefix = 2",
        ", content = '', contentless_delete = 1",
        ", content = ''",
    ] {
        for _ in 0..4 {
            let node = index(&mut random, options, options != ", content = ''");
            let text = dump(&node, false);
            let copy = load(&text).unwrap_or_else(|error| panic!("{options}: {error} in\n{text}"));
            for sql in [
                "SELECT rowid FROM t('a*')",
                "SELECT rowid FROM t('b') ORDER BY rank",
            ] {
                let rows = |node: &Node| node.read(sql).1.statements[0].rows.clone();
                assert_eq!(rows(&copy), rows(&node), "{options}: {sql}");
            }
            for _ in 0..20 {
                let mut bytes = text.clone().into_bytes();
                let blobs: Vec<usize> = text.match_indices("X'").map(|(at, _)| at).collect();
                for _ in 0..=random.below(3) {
                    let blob = blobs[usize::try_from(random.below(blobs.len() as u64)).unwrap()];
                    let digits = text[blob + 2..].find('\'').unwrap() as u64;
                    if digits > 0 {
                        let at = blob + 2 + usize::try_from(random.below(digits)).unwrap();
                        bytes[at] = b"0123456789ABCDEF"[usize::try_from(random.below(16)).unwrap()];
                    }
                }
                let changed = String::from_utf8(bytes).unwrap();
                match load(&changed) {
                    // The corruption was accepted, so it may affect search results at most.
                    Ok(mut copy) => {
                        for sql in [
                            "SELECT rowid FROM t('a*')",
                            "SELECT rowid FROM t('b') ORDER BY rank",
                        ] {
                            drop(copy.try_read(&[statement(sql)]));
                        }
                        drop(copy.try_execute(&[statement("DELETE FROM t WHERE rowid > 9")]));
                    }
                    Err(ExecuteError::Sql(_)) => {}
                    Err(other) => panic!("{other:?} in\n{changed}"),
                }
            }
        }
    }
}
