//! At stake: a long answer is read while it arrives, and a part is not taken for the whole.

use std::sync::Arc;
use std::time::Duration;

use tidemark_client::{AnswerStream, Client, Error, Value};
use tokio::sync::Notify;

use crate::mock_server::{MockServer, Reply, quick};

const BEGINNING: &str = r#"{"result":[{"results":{"columns":["n"],"rows":["#;

/// The start of a response with more rows than the client buffers before it streams.
fn many_rows() -> String {
    format!("{BEGINNING}{}", "[1],".repeat(100_000))
}

/// Reads rows until an error occurs, and returns the error.
async fn fault(answer: &mut AnswerStream) -> Error {
    answer.next_result().await.unwrap();
    loop {
        match answer.next_rows().await {
            Ok(rows) => assert!(!rows.is_empty(), "it ended well"),
            Err(error) => return error,
        }
    }
}

#[tokio::test]
async fn first_rows_are_there_before_the_last_are_sent() {
    let gate = Arc::new(Notify::new());
    let rest = r#"[2]]},"meta":{"changes":5}}],"success":true}"#.to_owned();
    let reply = Reply::InTwoParts(many_rows(), Arc::clone(&gate), Some(rest));
    let server = MockServer::start([reply]).await;
    let database = server.client().database("shop");
    let mut answer = database.exec("SELECT").stream().await.unwrap();
    assert_eq!(answer.next_result().await.unwrap().unwrap(), ["n"]);
    let mut count = answer.next_rows().await.unwrap().len();
    assert!(count > 0);
    gate.notify_one();
    let mut last = Vec::new();
    loop {
        let rows = answer.next_rows().await.unwrap();
        let Some(row) = rows.last() else { break };
        last.clone_from(row);
        count += rows.len();
    }
    assert_eq!((count, last), (100_001, vec![Value::Integer(2)]));
    assert_eq!(answer.next_result().await.unwrap(), None);
    assert_eq!(answer.so_far().results[0].meta.changes, 5);
}

#[tokio::test]
async fn answer_that_breaks_off_took_effect_and_is_not_asked_for_again() {
    let gate = Arc::new(Notify::new());
    let server = MockServer::start([Reply::InTwoParts(many_rows(), Arc::clone(&gate), None)]).await;
    let database = server.client().database("shop");
    let mut answer = database.exec("SELECT").stream().await.unwrap();
    gate.notify_one();
    let error = fault(&mut answer).await;
    assert!(matches!(error, Error::Decode { .. }), "{error:?}");
    assert!(error.may_have_happened());
    assert_eq!(server.requests().len(), 1);
}

/// A short response is buffered whole before the caller sees any of it, so a truncated one can be retried.
#[tokio::test]
async fn short_answer_that_breaks_off_is_asked_for_again() {
    let rows = Reply::rows("b", &["n"], &["[7]"]);
    let server = MockServer::start([Reply::Truncated, rows]).await;
    let database = server.client().database("shop");
    let mut answer = database.exec("SELECT").stream().await.unwrap();
    answer.next_result().await.unwrap();
    assert_eq!(answer.next_rows().await.unwrap(), [[Value::Integer(7)]]);
    assert_eq!(answer.so_far().attempts, 2);
}

#[tokio::test]
async fn answer_beyond_the_limit_is_given_up() {
    let gate = Arc::new(Notify::new());
    gate.notify_one();
    let reply = Reply::InTwoParts(many_rows(), gate, Some("[1],".repeat(100_000)));
    let server = MockServer::start([reply]).await;
    let client = quick(Client::builder(server.url()))
        .answer_bytes_max(500_000)
        .deadline(Duration::from_secs(10))
        .build()
        .unwrap();
    let mut answer = client
        .database("shop")
        .exec("SELECT")
        .stream()
        .await
        .unwrap();
    let error = fault(&mut answer).await;
    assert!(error.to_string().contains("limit"), "{error}");
}
