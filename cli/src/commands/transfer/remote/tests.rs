//! Imports against a slow mock node. The mock advances the clock, so the tests do not really wait.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{post, put};
use axum::{Router, body};
use futures_util::StreamExt as _;
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tokio::net::TcpListener;

use super::*;
use crate::access::TokenArgs;

/// Time that the mock node takes for one poll, or to receive `STEP_BYTES` of a file.
const STEP: Duration = Duration::from_secs(10);
const STEP_BYTES: u64 = 8 << 20;

/// A mock node that loses the first import after `polls` polls, and completes the second.
struct Node {
    url: String,
    polls: AtomicU32,
    ingests: AtomicU32,
}

/// Returns a listener for a mock node, and its URL.
async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    (listener, url)
}

async fn import_file(urls: &[String], script: &ScriptFile) -> anyhow::Result<Option<String>> {
    let access = TokenArgs::default().access().unwrap();
    let remote = Remote::new(urls, &access, "shop").unwrap();
    let request = RequestId::from_bytes([1; 16]);
    remote.import("file", script, request).await
}

async fn import_small_file(urls: &[String]) -> anyhow::Result<Option<String>> {
    import_file(urls, &ScriptFile::of_sql("SELECT 1;").unwrap()).await
}

async fn pass(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

async fn take_file(file: body::Body) {
    let (mut file, mut bytes) = (file.into_data_stream(), 0);
    while let Some(Ok(piece)) = file.next().await {
        bytes += piece.len() as u64;
        if bytes >= STEP_BYTES {
            bytes -= STEP_BYTES;
            pass(STEP).await;
        }
    }
}

async fn answer(State(node): State<Arc<Node>>, asked: String) -> String {
    let asked: Value = serde_json::from_str(&asked).unwrap();
    let result = match asked["action"].as_str().unwrap() {
        "init" => json!({ "upload_url": format!("{}/file", node.url) }),
        "ingest" if node.ingests.fetch_add(1, Ordering::Relaxed) > 0 => {
            json!({ "status": "complete" })
        }
        _ if node.polls.fetch_sub(1, Ordering::Relaxed) > 0 => {
            pass(STEP).await;
            json!({ "status": "active" })
        }
        _ => json!({ "error": "Not currently importing anything." }),
    };
    json!({ "result": result }).to_string()
}

/// Imports a file whose upload takes `upload_steps` steps. Returns whether it succeeded, and how often the file ran.
async fn import(upload_steps: u64, polls: u32) -> (bool, u32) {
    let (listener, url) = listen().await;
    let node = Arc::new(Node {
        url,
        polls: polls.into(),
        ingests: 0.into(),
    });
    let routes = Router::new().route("/file", put(take_file));
    let routes = routes.fallback(post(answer)).with_state(Arc::clone(&node));
    tokio::spawn(axum::serve(listener, routes).into_future());

    let script = ScriptFile {
        file: NamedTempFile::new().unwrap(),
        md5: String::new(),
        bytes: upload_steps * STEP_BYTES,
        converted: Default::default(),
    };
    script.file.as_file().set_len(script.bytes).unwrap();
    let ended = import_file(std::slice::from_ref(&node.url), &script).await;
    assert!(
        ended
            .as_ref()
            .err()
            .is_none_or(anyhow::Error::is::<OutcomeUnknown>)
    );
    (ended.is_ok(), node.ingests.load(Ordering::Relaxed))
}

#[tokio::test]
async fn a_slow_upload_ends_and_is_repeated_for_another_leader() {
    assert_eq!(import(8, 1).await, (true, 2));
}

/// At stake: the first try may have taken effect, and a node that has forgotten its request id would run the file again.
#[tokio::test]
async fn an_import_does_not_run_again_long_after_its_first_try() {
    assert_eq!(import(1, 25).await, (false, 1));
    assert_eq!(
        import(8, 20).await,
        (false, 1),
        "the second upload ends too late"
    );
}

/// Whether an import's outcome is unknown if a proxy forwards `passed` requests, and then responds with `status`.
async fn is_unknown(passed: u32, status: StatusCode) -> bool {
    let (listener, url) = listen().await;
    let link = json!({ "upload_url": format!("{url}/file") });
    let requests = Arc::new(AtomicU32::new(0));
    let answer = move |_: String| async move {
        let result = match requests.fetch_add(1, Ordering::Relaxed) {
            number if number >= passed => return Err(status),
            0 | 4 => link,
            2 => json!({ "status": "active" }),
            _ => json!({}),
        };
        Ok(json!({ "result": result }).to_string())
    };
    tokio::spawn(axum::serve(listener, Router::new().fallback(answer)).into_future());
    let ended = import_small_file(&[url]).await;
    ended.unwrap_err().is::<OutcomeUnknown>()
}

/// The requests are: init, upload, ingest, a poll that finds no job, init, upload.
#[tokio::test]
async fn an_import_is_in_doubt_only_if_one_of_its_tries_may_have_run() {
    for passed in [0, 1, 2, 3, 5] {
        let is_unknown = is_unknown(passed, StatusCode::PAYLOAD_TOO_LARGE).await;
        assert_eq!(is_unknown, passed > 2, "after {passed} requests");
    }
    assert!(!is_unknown(1, StatusCode::BAD_GATEWAY).await);
    assert!(is_unknown(2, StatusCode::BAD_GATEWAY).await);
}

/// `import --create` deletes its database after any failure whose outcome is known.
#[tokio::test]
async fn an_import_that_the_node_reports_as_in_doubt_has_an_unknown_outcome() {
    let (listener, url) = listen().await;
    let answer = |_: String| async {
        let error = tidemark_protocol::failure_texts::import_in_doubt("no quorum").message;
        json!({ "result": { "status": "error", "error": error } }).to_string()
    };
    tokio::spawn(axum::serve(listener, Router::new().fallback(answer)).into_future());
    let ended = import_small_file(&[url]).await;
    assert!(ended.unwrap_err().is::<OutcomeUnknown>());
}

#[test]
fn time_in_which_the_machine_slept_counts() {
    let mut first = AttemptTime::after(None).unwrap();
    assert!(AttemptTime::after(Some(first)).is_ok());
    first.since_1970 -= 2 * RESTART_WINDOW;
    assert!(AttemptTime::after(Some(first)).is_err());
}

#[tokio::test(start_paused = true)]
async fn a_file_that_stands_still_is_given_up() {
    let bar = ProgressBar::hidden();
    let transfer = async {
        bar.inc(7);
        std::future::pending().await
    };
    let error = with_stall_timeout(&bar, transfer).await.unwrap_err();
    assert_eq!(error.to_string(), "the file stood still for 60s at byte 7");
}

#[tokio::test]
async fn an_upload_that_breaks_off_is_repeated_a_few_times() {
    for (breaks, succeeds) in [(1, true), (UPLOADS_MAX, false)] {
        let (listener, url) = listen().await;
        // Port 0 takes no connection.
        let links = [
            "http://127.0.0.1:0/secret".to_owned(),
            format!("{url}/file"),
        ];
        let requests = Arc::new(AtomicU32::new(0));
        let answer = move |_: String| async move {
            let result = match requests.fetch_add(1, Ordering::Relaxed) {
                number if number <= breaks => {
                    json!({ "upload_url": links[usize::from(number == breaks)] })
                }
                _ => json!({ "status": "complete" }),
            };
            json!({ "result": result }).to_string()
        };
        let routes = Router::new()
            .route("/file", put(take_file))
            .fallback(post(answer));
        tokio::spawn(axum::serve(listener, routes).into_future());
        let ended = import_small_file(&[url]).await;
        assert_eq!(ended.is_ok(), succeeds);
        assert!(!format!("{ended:?}").contains("secret"));
    }
}

/// An unanswered request must not be retried at the next node after the machine was suspended for a long time.
#[tokio::test]
async fn an_unanswered_import_is_not_repeated_at_another_node_much_later() {
    let requests = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&requests);
    let answer = move |_: String| async move {
        if counted.fetch_add(1, Ordering::Relaxed) == 0 {
            pass(2 * RESTART_WINDOW).await;
            std::future::pending::<()>().await;
        }
        json!({ "result": { "status": "complete" } }).to_string()
    };
    let (listener, url) = listen().await;
    tokio::spawn(axum::serve(listener, Router::new().fallback(answer)).into_future());
    let ended = import_small_file(&[url.clone(), url]).await;
    assert!(ended.unwrap_err().is::<OutcomeUnknown>());
    assert_eq!(requests.load(Ordering::Relaxed), 1);
}
