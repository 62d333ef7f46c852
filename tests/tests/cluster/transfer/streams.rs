//! Files that come through pipes or compressed, by the program and over HTTP.

use serde_json::{Value, json};
use tidemark_tests::{Cluster, TransferTool};
use tokio::process::Command;

use crate::node_program;

#[tokio::test(flavor = "multi_thread")]
async fn pipes_and_compressed_files_lose_nothing() {
    let cluster = Cluster::start(node_program(), &[]).await;
    let tool = TransferTool::at(&cluster.primary);
    let bash = async |script: &str| {
        let mut command = Command::new("bash");
        command.args(["-euo", "pipefail", "-c", script, node_program()]);
        command.env("TIDEMARK_URL", cluster.primary.url());
        let output = command.output().await.expect("run bash");
        assert!(output.status.success(), "{script}: {output:?}");
        output.stdout
    };
    tool.api.create("staff").await;
    let schema = bash(
        "echo 'CREATE TABLE t(id INTEGER PRIMARY KEY, boss INTEGER REFERENCES t, note)' | gzip",
    )
    .await;
    let rows = bash(r"printf 'id:boss:note\n1:2:=A1\n2:NA:b\n' | gzip").await;
    for (file, source) in [
        (&schema[..], Value::Null),
        (
            &rows,
            json!({ "name": "t.csv.gz", "delimiter": ":", "null": "NA" }),
        ),
        (b"SELECT 1;\rINSERT INTO t VALUES(3,1,'c');\r", Value::Null),
        (b"id,boss\n", json!({ "name": "t.csv" })),
    ] {
        let report = tool.try_import_file("staff", file, source).await;
        assert_eq!(report["status"], "complete", "{report}");
    }
    let printed = bash(
        r#"printf 'id,note\n4,d\n' | "$0" import /dev/stdin -t t
        "$0" import <(printf 'id,note\n5,e\n' | gzip) -t t
        "$0" export -d staff --format sqlite -o /dev/stdout | gzip | "$0" import - -d copy --create
        "$0" export -d copy --format csv --escape-formulas"#,
    )
    .await;
    let expected = "id,boss,note\n1,2,'=A1\n2,,b\n3,1,c\n4,,d\n5,,e\n";
    assert_eq!(String::from_utf8_lossy(&printed), expected);
    let safe = json!({ "output_format": "polling", "file_format": "csv", "escape_formulas": true });
    assert_eq!(tool.export_with("staff", safe).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_that_may_be_incomplete_or_misread_changes_nothing() {
    use tidemark_protocol::dump::{FIRST_LINE, SECOND_LINE};

    let cluster = Cluster::start(node_program(), &[]).await;
    let tool = TransferTool::at(&cluster.primary);
    tool.api.create("shop").await;
    let table = "CREATE TABLE t(a); INSERT INTO t VALUES('a'), ('b')";
    tool.import("shop", table).await;
    let before = tool.export("shop").await;
    let export = [FIRST_LINE, SECOND_LINE, "DELETE FROM t;\n"].concat();
    let wide = format!("\u{feff}{export}");
    let wide = wide.encode_utf16().flat_map(u16::to_le_bytes).collect();
    // The last semicolon is in a string, far from the statement's start.
    let long = format!("UPDATE t SET a = '{}; SELECT '", "x".repeat(100_000));
    let failed = b"BEGIN;\nDELETE FROM t;\nROLLBACK;\n";
    for (file, cause) in [
        (b"SELECT 1;\nDELETE FROM t".into(), "no semicolon"),
        (long.into_bytes(), "no semicolon"),
        (b"DELETE FROM t; /* and".into(), "inside a comment"),
        (
            b"DELETE FROM t -- one\rWHERE a = 'a'\n;".into(),
            "carriage return",
        ),
        (
            b"DELETE FROM t;\nSELECT '\xcf';".into(),
            "line 2 is not UTF-8",
        ),
        (failed.into(), "ROLLBACK"),
        (export.into_bytes(), "the export is cut off: line 2"),
        (wide, "the export is cut off: line 2"),
    ] {
        let file: Vec<u8> = file;
        let report = tool.try_import_file("shop", &file, Value::Null).await;
        assert!(report["error"].to_string().contains(cause), "{report}");
    }
    assert_eq!(tool.export("shop").await, before);
}
