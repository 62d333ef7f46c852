//! A request over a limit is rejected at once with D1's message, and none of it runs.

use std::time::Duration;

use tidemark_protocol::d1::QueryBounds;
use tidemark_test_gateway::double::Reply;
use tidemark_test_gateway::server::{in_time, until};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use crate::Server;

const SELECT: &str = r#"{"sql":"select 1"}"#;
const OVERLOADED: &str = "D1 DB is overloaded. Too many requests queued.";

fn body_of(bytes: usize) -> String {
    let frame = r#"{"sql":""}"#.len();
    format!(r#"{{"sql":"{}"}}"#, "x".repeat(bytes - frame))
}

#[tokio::test]
async fn body_up_to_the_bound_runs_and_one_byte_more_is_413() {
    let max = 100_000;
    let server = Server::leading_with(|config| config.limits.body_bytes_max = max).await;
    server.query(body_of(max)).await.result();
    let got = server.query(body_of(max + 1)).await;
    let message = got.failure(413, 7907, "too_large");
    assert!(message.contains("100000"), "{message}");
    // Much more than the sockets hold: the client must still get to read the refusal.
    server
        .query(vec![b' '; 20 << 20])
        .await
        .failure(413, 7907, "too_large");
    assert_eq!(server.node.executed().len(), 1);
}

#[tokio::test]
async fn chunked_body_is_bounded_too() {
    let server = Server::leading_with(|config| config.limits.body_bytes_max = 1000).await;
    for (bytes, status) in [(1000, "200"), (1001, "413")] {
        let body = body_of(bytes);
        let (first, second) = body.split_at(500);
        let request = format!(
            "POST /client/v4/accounts/a/d1/database/shop/query HTTP/1.1\r\nhost: x\r\n\
             connection: close\r\ntransfer-encoding: chunked\r\n\r\n\
             {:x}\r\n{first}\r\n{:x}\r\n{second}\r\n0\r\n\r\n",
            first.len(),
            second.len()
        );
        let answer = server.exchange(&request).await;
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status} ")),
            "{answer}"
        );
    }
}

#[tokio::test]
async fn sql_text_is_bounded_by_the_body_alone() {
    let server = Server::leading().await;
    let got = server.query(body_of(20 << 20)).await;
    got.result(); // the engine bounds each of its statements
}

/// A parameter takes sixteen times its bytes in memory, so the size of the body is no bound for them.
#[tokio::test]
async fn parameters_of_all_statements_together_are_bounded() {
    let server = Server::leading_with(|config| {
        config.limits.query.values_max = 4;
    })
    .await;
    let batch = |last| format!(r#"[{{"sql":"a","params":[1,2]}},{{"sql":"b","params":{last}}}]"#);
    let rest = |last| server.query(format!(r#"{{"batch":{}}}"#, batch(last)));
    rest("[3,4]").await.result();
    for ask in [
        rest("[3,4,5]"),
        server.post("/d1/shop/query", batch("[3,4,5]")),
    ] {
        let got = ask.await;
        assert_eq!(got.status, 413, "{}", got.text());
        let words = "limit of 4 parameters at batch[1].params[2]";
        assert!(got.text().contains(words), "{}", got.text());
    }
    assert_eq!(server.node.executed().len(), 1);
}

/// A list of statements is refused while it is read, before it fills the memory. What follows is never looked at.
#[tokio::test]
async fn endless_statements_of_libsql_are_refused_before_their_end() {
    let server = Server::leading().await;
    let steps = |count| vec![r#"{"stmt":{}}"#; count].join(",");
    let batch = format!(
        r#"{{"type":"batch","batch":{{"steps":[{}]}}}},"#,
        steps(5000)
    );
    for (path, body) in [
        (
            "v3/cursor",
            format!(r#"{{"batch":{{"steps":[{},"#, steps(100_001)),
        ),
        (
            "v3/pipeline",
            format!(r#"{{"requests":[{}"#, batch.repeat(21)),
        ),
    ] {
        let got = server.post(&format!("/db/shop/{path}"), body).await;
        assert_eq!(got.status, 413, "{path}: {}", got.text());
        assert!(got.text().contains("the limit is 10000"), "{}", got.text());
    }
}

#[tokio::test]
async fn endless_tables_of_an_export_are_refused_unread() {
    let server = Server::leading().await;
    let tables = r#""","#.repeat(3_000_000);
    let body = format!(r#"{{"dump_options":{{"tables":[{tables}"#);
    let path = "/client/v4/accounts/a1/d1/database/shop/export";
    let got = server.post(path, body).await;
    assert_eq!(got.status, 413, "{}", got.text());
}

#[tokio::test]
async fn batch_and_parameters_are_bounded() {
    let server = Server::leading_with(|config| {
        config.limits.query = QueryBounds {
            statements_max: 2,
            params_max: 3,
            ..QueryBounds::default()
        };
    })
    .await;
    for within in [
        r#"{"sql":"0123456789","params":[1,2,3]}"#,
        r#"{"batch":[{"sql":"a"},{"sql":"b","params":[1,2,3]}]}"#,
    ] {
        server.query(within).await.result();
    }
    let got = server
        .query(r#"{"batch":[{"sql":"a"},{"sql":"b"},{"sql":"c"}]}"#)
        .await;
    assert_eq!(
        got.failure(413, 7907, "too_large"),
        "the batch has more than 2 statements"
    );
    let got = server.query(r#"{"sql":"a","params":[1,2,3,4]}"#).await;
    let message = got.failure(413, 7907, "too_large");
    assert_eq!(message, "params[3] exceeds the limit of 3 parameters");
    assert_eq!(server.node.executed().len(), 2);
}

#[tokio::test]
async fn one_request_too_many_is_429_until_another_ends() {
    let server = Server::leading_within(|sizes| sizes.requests = 1).await;
    server.node.script([Reply::Hang]);
    let busy = tokio::spawn(
        server
            .query(SELECT)
            .header("tidemark-deadline", "120s")
            .send(),
    );
    until(|| server.node.executed().len() == 1).await;

    let got = server.query(SELECT).await;
    assert_eq!(got.failure(429, 7500, "overloaded"), OVERLOADED);
    assert_eq!(got.header("retry-after"), Some("1"));
    assert_eq!(server.get("/health").await.status, 200);

    busy.abort(); // the client goes away, and with it its request
    let again = async {
        while server.query(SELECT).await.status != 200 {
            tokio::task::yield_now().await;
        }
    };
    in_time(again).await;
}

#[tokio::test]
async fn token_with_its_share_of_requests_waits_while_others_are_served() {
    let server = Server::leading_with(|config| {
        config.limits.token_requests_max = Some(1);
        let tokens = ["of-the-shop", "of-the-blog"].map(str::to_owned);
        config.keyring.set_tokens(tokens.into());
    })
    .await;
    let ask = |token: &str| {
        let bearer = format!("Bearer {token}");
        server.query(SELECT).header("authorization", &bearer)
    };
    server.node.script([Reply::Hang]);
    let busy = ask("of-the-shop").header("tidemark-deadline", "120s");
    let busy = tokio::spawn(busy.send());
    until(|| server.node.executed().len() == 1).await;

    let got = ask("of-the-shop").await;
    let message = got.failure(429, 7500, "overloaded");
    assert!(message.contains("1 requests in progress"), "{message}");
    assert_eq!(got.header("retry-after"), Some("1"));
    ask("of-the-blog").await.result();

    busy.abort();
    let again = async {
        while ask("of-the-shop").await.status != 200 {
            tokio::task::yield_now().await;
        }
    };
    in_time(again).await;
}

#[tokio::test]
async fn token_that_reads_too_much_waits_while_others_are_served() {
    let server = Server::leading_with(|config| {
        config.limits.token_rows_max = Some(100);
        config.limits.sql_time_max = Some(Duration::from_secs(5));
        let tokens = ["of-the-shop", "of-the-blog"].map(str::to_owned);
        config.keyring.set_tokens(tokens.into());
    })
    .await;
    let ask = |token: &str| {
        let bearer = format!("Bearer {token}");
        server.query(SELECT).header("authorization", &bearer)
    };
    server
        .node
        .script([Reply::Read(100), Reply::Read(1_000_000)]);
    ask("of-the-shop").await.result();
    ask("of-the-shop").await.result();
    let got = ask("of-the-shop").await;
    let message = got.failure(429, 7500, "overloaded");
    assert!(message.contains("limit of 100 a second"), "{message}");
    assert!(got.header("retry-after").is_some());
    ask("of-the-blog").await.result();
    let executed = server.node.executed();
    assert_eq!(executed.len(), 3);
    assert_eq!(executed[0].run_max, Some(Duration::from_secs(5)));
}

#[tokio::test]
async fn bodies_held_at_once_are_bounded_together() {
    let server = Server::leading_within(|sizes| sizes.body_bytes = 100_000).await;
    server.node.script([Reply::Hang]);
    let held = server
        .query(body_of(60_000))
        .header("tidemark-deadline", "120s");
    let held = tokio::spawn(held.send());
    until(|| server.node.executed().len() == 1).await;

    let got = server.query(body_of(60_000)).await;
    let message = got.failure(429, 7500, "overloaded");
    assert!(
        message.starts_with(OVERLOADED) && message.contains("body_bytes"),
        "{message}"
    );
    // Small bodies do not count towards the limit.
    server.query(SELECT).await.result();
    held.abort();
    let again = async {
        while server.query(body_of(60_000)).await.status != 200 {
            tokio::task::yield_now().await;
        }
    };
    in_time(again).await;
}

#[tokio::test]
async fn bodies_of_one_database_leave_room_for_that_of_another() {
    let server = Server::leading_within(|sizes| sizes.body_bytes = 400 << 10).await;
    server.node.script([Reply::Hang]);
    let held = server
        .query(body_of(399 << 10))
        .header("tidemark-deadline", "120s");
    let held = tokio::spawn(held.send());
    until(|| server.node.executed().len() == 1).await;
    assert_eq!(server.query(body_of(20_000)).await.status, 429);
    // A request for another database gets its body read, and only then fails because that database does not exist.
    for path in [
        "/client/v4/accounts/a/d1/database/other/query",
        "/d1/other/query",
    ] {
        assert_eq!(
            server.post(path, body_of(20_000)).await.status,
            404,
            "{path}"
        );
        assert_eq!(
            server.post(path, body_of(40_000)).await.status,
            429,
            "{path}"
        );
    }
    held.abort();
}

#[tokio::test]
async fn body_that_does_not_come_by_the_deadline_is_408() {
    let server = Server::leading().await;
    let head = "POST /client/v4/accounts/a/d1/database/shop/query HTTP/1.1\r\nhost: x\r\n\
                connection: close\r\ntidemark-deadline: 50ms\r\ncontent-length: 100\r\n\r\n{\"sql\"";
    let answer = server.exchange(head).await;
    assert!(answer.starts_with("HTTP/1.1 408 "), "{answer}");
    assert!(answer.contains("\"code\":7903"), "{answer}");
    assert!(server.node.executed().is_empty());
}

#[tokio::test]
async fn body_over_the_bound_is_413_however_slowly_it_comes() {
    let server = Server::leading_with(|config| config.limits.body_bytes_max = 10).await;
    for body in [
        "content-length: 100\r\n\r\n",
        "content-length: 100\r\n\r\n{\"sql\"",
        "transfer-encoding: chunked\r\n\r\nc\r\n{\"sql\":\"abcd\r\n",
    ] {
        let request = format!(
            "POST /client/v4/accounts/a/d1/database/shop/query HTTP/1.1\r\nhost: x\r\n\
             connection: close\r\ntidemark-deadline: 50ms\r\n{body}"
        );
        let answer = server.exchange(&request).await;
        assert!(answer.starts_with("HTTP/1.1 413 "), "{body}: {answer}");
    }
}

#[tokio::test]
async fn body_that_breaks_off_runs_nothing() {
    let server = Server::leading().await;
    let mut stream = server.connect().await;
    let head = "POST /client/v4/accounts/a/d1/database/shop/query HTTP/1.1\r\nhost: x\r\n\
                content-length: 100\r\n\r\n{\"sql\":\"select 1\"}";
    stream.write_all(head.as_bytes()).await.unwrap();
    drop(stream);
    // Send a second request. Once that is answered, the server has finished with the truncated one.
    let wait = Duration::from_millis(20);
    let settled = timeout(wait, until(|| !server.node.executed().is_empty())).await;
    assert!(settled.is_err());
    server.query(SELECT).await.result();
    assert_eq!(server.node.executed().len(), 1);
}
