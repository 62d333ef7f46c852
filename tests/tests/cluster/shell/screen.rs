//! What the program shows at a terminal: no control characters of users, whole words, and progress.

use tidemark_tests::Cluster;

use super::prints;
use super::terminal::Terminal;
use crate::node_program;

#[tokio::test(flavor = "multi_thread")]
async fn terminal_gets_safe_text_and_progress_while_a_pipe_gets_the_data() {
    const NAME: &str = "odd\u{1b}]0;\u{9b}";

    let cluster = Cluster::start(node_program(), &[]).await;
    let (node, url) = (&cluster.primary, cluster.primary.url());
    node.api().create("shop").await;
    let sql = format!(
        r#"CREATE TABLE t ("{NAME}" UNIQUE, oddity); INSERT INTO t VALUES ('{NAME}', '=1+1')"#
    );
    node.api().query("shop", &sql).ok().await;
    let home = tempfile::tempdir().expect("make a directory");
    let mut terminal = Terminal::start(&["shell", "--url", &url], home.path());
    terminal.shows("shop@ENAM> ").await;

    terminal.types("SELECT NULL, od");
    terminal.completes("NULL, oddity").await;
    terminal.types(" FROM t;\r");
    terminal.shows("\u{1b}[2m NULL").await;
    terminal.types("SELECT hex(zeroblob(30)) AS a, hex(zeroblob(30)) AS b;\r");
    terminal.shows(&format!("│ b ┆ {} │", "0".repeat(60))).await;

    let modes = ["table", "line", "markdown", "json", "csv"];
    let reads = modes.map(|mode| format!(".mode {mode}\rSELECT * FROM t;"));
    let others = [
        "SELECT t.* FROM t, pragma_function_list LIMIT 50;",
        "INSERT INTO t SELECT * FROM t;",
        ".schema",
        ".dump",
    ];
    for text in reads.iter().map(String::as_str).chain(others) {
        terminal.types(&format!("{text}\r"));
        terminal.shows(r"]0;\u{9b}").await;
        terminal.shows("shop@ENAM> ").await;
    }
    assert!(terminal.has_shown("paged: ") && terminal.has_shown("--escape-formulas"));
    assert!(!terminal.has_shown("\u{1b}]") && !terminal.has_shown("\u{9b}"));

    node.freeze();
    terminal.types("SELECT 1;\r");
    terminal.shows(" running ").await;
    node.thaw();
    terminal.shows("1 row · ").await;

    let piped = async |words| prints(node, home.path(), words, &["SELECT * FROM t"]).await;
    let plain = piped(&["--mode=csv"]).await;
    assert_eq!(plain.matches(NAME).count(), 2, "{plain:?}");
    assert!(plain.contains(",=1+1"), "{plain:?}");
    let safe = piped(&["--mode=csv", "--escape-formulas"]).await;
    assert!(safe.contains("'=1+1"), "{safe:?}");
}

#[test]
fn bash_completes_commands_and_flags() {
    let script = r#"eval "$("$0" completions bash)"
        COMP_WORDS=(tidemark co) COMP_CWORD=1; _tidemark tidemark co tidemark; echo "${COMPREPLY[@]}"
        COMP_WORDS=(tidemark migrations apply --tr) COMP_CWORD=3; _tidemark tidemark --tr apply; echo "${COMPREPLY[@]}""#;
    let mut bash = std::process::Command::new("bash");
    let output = bash
        .args(["-c", script, node_program()])
        .output()
        .expect("run bash");
    assert_eq!(output.stdout, b"completions\n--try\n", "{output:?}");
}
