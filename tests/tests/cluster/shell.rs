//! `tidemark shell` as a process: interactively at a terminal, and in scripts.

mod connection;
mod screen;
mod sql;
mod terminal;

use std::path::Path;
use std::process::Output;

use tidemark_tests::{Cluster, Node, Place, sqlite3};

use self::terminal::Terminal;
use crate::node_program;

/// Runs shell commands and SQL statements in order, in `directory`.
async fn run(node: &Node, directory: &Path, words: &[&str], commands: &[&str]) -> Output {
    let url = node.url();
    let mut command = tokio::process::Command::new(node_program());
    command.args(["shell", "--url", &url]).args(words);
    command.current_dir(directory);
    for text in commands {
        command.args(["--command", text]);
    }
    command.output().await.expect("run the shell")
}

async fn prints(node: &Node, directory: &Path, words: &[&str], commands: &[&str]) -> String {
    let output = run(node, directory, words, commands).await;
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{commands:?}: {errors}");
    String::from_utf8(output.stdout).expect("text")
}

/// A first session, with the habits of sqlite3 and psql.
#[tokio::test(flavor = "multi_thread")]
async fn newcomer_finds_the_way_at_a_terminal() {
    let cluster = Cluster::start(node_program(), &[]).await;
    let api = cluster.primary.api();
    api.create("atlas").await;
    api.create("shop").await;
    let home = tempfile::tempdir().expect("make a directory");
    let url = cluster.primary.url();
    let mut terminal = Terminal::start(&["shell", "--url", &url], home.path());

    terminal.shows(".open NAME opens one of atlas, shop").await;
    terminal.shows("tidemark@ENAM> ").await;
    terminal.types("SELECT 1;\r");
    terminal.shows("no database is open: see .databases").await;
    terminal.types("help\r");
    terminal.shows(".tables ").await;
    terminal.shows("tidemark@ENAM> ").await;
    terminal.types(".use sh");
    terminal.completes(".use shop").await;
    terminal.types("\r");
    terminal.shows("shop@ENAM> ").await;

    terminal.types("CREATE TABLE towns (id INTEGER PRIMARY KEY,\r");
    terminal.shows("      ...> ").await;
    terminal.types("name TEXT);\r");
    terminal.shows("done · ").await;
    terminal.shows("shop@ENAM> ").await;
    terminal.types("INSERT INTO to");
    terminal.completes("INSERT INTO towns").await;
    terminal.types(" (id, name) VALUES (41, 'Chur');\r");
    terminal.shows("1 changed, last row id 41 · ").await;
    terminal.types("CREATE TABLE zips (code TEXT PRIMARY KEY) WITHOUT ROWID;\r");
    terminal.shows("done · ").await;
    terminal.shows("shop@ENAM> ").await;
    terminal.types("SELECT * FROM zi");
    terminal.completes("SELECT * FROM zips").await;
    terminal.types(";\r");
    terminal.shows("0 rows · ").await;
    terminal.types("INSERT INTO zips VALUES ('7000');\r");
    terminal.shows("1 changed · ").await;
    // Typing ahead of the prompt works.
    terminal.types(".mode line\rSELECT * FROM towns;\r");
    terminal.shows("name = Chur").await;
    terminal.shows("shop@ENAM> ").await;
    terminal.types(".explain SELECT * FROM towns ORDER BY name;\r");
    terminal.shows("`--USE TEMP B-TREE FOR ORDER BY").await;

    // Results longer than the screen go through the pager; their summary line does not.
    let long = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20000) SELECT i FROM n;\r";
    terminal.types(long);
    terminal.shows("paged: i = 20000\r\n20000 rows · ").await;
    terminal.types(".pager off\r");
    terminal.shows("the pager is off").await;
    terminal.types(long);
    terminal.shows("\ni = 20000\r\n20000 rows · ").await;

    terminal.types(".drop atlas\r");
    terminal.shows("its name: ").await;
    terminal.types("atlas\r");
    terminal.shows("atlas is deleted").await;
    terminal.shows("shop@ENAM> ").await;
    terminal.types("exit\r");
    assert!(terminal.ends().await.success());

    // No output is lost if the pager does not exist.
    let words = [
        "shell",
        "--url",
        &url,
        "--mode",
        "line",
        "--command",
        long.trim_end(),
    ];
    let mut terminal = Terminal::with_pager("no-such-pager", &words, home.path());
    terminal.shows("\ni = 1\r\n").await;
    terminal.shows("i = 20000\r\n").await;
    assert!(terminal.ends().await.success());

    let history = std::fs::read_to_string(home.path().join(".tidemark_history"));
    let history = history.expect("a history");
    assert!(history.contains("INSERT INTO towns"), "{history}");
}

/// After an import at a replica, the next statement there sees the rows.
#[tokio::test(flavor = "multi_thread")]
async fn imported_rows_are_there_at_once_and_come_out_as_sql() {
    let cluster = Cluster::start(node_program(), &[Place::near("WEUR")]).await;
    cluster.primary.api().create("atlas").await;
    let replica = &cluster.replicas[0];
    let folder = tempfile::tempdir().expect("make a directory");
    let folder = folder.path();
    std::fs::write(folder.join("some towns.csv"), "id;name\n1;Chur\n2;Zürich\n").expect("write");

    let import = ".import 'some towns.csv' towns";
    let words = ["--mode", "csv"];
    let text = prints(replica, folder, &words, &[import, "SELECT * FROM towns"]).await;
    assert_eq!(text, "id,name\n1,Chur\n2,Zürich\n");

    let dump = prints(replica, folder, &[], &[".dump towns"]).await;
    assert!(dump.contains("VALUES(2,'Zürich');\n"), "{dump}");
    if sqlite3::available() {
        let copy = folder.join("copy.db");
        sqlite3::run(&copy, &[], &dump);
        let names = sqlite3::run(&copy, &[], "SELECT name FROM towns ORDER BY id");
        assert_eq!(names, "Chur\nZürich\n");
    }

    // `.branch` opens a new branch, which also has the imported rows.
    let branch = [
        ".branch copy",
        "DELETE FROM towns WHERE id = 1 RETURNING name",
    ];
    let text = prints(replica, folder, &words, &branch).await;
    assert_eq!(text, "name\nChur\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_wants_a_token_is_told_how() {
    let token = ["--token", "token-of-the-tests"];
    let cluster = Cluster::with_flags(node_program(), &[], &token).await;
    let folder = tempfile::tempdir().expect("make a directory");
    let orders = [".create shop", ".databases"];
    let refused = run(&cluster.primary, folder.path(), &[], &orders).await;
    assert!(!refused.status.success());
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(
        error.contains("--token-file FILE, --token TOKEN"),
        "{error}"
    );
    let shown = prints(&cluster.primary, folder.path(), &token, &orders).await;
    assert!(shown.contains("shop"), "{shown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_at_a_terminal_is_previewed_confirmed_and_undone() {
    let cluster = Cluster::start(node_program(), &[]).await;
    let home = tempfile::tempdir().expect("make a directory");
    let (home, url) = (home.path(), cluster.primary.url());
    let mistake = [
        ".create shop",
        "CREATE TABLE t AS SELECT 'kept' AS a",
        "DROP TABLE t",
    ];
    prints(&cluster.primary, home, &[], &mistake).await;

    let restore = ["db", "restore", "shop", "--to", "1.1", "--url", &url];
    for words in [&restore[..], &["db", "delete", "shop", "--url", &url]] {
        let mut terminal = Terminal::start(words, home);
        terminal.shows("[y/N] ").await;
        terminal.types("\r");
        terminal.shows("nothing was changed").await;
        assert!(!terminal.ends().await.success());
    }

    let mut terminal = Terminal::start(&["shell", "shop", "--url", &url], home);
    let (prompt, question) = ("shop@ENAM> ", "restore? [y/N] ");
    for (asked, typed, shown) in [
        (prompt, ".history schema", "dropped table t"),
        (prompt, ".restore 1.1", "comes back"),
        (question, "n", "nothing was changed"),
        (prompt, ".undo", "no .restore to undo"),
        (prompt, ".restore", "comes back"),
        (question, "y", "restored shop to 1.1"),
        (prompt, "SELECT a FROM t;", "kept"),
        (prompt, ".undo", "goes"),
        (question, "yes", "restored shop to 1.2"),
        (prompt, "SELECT a FROM t;", "no such table"),
    ] {
        terminal.shows(asked).await;
        terminal.types(&format!("{typed}\r"));
        terminal.shows(shown).await;
    }

    let mut terminal = Terminal::start(&restore, home);
    terminal.shows("comes back").await;
    terminal.shows("[y/N] ").await;
    terminal.types("y\r");
    terminal
        .shows("to undo this: tidemark db restore shop")
        .await;
    assert!(terminal.ends().await.success());
}
