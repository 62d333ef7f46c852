//! The kept cursors resume: what a consumer had and what it gets now make the whole stream.

use reqwest::Method;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tidemark_tests::Node;

use super::kept::Kept;
use super::with_query;
use crate::released::examiner::{Examiner, TOKEN, list, word};

/// A row that takes this many bytes is kept as its hash.
const LONG_BYTES: usize = 1000;

pub(super) async fn cursors_resume(examiner: &Examiner, expected: &Value) {
    let stream = async |database: &str, query: &Value| {
        let path = with_query(&format!("/tidemark/v1/databases/{database}/changes"), query);
        let sent = examiner.send(Method::GET, &path, TOKEN, &[], String::new());
        sent.await
    };
    for cursor in list(&expected["cursors"]) {
        let whole = &expected["streams"][word(&cursor["stream"])];
        let mut query = whole["query"].clone();
        query["since"] = cursor["cursor"].clone();
        let rest = changes(&stream(word(&whole["database"]), &query).await.text);
        let had: usize = serde_json::from_value(cursor["had"].clone()).expect("a count");
        assert_eq!(rest, list(&whole["changes"])[had..], "{}", cursor["what"]);
    }

    let lost = json!({ "since": expected["lost"], "until": expected["bookmarks"]["native"] });
    let refused = stream("native", &lost).await;
    assert_eq!(refused.status, 409, "{}", refused.text);
    let read = json!({ "database": "native", "sql": "SELECT 1", "rows": 400 });
    let session = [("x-d1-bookmark", word(&expected["lost"]))];
    assert_eq!(examiner.query(&read, &session).await.error().0, 7901);
}

/// Runs the consumer that has a cursor file, up to the present.
pub(super) fn follow(kept: &Kept<'_>, node: &Node) -> Vec<Value> {
    let access = [
        "--url",
        &node.url(),
        "--token",
        TOKEN,
        "--database",
        "traveller",
    ];
    let range = ["--cursor-file", "traveller.cursor", "--until", "now"];
    let out = tempfile::NamedTempFile::new().expect("a file");
    let mut command = std::process::Command::new(crate::node_program());
    command.current_dir(kept.0).arg("changes");
    command.args(access).args(range);
    let status = command.stdout(out.reopen().expect("open it")).status();
    assert!(status.expect("run the program").success());
    changes(&std::fs::read_to_string(out).expect("read the file"))
}

/// Lists each change with the state that it leads to. Where a node cuts parts, and `ts_ms`, are no part of the format.
fn changes(lines: &str) -> Vec<Value> {
    let mut found = Vec::new();
    for line in lines.lines().filter(|line| !line.trim().is_empty()) {
        let message: Value = line.parse().expect("JSON");
        assert!(
            message["type"] != "error" && message["success"] != false,
            "{line}"
        );
        if let Some(source) = message.get("source") {
            let (before, after) = (short(&message["before"]), short(&message["after"]));
            found.push(json!([
                source["cursor"],
                message["op"],
                source["table"],
                before,
                after
            ]));
        }
        for change in message["changes"].as_array().into_iter().flatten() {
            let [key, before, after] = ["key", "before", "after"].map(|it| short(&change[it]));
            let (op, table) = (&change["op"], &change["table"]);
            found.push(json!([message["bookmark"], op, table, key, before, after]));
        }
    }
    found
}

/// Replaces a long row by the SHA-256 of its JSON, with sorted columns and a space after each colon and comma.
fn short(value: &Value) -> Value {
    let columns = value.as_object().into_iter().flatten();
    let mut columns: Vec<_> = columns
        .map(|(name, it)| format!("\"{name}\": {it}"))
        .collect();
    columns.sort();
    let text = format!("{{{}}}", columns.join(", "));
    if text.len() < LONG_BYTES {
        return value.clone();
    }
    let hash = Sha256::digest(text);
    json!(
        hash.iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>()
    )
}
