//! The shell's connection: its settings and transactions, and dumps that come through a pipe.

use std::process::{Output, Stdio};

use serde_json::Value;
use tidemark_tests::{Cluster, Node, Place, sqlite3};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::terminal::Terminal;
use crate::node_program;

const FAMILY: &str = "CREATE TABLE users(id INTEGER PRIMARY KEY);
    CREATE TABLE posts(u REFERENCES users(id) ON DELETE CASCADE);
    INSERT INTO users VALUES(1); INSERT INTO posts VALUES(1),(1);\n";
const OBJECTS: &str = "SELECT count(*) n FROM sqlite_schema;";

/// A database, as the shell reaches it at one node.
struct Shell<'n> {
    node: &'n Node,
    database: &'n str,
}

impl<'n> Shell<'n> {
    async fn create(node: &'n Node, database: &'n str) -> Self {
        node.api().create(database).await;
        Self { node, database }
    }

    async fn pipe(&self, words: &[&str], input: &str) -> Output {
        let mut shell = Command::new(node_program())
            .args(["shell", "--url", &self.node.url(), "-d", self.database])
            .args(["--session", "primary"])
            .args(words)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("start the shell");
        let mut pipe = shell.stdin.take().expect("its input is piped");
        // The shell stops reading at its first error.
        let written = async move { drop(pipe.write_all(input.as_bytes()).await) };
        let ((), output) = tokio::join!(written, shell.wait_with_output());
        output.expect("the shell ends")
    }

    /// Runs a script that succeeds. Returns its rows, with a space between them, for columns that are all named `n`.
    async fn prints(&self, input: &str) -> String {
        let output = self.pipe(&["--mode", "csv"], input).await;
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{errors}");
        let text = String::from_utf8(output.stdout).expect("text");
        let rows: Vec<&str> = text.lines().filter(|line| *line != "n").collect();
        rows.join(" ")
    }

    /// Runs a script that fails with this in its message.
    async fn fails(&self, input: &str, message: &str) {
        let output = self.pipe(&[], input).await;
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{errors}");
        assert!(errors.contains(message), "{errors}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cascades_work_again_after_a_dump() {
    let cluster = Cluster::start(node_program(), &[]).await;
    let shell = Shell::create(&cluster.primary, "shop").await;
    let dump = format!("PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n{FAMILY}COMMIT;\n");
    shell.prints(&dump).await;
    let delete = "DELETE FROM users;\nSELECT count(*) n FROM posts;";
    assert_eq!(shell.prints(delete).await, "0");
}

/// SQLite's own recipe for changing a table must keep the rows that refer to it.
#[tokio::test(flavor = "multi_thread")]
async fn settings_and_counters_last_until_another_database_is_opened() {
    let cluster = Cluster::start(node_program(), &[Place::near("WEUR")]).await;
    let shell = Shell::create(&cluster.replicas[0], "shop").await;
    shell.prints(FAMILY).await;
    let change = "CREATE TABLE new_users(id INTEGER PRIMARY KEY, name TEXT);
        INSERT INTO new_users(id) SELECT id FROM users;
        DROP TABLE users;
        ALTER TABLE new_users RENAME TO users;";
    for script in [
        format!("PRAGMA foreign_keys=OFF;\nBEGIN;\n{change}\nCOMMIT;\n"),
        format!("PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n{change}\nCOMMIT;\n"),
        format!("PRAGMA foreign_keys=0;\n.session none\n{change}\n"),
        format!("DELETE FROM users WHERE 0; PRAGMA foreign_keys=OFF; {change}").replace('\n', ""),
    ] {
        shell.prints(&script).await;
        let posts = shell.prints("SELECT count(*) n FROM posts").await;
        assert_eq!(posts, "2", "{script}");
    }

    let script = "PRAGMA foreign_keys=OFF;
        INSERT INTO users(id) VALUES(40),(41);
        SELECT count(*) n FROM users;
        SELECT last_insert_rowid() || '/' || changes() n;
        PRAGMA foreign_keys;
        .use shop
        SELECT last_insert_rowid() n;
        PRAGMA foreign_keys;";
    let want = "3 41/2 foreign_keys 0 0 foreign_keys 1";
    assert_eq!(shell.prints(script).await, want);

    // JSON output has D1's `meta`, whose `changes` includes the rows that a cascade deleted.
    let delete = "DELETE FROM users WHERE id = 1;";
    let output = shell.pipe(&["--json"], delete).await;
    let document: Value = serde_json::from_slice(&output.stdout).expect("one document");
    assert_eq!(document["meta"]["changes"], 3, "{document}");
    assert_ne!(document["meta"]["size_after"], 0, "{document}");
}

#[tokio::test(flavor = "multi_thread")]
async fn script_has_transactions_and_stops_at_its_first_error() {
    let cluster = Cluster::start(node_program(), &[]).await;
    let shell = Shell::create(&cluster.primary, "shop").await;
    let count = "SELECT count(*) n FROM t;";
    let script = format!(
        "BEGIN;\nCREATE TABLE t(a UNIQUE);\n.schema\nINSERT INTO t VALUES(1);\nSAVEPOINT s;\n\
         INSERT INTO t VALUES(2);\n{count}\nROLLBACK TO s;\n{count}\nCOMMIT;\n\
         BEGIN;\nDELETE FROM t;\n{count}\nROLLBACK;\n{count}\n\
         SAVEPOINT outside;\nDELETE FROM t;\nROLLBACK TO outside;\nRELEASE outside;\n{count}"
    );
    let want = "CREATE TABLE t(a UNIQUE); 2 1 0 1 1";
    assert_eq!(shell.prints(&script).await, want);

    let inserts = |values: std::ops::Range<u32>| {
        let lines = values.map(|value| format!("INSERT INTO t VALUES({value});\n"));
        lines.collect::<String>()
    };
    let failing = inserts(2..30) + &inserts(1..2) + &inserts(30..40);
    let unique = "UNIQUE constraint failed: t.a: SQLITE_CONSTRAINT";
    for (script, message) in [
        ("BEGIN;\nDELETE FROM t;\n", "ends inside a transaction"),
        ("BEGIN;\nDELETE FROM t;\n.quit\n", "ends inside a"),
        (&format!("BEGIN;\n{failing}COMMIT;\n"), unique),
        (&format!("BEGIN;\n{count}\n{failing}COMMIT;\n"), unique),
        (&failing.replace('\n', " "), unique),
    ] {
        shell.fails(script, message).await;
        assert_eq!(shell.prints(count).await, "1", "{script}");
    }
    shell.fails(&failing, unique).await;
    assert_eq!(shell.prints(count).await, "29");
}

/// The second half of a transaction must not be committed without the first.
#[tokio::test(flavor = "multi_thread")]
async fn transaction_that_the_node_took_away_is_reported() {
    let cluster = Cluster::start(node_program(), &[]).await;
    let shell = Shell::create(&cluster.primary, "shop").await;
    shell.prints("CREATE TABLE t(a)").await;
    let home = tempfile::tempdir().expect("make a directory");
    let mut terminal = Terminal::start(&["shell", "--url", &cluster.primary.url()], home.path());
    terminal.shows("shop@ENAM> ").await;
    terminal.types("BEGIN;\r");
    terminal.shows("shop@ENAM*> ").await;
    terminal.types("INSERT INTO t VALUES('first');\r");
    terminal.shows("1 changed").await;

    // This write waits until the node ends the idle transaction.
    shell.prints("INSERT INTO t VALUES('other')").await;
    terminal.types("INSERT INTO t VALUES('second');\r");
    terminal.shows("the transaction was undone").await;
    terminal.shows("shop@ENAM!> ").await;
    terminal.types("INSERT INTO t VALUES('third');\r");
    terminal.shows("the statement did not run").await;
    terminal.types("ROLLBACK;\r");
    terminal.shows("shop@ENAM> ").await;
    assert_eq!(shell.prints("SELECT a n FROM t").await, "other");
}

/// A database with a forward reference, a trigger and AUTOINCREMENT.
fn library(books: u32) -> String {
    format!(
        "CREATE TABLE books(id INTEGER PRIMARY KEY AUTOINCREMENT, author REFERENCES authors(id), title);
        CREATE TABLE authors(id INTEGER PRIMARY KEY, books);
        CREATE INDEX titles ON books(title);
        CREATE TRIGGER counts AFTER INSERT ON books BEGIN
            UPDATE authors SET books = books + 1;
        END;
        INSERT INTO authors VALUES(1, 0);
        WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < {books})
            INSERT INTO books(author, title) SELECT 1, 'a;' || char(10) || i FROM n;
        DELETE FROM books WHERE id > {books};\n"
    )
}

const INDEXES: &str = "CREATE VIRTUAL TABLE words USING fts5(text);
    INSERT INTO words VALUES('low tide'),('high tide');
    CREATE VIRTUAL TABLE boxes USING rtree(id, low, high);
    INSERT INTO boxes VALUES(7, 1, 2);
    ANALYZE;\n";
const IN_LIBRARY: &str = "SELECT books n FROM authors;
    INSERT INTO books(author) VALUES(1) RETURNING id n;
    SELECT rowid n FROM words('high');
    SELECT id n FROM boxes WHERE low < 1.5;";

/// Checks that a dump loads nothing if it is cut off, or has a bad statement near its end.
async fn check_broken(shell: &Shell<'_>, dump: &str) {
    let last = dump.rfind("INSERT INTO").expect("the dump has rows");
    let (before, after) = dump.split_at(last);
    let bad = format!("{before}INSERT INTO missing VALUES(1);\n{after}");
    shell.fails(&bad, "no such table: missing").await;
    for cut in [3, 14] {
        let output = shell.pipe(&[], &dump[..last + cut]).await;
        assert_eq!(output.status.code(), Some(1));
    }
    assert_eq!(shell.prints(OBJECTS).await, "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn own_dump_loads_whole_or_not_at_all() {
    let cluster = Cluster::start(node_program(), &[Place::near("WEUR")]).await;
    let source = Shell::create(&cluster.primary, "source").await;
    let vectors = "CREATE TABLE points(v F32_BLOB(2));
        CREATE INDEX near ON points(libsql_vector_idx(v));
        INSERT INTO points VALUES(vector('[1,0]')),(vector('[0,1]'));";
    source.prints(&(library(2500) + INDEXES + vectors)).await;
    let dump = source.pipe(&[], ".dump").await.stdout;
    let dump = String::from_utf8(dump).expect("text");

    let copy = Shell::create(&cluster.replicas[0], "copy").await;
    check_broken(&copy, &dump).await;
    let folder = tempfile::tempdir().expect("make a directory");
    let path = folder.path().join("part.sql");
    let part = &dump[..dump.rfind("INSERT INTO").expect("the dump has rows")];
    std::fs::write(&path, part).expect("write the part");
    let by_command = [".read", ".import"].map(|word| format!("{word} {}", path.display()));
    for input in [part, &by_command[0], &by_command[1]] {
        copy.fails(input, "the export is cut off").await;
    }
    assert_eq!(copy.prints(OBJECTS).await, "0");
    let nearest = "SELECT id n FROM vector_top_k('near', vector('[0,1]'), 1);";
    let script = format!("{dump}{IN_LIBRARY}\n{nearest}");
    assert_eq!(copy.prints(&script).await, "2501 2502 2 7 2");

    // The route for Turso's shell puts the same text into a transaction.
    let framed = format!("PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n{dump}COMMIT;\n");
    let copy = Shell::create(&cluster.primary, "framed").await;
    let script = format!("{framed}{IN_LIBRARY}");
    assert_eq!(copy.prints(&script).await, "2501 2502 2 7");

    // A short dump of plain tables runs directly on the shell's connection.
    let short = "PRAGMA defer_foreign_keys=TRUE;\nCREATE TABLE c(p REFERENCES p);\n\
        CREATE TABLE p(id INTEGER PRIMARY KEY);\nINSERT INTO c VALUES(1);\nINSERT INTO p VALUES(1);\n";
    let copy = Shell::create(&cluster.primary, "short").await;
    check_broken(&copy, short).await;
    copy.prints(short).await;
    assert_eq!(copy.prints("SELECT p n FROM c").await, "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn dump_of_sqlite3_loads_whole_or_not_at_all() {
    if !sqlite3::available() {
        return;
    }
    let cluster = Cluster::start(node_program(), &[]).await;
    let folder = tempfile::tempdir().expect("make a directory");
    let file = folder.path().join("library.db");
    let dump = sqlite3::run(&file, &[], &(library(2500) + INDEXES + ".dump\n"));
    let copy = Shell::create(&cluster.primary, "copy").await;
    let failed = dump.replace("\nCOMMIT;", "\nROLLBACK; -- due to errors");
    copy.fails(&failed, "sqlite3 met errors").await;
    check_broken(&copy, &dump).await;
    let script = format!("{dump}{IN_LIBRARY}");
    assert_eq!(copy.prints(&script).await, "2501 2502 2 7");

    let path = folder.path().join("library.sql");
    std::fs::write(&path, &dump).expect("write the dump");
    let copy = Shell::create(&cluster.primary, "read").await;
    let script = format!(".read {}\n{IN_LIBRARY}", path.display());
    assert_eq!(copy.prints(&script).await, "2501 2502 2 7");

    // Without its first line the dump counts as an ordinary script, which cannot write to `sqlite_schema`.
    let (_, script) = dump.split_once("foreign_keys=OFF;").expect("a first line");
    let copy = Shell::create(&cluster.primary, "headless").await;
    let script = format!("PRAGMA foreign_keys=0;{script}");
    copy.fails(&script, "give the whole dump to .import").await;
    assert_eq!(copy.prints(OBJECTS).await, "0");

    // sqlite3 does not enforce foreign keys, so its databases may have rows without a parent.
    let orphans = library(2500) + "DELETE FROM authors;\nANALYZE;\n.dump\n";
    let dump = sqlite3::run(&folder.path().join("orphans.db"), &[], &orphans);
    let copy = Shell::create(&cluster.primary, "orphans").await;
    copy.prints(&dump).await;
    assert_eq!(copy.prints("SELECT count(*) n FROM books").await, "2500");
}
