//! Ten typical user files survive an import and export unchanged: through the CLI, the shell and the console.

use std::fs;
use std::path::Path;

use tidemark_tests::{Cluster, Node, Place, sqlite3};

use crate::console::Script;

const BROWSER: &str = "PRAGMA page_size=32768;
    CREATE TABLE urls (id INTEGER PRIMARY KEY AUTOINCREMENT, url LONGVARCHAR, last_visit INTEGER NOT NULL);
    CREATE TABLE origins (host TEXT PRIMARY KEY, icon BLOB) WITHOUT ROWID;
    CREATE INDEX urls_by_url ON urls (url);
    INSERT INTO urls VALUES (3, 'https://example.org/?q=''ebb''', 13379999999999999), (9, NULL, 0);
    DELETE FROM urls WHERE id = 9; INSERT INTO origins VALUES ('example.org', x'89504e4700');";
const PHONE: &str = "PRAGMA encoding='UTF-16le'; PRAGMA journal_mode=WAL;
    CREATE TABLE android_metadata (locale TEXT); INSERT INTO android_metadata VALUES ('de_CH');
    CREATE TABLE chats (_id INTEGER PRIMARY KEY, count INTEGER);
    CREATE TABLE messages (chat REFERENCES chats, body TEXT, size AS (length(body)));
    CREATE TRIGGER counted AFTER INSERT ON messages BEGIN UPDATE chats SET count = count + 1; END;
    INSERT INTO chats VALUES (1, 0); INSERT INTO messages VALUES (1, 'Grüezi 🌊');";
const SEARCH: &str = "CREATE VIRTUAL TABLE notes USING fts5(body, tokenize='porter');
    INSERT INTO notes (rowid, body) VALUES (4, 'rising tides'), (8, 'low water');";
/// The content of the text files as SQL, with `$` for the table name.
const TOWNS: &str = "CREATE TABLE $ (id INTEGER, name TEXT, code TEXT);
    INSERT INTO $ VALUES (1, 'Zürich; €' || char(10) || 'See', '007'), (2, NULL, '010');";

/// Writes the files into `in`, and what sqlite3 makes of the same content into `expected`. Returns their names.
fn write_files(folder: &Path) -> Vec<&'static str> {
    let mut names = Vec::new();
    let mut add = |name: &'static str, sql: &str, content: &dyn Fn(&Path) -> Vec<u8>| {
        let expected = folder.join("expected").join(stem(name));
        sqlite3::run(&expected, &[], &sql.replace('$', stem(name)));
        fs::write(folder.join("in").join(name), content(&expected)).expect("write");
        names.push(name);
    };
    for (name, sql) in [
        ("history", BROWSER),
        ("phone.db", PHONE),
        ("search.sqlite", SEARCH),
    ] {
        add(name, sql, &|path| fs::read(path).expect("read"));
    }
    add("fts5.dump", SEARCH, &|path| {
        sqlite3::run(path, &[], ".dump").into()
    });
    let unistr = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCREATE TABLE unistr (id INTEGER, name TEXT, code TEXT);\n\
        INSERT INTO unistr VALUES(1,unistr('Zürich; €\\u000aSee'),'007');\nINSERT INTO unistr VALUES(2,NULL,'010');\nCOMMIT;\n";
    let tabs = "\u{feff}id\tname\tcode\r\n1\t\"Zürich; €\nSee\"\t007\r\n2\t\t010\r\n";
    let objects = [
        r#"{"id":1,"name":"Zürich; €\nSee","code":"007"}"#,
        r#"{"id":2,"code":"010"}"#,
    ];
    let texts: [(_, Vec<u8>); 6] = [
        ("unistr.sql", unistr.into()),
        (
            "windows.csv",
            "id;name;code\r\n1;\"Zürich; €\nSee\";007\r\n2;;010\r\n".into(),
        ),
        ("marked.csv", tabs.replace('\t', ",").into()),
        (
            "wide.tsv",
            tabs.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        ),
        ("list.json", format!("[{}]", objects.join(",")).into()),
        ("lines.jsonl", objects.join("\n").into()),
    ];
    for (name, bytes) in texts {
        add(name, TOWNS, &|_| bytes.clone());
    }
    names
}

fn stem(name: &str) -> &str {
    name.split_once('.').map_or(name, |(stem, _)| stem)
}

/// All objects, columns and rows of a file, and what a search finds there.
fn content(path: &Path) -> String {
    let tables = "SELECT name FROM pragma_table_list WHERE type IN ('table', 'virtual') AND name NOT LIKE '%schema' ORDER BY 1;";
    let mut sql =
        "PRAGMA integrity_check; SELECT type, name FROM sqlite_schema ORDER BY 2;".to_owned();
    for table in sqlite3::run(path, &[], tables).lines() {
        sql += &format!("PRAGMA table_xinfo({table}); SELECT * FROM {table};");
        if table == "notes" {
            sql += "SELECT rowid FROM notes('tide');";
        }
    }
    sqlite3::run(path, &["-quote"], &sql)
}

/// Runs the program in `folder` against a node. Panics if it fails.
async fn works(node: &Node, folder: &Path, words: &[&str]) {
    let output = node.command(folder, words).await;
    assert!(output.status.success(), "{words:?}: {output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_files_come_out_equal_by_program_shell_and_console() {
    if !sqlite3::available() {
        return;
    }
    let cluster = Cluster::start(crate::node_program(), &[Place::near("WEUR")]).await;
    let node = &cluster.replicas[0];
    let folder = tempfile::tempdir().expect("make a directory");
    let folder = folder.path();
    for name in ["in", "expected", "program", "shell"] {
        fs::create_dir(folder.join(name)).expect("make a directory");
    }
    let names = write_files(folder);
    for name in &names {
        let (file, stem) = (format!("in/{name}"), stem(name));
        works(node, folder, &["import", &file, "-d", stem, "--create"]).await;
        let output = format!("program/{stem}.sqlite");
        works(node, folder, &["export", "-d", stem, "-o", &output]).await;
        let commands = [
            format!("--command=.create shell-{stem}"),
            format!("--command=.import {file}"),
            format!("--command=.export shell/{stem}.sqlite"),
        ];
        let [create, import, export] = &commands;
        works(node, folder, &["shell", "-d", stem, create, import, export]).await;
    }
    let mut ways = vec!["program", "shell"];
    if let Some(script) = Script::start_with("files", &node.url(), &[folder.as_ref()]).await {
        script.ends().await;
        ways.push("console");
    }
    for stem in names.into_iter().map(stem) {
        let expected = content(&folder.join("expected").join(stem));
        for way in &ways {
            let got = content(&folder.join(format!("{way}/{stem}.sqlite")));
            assert_eq!(got, expected, "{stem} by {way}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_with_a_parent_key_after_its_rows_is_imported_and_checked() {
    let cluster = Cluster::start(crate::node_program(), &[Place::near("WEUR")]).await;
    let folder = tempfile::tempdir().expect("make a directory");
    let (node, folder) = (&cluster.replicas[0], folder.path());
    let write = |author: &str| {
        let sql = format!(
            "PRAGMA defer_foreign_keys=TRUE;\nCREATE TABLE u(email);\nCREATE TABLE p(author REFERENCES u(email));\n\
             INSERT INTO u VALUES('a');\nINSERT INTO p VALUES('{author}');\nCREATE UNIQUE INDEX k ON u(email);\n"
        );
        fs::write(folder.join("old.sql"), sql).expect("write");
    };
    let words = ["import", "old.sql", "--database", "old", "--create"];
    write("nobody");
    let output = node.command(folder, &words).await;
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{said}");
    assert!(said.contains("refers to no row of \"u\""), "{said}");
    write("a");
    works(node, folder, &words).await;
}
