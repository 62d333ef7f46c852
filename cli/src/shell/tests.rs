//! Tests the shell without a terminal, against a mock server with scripted responses.

#![allow(clippy::unwrap_used)]

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::*;

const BOOKMARK: &str = "00000001-00000000-00000007-000000000000000000000000deadbeef";

/// A server that sends scripted responses in order, and records the requests.
struct MockServer {
    url: String,
    asked: Arc<Mutex<Vec<Received>>>,
}

struct Received {
    /// Method and path.
    line: String,
    /// Lowercase.
    headers: String,
    body: String,
}

impl MockServer {
    async fn start(answers: &[(u16, &str)]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let asked = Arc::new(Mutex::new(Vec::new()));
        let mut answers: VecDeque<(u16, String)> = answers
            .iter()
            .map(|(status, body)| (*status, (*body).to_owned()))
            .collect();
        let log = Arc::clone(&asked);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let (status, body) = answers.pop_front().unwrap_or((400, "{}".to_owned()));
                serve(socket, status, &body, &log).await;
            }
        });
        Self { url, asked }
    }

    fn interpreter(&self, form: OutputStyle) -> Interpreter {
        let deadline = Duration::from_secs(10);
        Interpreter::new(Target::at(&self.url), deadline, form, None).unwrap()
    }

    fn bodies(&self) -> Vec<String> {
        self.asked
            .lock()
            .iter()
            .map(|asked| asked.body.clone())
            .collect()
    }
}

/// Serves one request on one connection.
async fn serve(socket: TcpStream, status: u16, body: &str, log: &Mutex<Vec<Received>>) {
    let mut socket = tokio::io::BufReader::new(socket);
    let (mut line, mut headers, mut length) = (String::new(), String::new(), 0);
    socket.read_line(&mut line).await.unwrap();
    loop {
        let mut header = String::new();
        socket.read_line(&mut header).await.unwrap();
        let header = header.to_ascii_lowercase();
        if let Some(value) = header.strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
        if header.trim().is_empty() {
            break;
        }
        headers.push_str(&header);
    }
    let mut sent = vec![0; length];
    socket.read_exact(&mut sent).await.unwrap();
    // Record the request before responding, so that a test that has the response finds it in the log.
    log.lock().push(Received {
        line,
        headers,
        body: String::from_utf8(sent).unwrap(),
    });
    let answer = format!(
        "HTTP/1.1 {status} x\r\nx-d1-bookmark: {BOOKMARK}\r\nconnection: close\r\n\
         tidemark-served-by: WEUR/replica/0000000000000001\r\n\
         content-length: {}\r\n\r\n{body}",
        body.len()
    );
    socket.write_all(answer.as_bytes()).await.unwrap();
}

fn database(name: &str) -> String {
    format!(r#"{{"result":{{"uuid":"u","name":"{name}"}},"success":true}}"#)
}

const ONE_ROW: &str = r#"{"result":[{"results":{"columns":["n"],"rows":[[1]]},"success":true,
    "meta":{}}],"success":true}"#;
const REFUSED: &str = r#"{"result":null,"success":false,
    "errors":[{"code":7500,"message":"no such table: t: SQLITE_ERROR"}]}"#;

/// Results of statements on a connection.
const DONE: &str = r#"{"cols":[],"rows":[],"affected_row_count":0}"#;
const ROW: &str =
    r#"{"cols":[{"name":"n"}],"rows":[[{"type":"integer","value":"1"}]],"affected_row_count":0}"#;
const CHANGED: &str =
    r#"{"cols":[],"rows":[],"affected_row_count":1,"rows_written":1,"last_insert_rowid":"7"}"#;

/// A Hrana response with these statement results, followed by `error`.
fn steps(results: &[&str], error: &str, is_autocommit: bool) -> String {
    let results = results.join(",");
    format!(
        r#"{{"baton":"b","results":[{{"response":{{"result":{{"step_results":[{results}],"step_errors":[{error}]}}}}}},
        {{"response":{{"is_autocommit":{is_autocommit}}}}}]}}"#
    )
}

/// The answer to a SELECT and a DELETE that were given together.
fn two_results() -> String {
    steps(&[DONE, ROW, CHANGED, DONE], "", true)
}

/// Extracts the SQL statements from a Hrana request.
fn statements(body: &str) -> Vec<String> {
    let body: serde_json::Value = serde_json::from_str(body).unwrap();
    let steps = body["requests"][0]["batch"]["steps"].as_array().unwrap();
    let sql = |step: &serde_json::Value| step["stmt"]["sql"].as_str().unwrap().to_owned();
    steps.iter().map(sql).collect()
}

async fn said(interpreter: &mut Interpreter, text: &str) -> anyhow::Result<String> {
    let mut out = Vec::new();
    interpreter.submit(text, &mut out).await?;
    Ok(String::from_utf8(out).unwrap())
}

#[tokio::test]
async fn piped_lines_become_whole_statements_and_the_last_needs_no_semicolon() {
    let shop = database("shop");
    let server = MockServer::start(&[(200, &shop), (200, ONE_ROW), (200, ONE_ROW)]).await;
    let mut interpreter = server.interpreter(OutputStyle::Tables);
    let pipe: &[u8] = b"\n.open shop\n-- a remark\nSELECT 1,\n ';';\n\n SELECT 2";
    let mut out = Vec::new();
    read_pipe(&mut interpreter, Box::new(pipe), &mut out)
        .await
        .unwrap();
    assert_eq!(
        server.bodies(),
        [
            "",
            r#"{"sql":"-- a remark\nSELECT 1,\n ';';"}"#,
            r#"{"sql":"SELECT 2"}"#
        ]
    );
}

#[tokio::test]
async fn comments_in_a_pipe_may_precede_commands_and_the_end() {
    let shop = database("shop");
    let server = MockServer::start(&[(200, &shop), (200, ONE_ROW)]).await;
    let mut interpreter = server.interpreter(OutputStyle::Tables);
    let pipe: &[u8] =
        b"-- the shop\n/* of\nAda */\n.open shop\nSELECT\n.5;\n/* that\nis all */\n-- really";
    let mut out = Vec::new();
    read_pipe(&mut interpreter, Box::new(pipe), &mut out)
        .await
        .unwrap();
    assert_eq!(server.bodies(), ["", r#"{"sql":"SELECT\n.5;"}"#]);
}

#[tokio::test]
async fn sql_that_may_be_incomplete_does_not_run_from_a_pipe_or_a_file() {
    use tidemark_protocol::dump::{FIRST_LINE, SECOND_LINE};

    let export = [FIRST_LINE, SECOND_LINE].concat().replace('\n', "\r");
    let (file, shop) = (tempfile::NamedTempFile::new().unwrap(), database("shop"));
    for (sql, cause) in [
        ("DELETE FROM t\n", "no semicolon"),
        ("-- note\rSELECT 1;\r", "carriage return"),
        ("DELETE FROM t -- note\rWHERE a\n;", "carriage return"),
        (&export, "the export is cut off"),
    ] {
        std::fs::write(&file, sql).unwrap();
        for input in [sql, &format!(".read {}", file.path().display())] {
            let server = MockServer::start(&[(200, &shop)]).await;
            let mut interpreter = server.interpreter(OutputStyle::Tables);
            let pipe = io::Cursor::new(format!(".open shop\n{input}"));
            let ended = read_pipe(&mut interpreter, Box::new(pipe), &mut Vec::new()).await;
            let error = format!("{:#}", ended.unwrap_err());
            assert!(error.contains(cause), "{error}");
            assert_eq!(server.bodies(), [""]);
        }
    }
}

#[tokio::test]
async fn pipe_ends_at_the_first_error() {
    let shop = database("shop");
    let server = MockServer::start(&[(200, &shop), (400, REFUSED), (200, ONE_ROW)]).await;
    let mut interpreter = server.interpreter(OutputStyle::Json);
    let pipe: &[u8] = b".open shop\nSELECT * FROM t;\nSELECT 1;\n";
    let mut out = Vec::new();
    let error = read_pipe(&mut interpreter, Box::new(pipe), &mut out)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("no such table: t"), "{error:#}");
    assert_eq!(server.bodies().len(), 2);
    let document: serde_json::Value = serde_json::from_slice(&out).unwrap();
    assert_eq!(document["success"], false);
    assert_eq!(document["error"]["may_have_happened"], false);
}

#[tokio::test]
async fn json_has_one_document_per_result() {
    let shop = database("shop");
    let server = MockServer::start(&[(200, &shop), (200, &two_results())]).await;
    let mut interpreter = server.interpreter(OutputStyle::Json);
    said(&mut interpreter, ".open shop").await.unwrap();
    let out = said(&mut interpreter, "SELECT 1; DELETE FROM t")
        .await
        .unwrap();
    let documents: Vec<serde_json::Value> = out
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(documents.len(), 2);
    assert_eq!(documents[0]["results"][0]["n"], 1);
    assert_eq!(documents[1]["meta"]["changes"], 1);
}

#[tokio::test]
async fn interactive_summary_has_rows_changes_region_role_and_state() {
    let shop = database("shop");
    let server = MockServer::start(&[(200, &shop), (200, &two_results())]).await;
    let mut interpreter = server.interpreter(OutputStyle::Interactive);
    assert_eq!(interpreter.prompt(), "tidemark> ");
    said(&mut interpreter, ".open shop").await.unwrap();
    assert_eq!(interpreter.prompt(), "shop> ");
    let out = said(&mut interpreter, "SELECT 1; DELETE FROM t")
        .await
        .unwrap();
    let summary = out.lines().last().unwrap();
    assert!(
        summary.starts_with("2 statements, 1 row, 1 changed · "),
        "{summary}"
    );
    assert!(
        summary.ends_with(" ms · WEUR replica · at 1.7"),
        "{summary}"
    );
    assert_eq!(interpreter.prompt(), "shop@WEUR> ");
    assert_eq!(
        said(&mut interpreter, ".bookmark").await.unwrap().trim(),
        BOOKMARK
    );
}

#[tokio::test]
async fn session_command_begins_a_new_session() {
    let shop = database("shop");
    let one = (200, ONE_ROW);
    let server = MockServer::start(&[(200, &shop), one, one, one, one, one]).await;
    let mut interpreter = server.interpreter(OutputStyle::Tables);
    said(&mut interpreter, ".open shop").await.unwrap();
    said(&mut interpreter, "SELECT 1").await.unwrap();
    said(&mut interpreter, "SELECT 1").await.unwrap();
    said(&mut interpreter, ".session primary").await.unwrap();
    said(&mut interpreter, "SELECT 1").await.unwrap();
    said(&mut interpreter, ".session none").await.unwrap();
    said(&mut interpreter, "SELECT 1").await.unwrap();
    let present = said(&mut interpreter, ".bookmark").await.unwrap();
    assert_eq!(present.trim(), BOOKMARK);

    let asked = server.asked.lock();
    let sent: Vec<Option<&str>> = asked[1..]
        .iter()
        .map(|asked| {
            asked
                .headers
                .lines()
                .find_map(|line| line.strip_prefix("x-d1-bookmark: "))
        })
        .collect();
    assert_eq!(
        sent,
        [
            Some("first-unconstrained"),
            Some(BOOKMARK),
            Some("first-primary"),
            None,
            None
        ]
    );
}

#[tokio::test]
async fn preview_says_what_becomes_of_each_table() {
    let shop = database("shop");
    let differences = r#"{"result":{"differences":[{"type":"table","name":"orders","schema":"only_then",
        "rows_only_now":0,"rows_only_then":3,"rows_changed":0}]},"success":true}"#;
    let none = r#"{"result":{"differences":[]},"success":true}"#;
    let server = MockServer::start(&[(200, &shop), (200, differences), (200, none)]).await;
    let mut interpreter = server.interpreter(OutputStyle::Tables);
    said(&mut interpreter, ".open shop").await.unwrap();
    let preview = format!(".preview {BOOKMARK}");
    let shown = said(&mut interpreter, &preview).await.unwrap();
    let row = shown.lines().find(|line| line.contains("orders")).unwrap();
    assert!(
        row.contains("comes back") && row.contains("3 rows"),
        "{shown}"
    );
    let shown = said(&mut interpreter, &preview).await.unwrap();
    assert_eq!(
        shown,
        "a restore would change nothing in the schema or the rows\n"
    );
}

#[tokio::test]
async fn database_that_does_not_exist_is_not_opened() {
    let shop = database("shop");
    let missing = r#"{"result":null,"errors":[{"code":7404,"message":"not found"}]}"#;
    let server = MockServer::start(&[(200, &shop), (404, missing)]).await;
    let mut interpreter = server.interpreter(OutputStyle::Tables);
    said(&mut interpreter, ".open shop").await.unwrap();
    assert!(said(&mut interpreter, ".open shed").await.is_err());
    assert_eq!(interpreter.prompt(), "shop> ");
    assert!(server.asked.lock()[1].line.starts_with("GET /client/v4/"));
}

#[tokio::test]
async fn file_is_one_request() {
    let shop = database("shop");
    let server = MockServer::start(&[(200, &shop), (200, &two_results())]).await;
    let mut interpreter = server.interpreter(OutputStyle::Tables);
    said(&mut interpreter, ".open shop").await.unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "SELECT 1;\nDELETE FROM t;\n").unwrap();
    said(
        &mut interpreter,
        &format!(".read {}", file.path().display()),
    )
    .await
    .unwrap();
    assert_eq!(
        statements(&server.bodies()[1]),
        ["BEGIN IMMEDIATE", "SELECT 1;", "DELETE FROM t;", "COMMIT"]
    );
    let error = said(&mut interpreter, ".read /nowhere/at/all.sql")
        .await
        .unwrap_err();
    assert!(
        format!("{error:#}").contains("'/nowhere/at/all.sql'"),
        "{error:#}"
    );
}

#[tokio::test]
async fn without_a_database_sql_is_refused_with_the_way_out() {
    let server = MockServer::start(&[]).await;
    let error = said(&mut server.interpreter(OutputStyle::Tables), "SELECT 1")
        .await
        .unwrap_err();
    assert!(error.to_string().contains(".open NAME"), "{error:#}");
}

#[tokio::test]
async fn typed_transaction_shows_rows_at_once_and_in_the_prompt() {
    let shop = database("shop");
    let (begun, row) = (steps(&[DONE], "", false), steps(&[ROW], "", false));
    let ended = steps(&[DONE], "", true);
    let server =
        MockServer::start(&[(200, &shop), (200, &begun), (200, &row), (200, &ended)]).await;
    let mut interpreter = server.interpreter(OutputStyle::Interactive);
    interpreter.start(Some("shop")).await.unwrap();
    said(&mut interpreter, "BEGIN;").await.unwrap();
    let shown = said(&mut interpreter, "SELECT 1;").await.unwrap();
    assert!(shown.contains("1 row · "), "{shown}");
    assert_eq!(interpreter.prompt(), "shop@WEUR*> ");
    let elsewhere = said(&mut interpreter, ".open other").await.unwrap_err();
    assert!(elsewhere.to_string().contains("COMMIT or ROLLBACK"));
    said(&mut interpreter, "COMMIT;").await.unwrap();
    assert_eq!(interpreter.prompt(), "shop@WEUR> ");
}

/// At stake: the rest of a transaction must not be committed without its beginning.
#[tokio::test]
async fn statements_of_a_lost_transaction_are_not_sent() {
    let shop = database("shop");
    let (begun, ended) = (steps(&[DONE], "", false), steps(&[DONE], "", true));
    let timeout = r#"{"code":"TRANSACTION_TIMEOUT","message":"the transaction was undone"}"#;
    // The node reports that the transaction has ended, or its response cannot be parsed.
    for lost in [&steps(&["null"], timeout, false), "{"] {
        let answers = [(200, &*shop), (200, &begun), (200, lost), (200, &ended)];
        let server = MockServer::start(&answers).await;
        let mut interpreter = server.interpreter(OutputStyle::Interactive);
        interpreter.start(Some("shop")).await.unwrap();
        said(&mut interpreter, "BEGIN;").await.unwrap();
        for sql in ["DELETE FROM a;", "DELETE FROM b;", "SELECT 1;"] {
            let error = said(&mut interpreter, sql).await.unwrap_err();
            assert!(error.to_string().ends_with("type ROLLBACK"), "{error:#}");
        }
        assert_eq!(interpreter.prompt(), "shop@WEUR!> ");
        let error = said(&mut interpreter, "COMMIT;").await.unwrap_err();
        assert!(error.to_string().contains("nothing was committed"));
        assert_eq!(statements(&server.bodies()[3]), ["ROLLBACK"]);
        assert_eq!(interpreter.prompt(), "shop@WEUR> ");
    }
}

#[tokio::test]
async fn commit_of_unknown_outcome_is_asked_for_again() {
    let shop = database("shop");
    let begun = steps(&[DONE], "", false);
    let refused = |code| {
        steps(
            &["null"],
            &format!(r#"{{"code":"{code}","message":""}}"#),
            true,
        )
    };
    let (unknown, committed) = (refused("OUTCOME_UNKNOWN"), refused("TRANSACTION_COMMITTED"));
    let answers = [
        (200, &*shop),
        (200, &begun),
        (200, &unknown),
        (200, &committed),
    ];
    let server = MockServer::start(&answers).await;
    let mut interpreter = server.interpreter(OutputStyle::Interactive);
    interpreter.start(Some("shop")).await.unwrap();
    said(&mut interpreter, "BEGIN;").await.unwrap();
    let shown = said(&mut interpreter, "COMMIT;").await.unwrap();
    assert!(shown.contains("repeated from an earlier try"), "{shown}");
    assert_eq!(server.bodies()[2], server.bodies()[3]);
}

#[tokio::test]
async fn piped_text_that_ends_inside_a_transaction_fails_and_is_rolled_back() {
    let shop = database("shop");
    let (begun, ended) = (steps(&[DONE, CHANGED], "", false), steps(&[DONE], "", true));
    let server = MockServer::start(&[(200, &shop), (200, &begun), (200, &ended)]).await;
    let mut interpreter = server.interpreter(OutputStyle::Tables);
    interpreter.expect_script();
    interpreter.start(Some("shop")).await.unwrap();
    let pipe: &[u8] = b"BEGIN;\nDELETE FROM t;\n";
    let ended = read_pipe(&mut interpreter, Box::new(pipe), &mut Vec::new()).await;
    let error = ended.unwrap_err().to_string();
    assert!(error.contains("end it with COMMIT"), "{error}");
    assert_eq!(statements(&server.bodies()[2]), ["ROLLBACK"]);
}

/// At stake: a long result is read as one table, although only a part of it is laid out at a time.
#[tokio::test]
async fn long_table_is_one_table() {
    let rows: Vec<String> = (1..=2500)
        .map(|n| format!(r#"[{n},"{}"]"#, "x".repeat(n % 7 * n / 250)))
        .collect();
    let body = format!(
        r#"{{"result":[{{"results":{{"columns":["n","text"],"rows":[{}]}},"meta":{{}}}}]}}"#,
        rows.join(",")
    );
    let shop = database("shop");
    let server = MockServer::start(&[(200, &shop), (200, &body)]).await;
    let mut interpreter = server.interpreter(OutputStyle::Tables);
    said(&mut interpreter, ".open shop").await.unwrap();
    let table = said(&mut interpreter, "SELECT * FROM t").await.unwrap();
    let lines: Vec<&str> = table.lines().collect();
    assert_eq!(lines.len(), 2500 + 4);
    let width = lines[0].chars().count();
    assert!(lines.iter().all(|line| line.chars().count() == width));
    let numbers = lines[3..2503].iter().map(|line| {
        let cell = line.split(['│', '┆']).nth(1).unwrap();
        cell.trim().parse::<u64>().unwrap()
    });
    assert!(numbers.eq(1..=2500));
}

const THREE_ROWS: &str = r#"{"result":[{"results":{"columns":["id","t"],
    "rows":[[1,"a,b"],[2,null],[3,"x|y\nz"]]},"meta":{}}]}"#;

#[tokio::test]
async fn rows_look_as_the_mode_says() {
    let shop = database("shop");
    let rows = (200, THREE_ROWS);
    let server = MockServer::start(&[(200, &shop), rows, rows, rows, rows]).await;
    let mut interpreter = server.interpreter(OutputStyle::Tables);
    said(&mut interpreter, ".open shop").await.unwrap();
    for (mode, want) in [
        ("csv", "id,t\n1,\"a,b\"\n2,\n3,\"x|y\nz\"\n"),
        (
            "json",
            "[\n{\"id\":1,\"t\":\"a,b\"},\n{\"id\":2,\"t\":null},\n{\"id\":3,\"t\":\"x|y\\nz\"}\n]\n",
        ),
        (
            "line",
            "id = 1\n t = a,b\n\nid = 2\n t = NULL\n\nid = 3\n t = x|y\nz\n",
        ),
        (
            "markdown",
            "| id | t |\n| --- | --- |\n| 1 | a,b |\n| 2 | NULL |\n| 3 | x\\|y<br>z |\n",
        ),
    ] {
        said(&mut interpreter, &format!(".mode {mode}"))
            .await
            .unwrap();
        let text = said(&mut interpreter, "SELECT * FROM t").await.unwrap();
        assert_eq!(text, want, "{mode}");
    }
}

/// A database is deleted only if its name was typed twice.
#[tokio::test]
async fn drop_asks_for_the_name() {
    let shop = database("shop");
    let known = (200, shop.as_str());
    let gone = r#"{"result":null,"success":true,"errors":[],"messages":[]}"#;
    let server = MockServer::start(&[known, known, known, (200, gone)]).await;
    let mut interpreter = server.interpreter(OutputStyle::Interactive);
    said(&mut interpreter, ".open shop").await.unwrap();
    said(&mut interpreter, ".drop shop").await.unwrap();
    assert_eq!(interpreter.input_kind(), InputKind::Line);
    let error = said(&mut interpreter, "").await.unwrap_err();
    assert!(
        error.to_string().contains("nothing was deleted"),
        "{error:#}"
    );
    assert_eq!(server.asked.lock().len(), 2);

    let pipe: &[u8] = b".drop shop\nshop\nexit\nSELECT 1;\n";
    read_pipe(&mut interpreter, Box::new(pipe), &mut Vec::new())
        .await
        .unwrap();
    let asked = server.asked.lock();
    assert_eq!(asked.len(), 4);
    assert!(asked[3].line.starts_with("DELETE /client/v4/"));
    assert_eq!(interpreter.prompt(), "tidemark> ");
}

#[tokio::test]
async fn insert_shows_the_id_of_its_row() {
    let shop = database("shop");
    let two_rows = r#"{"cols":[],"rows":[],"affected_row_count":2,"rows_written":2}"#;
    let inserted = steps(&[DONE, CHANGED, two_rows, DONE], "", true);
    let server = MockServer::start(&[(200, &shop), (200, &inserted), (200, &inserted)]).await;
    let mut interpreter = server.interpreter(OutputStyle::Interactive);
    said(&mut interpreter, ".open shop").await.unwrap();
    let sql = "INSERT INTO t VALUES (1);; UPDATE t SET a = 2;";
    let out = said(&mut interpreter, sql).await.unwrap();
    assert!(out.contains("3 changed, last row id 7 · "), "{out}");
    let out = said(&mut interpreter, "DELETE FROM t; UPDATE t SET a = 2").await;
    assert!(!out.unwrap().contains("row id"));
}

#[tokio::test]
async fn past_is_read_until_the_present_is_asked_for() {
    let shop = database("shop");
    let server = MockServer::start(&[(200, &shop), (200, ONE_ROW), (200, ONE_ROW)]).await;
    let mut interpreter = server.interpreter(OutputStyle::Tables);
    said(&mut interpreter, ".open shop").await.unwrap();
    said(&mut interpreter, ".at 2026-12-17T23:49:31Z")
        .await
        .unwrap();
    assert!(interpreter.prompt().contains(" at 2026-12-17T23:49:31"));
    said(&mut interpreter, "SELECT 1;").await.unwrap();
    said(&mut interpreter, ".dump").await.unwrap_err();
    said(&mut interpreter, ".at").await.unwrap();
    said(&mut interpreter, "SELECT 1;").await.unwrap();
    let asked = server.asked.lock();
    let reads_past = asked
        .iter()
        .map(|asked| asked.headers.contains("at=2026-12-17t23:49:31"));
    assert_eq!(reads_past.collect::<Vec<_>>(), [false, true, false]);
}
