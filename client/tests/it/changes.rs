//! The stream of changes: where it resumes, what it reports, and when it ends.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, TryStreamExt as _};
use serde_json::json;
use tidemark_client::{
    Change, ChangeEvent, ChangeFormat, ChangeStream, Client, Error, FailureKind, Since,
    TypedRow as _,
};

use crate::mock_server::{MockServer, Reply, bookmark, dead_url, quick, skip};

const STALE: &str = "{\"type\":\"stale\",\"message\":\"no source\"}\n";

/// A message that inserts these rows.
fn line(cursor: &str, ids: &[i64]) -> String {
    let insert = |id| json!({"op": "c", "table": "t", "key": {"id": id}, "after": {"id": id, "photo": {"base64": "AP8="}}});
    let changes: Vec<_> = ids.iter().map(insert).collect();
    let last = !cursor.contains('.');
    let message = json!({"type": "changes", "cursor": cursor, "bookmark": cursor[..59], "last": last, "changes": changes, "new": 1});
    format!("{message}\n")
}

fn error(status: u16, kind: &str) -> String {
    let message =
        json!({"type": "error", "status": status, "code": 1, "kind": kind, "message": "no"});
    format!("{message}\n")
}

fn end(seq: u32) -> String {
    format!("{}\n", json!({"type": "end", "cursor": bookmark(seq)}))
}

fn closed(lines: &[&str]) -> Reply {
    Reply::foreign(200, &lines.concat())
}

fn left_open(lines: &[&str]) -> Reply {
    Reply::InTwoParts(lines.concat(), Arc::default(), None)
}

async fn open(client: &Client) -> Result<ChangeStream, Error> {
    client.database("shop").changes(Since::Now).await
}

/// Takes as many items as are expected, and compares them.
async fn check(stream: &mut ChangeStream, expected: &[&str]) {
    #[derive(serde::Deserialize)]
    struct Row {
        id: i64,
        photo: Vec<u8>,
    }
    let id = |change: &Change| {
        let Change::Create { key, after, .. } = change else {
            panic!("{change:?}");
        };
        let Row { id, photo } = after.typed().unwrap();
        assert_eq!((id, photo), (key.typed().unwrap(), vec![0, 255]));
        id
    };
    for expected in expected {
        let item = match stream.next().await {
            Some(Ok(ChangeEvent::Changes(set))) => {
                format!("{:?}", Vec::from_iter(set.changes.iter().map(id)))
            }
            Some(Ok(ChangeEvent::Heartbeat(_))) => "heartbeat".to_owned(),
            Some(Ok(ChangeEvent::Stale(_))) => "stale".to_owned(),
            Some(Err(error)) => error
                .kind()
                .map_or("unreadable", FailureKind::name)
                .to_owned(),
            None => "end".to_owned(),
        };
        assert_eq!(item, *expected);
    }
}

fn starts(server: &MockServer) -> Vec<String> {
    let since = |query: &str| query.split(['=', '&']).nth(1).unwrap().to_owned();
    Vec::from_iter(
        server
            .requests()
            .iter()
            .map(|it| since(it.uri.query().unwrap())),
    )
}

#[tokio::test]
async fn stream_resumes_after_the_last_whole_line() {
    let (first, inside) = (bookmark(1), format!("{}.t2.{:016x}", bookmark(1), 0));
    let rest = line(&bookmark(2), &[3]);
    let server = MockServer::start([
        closed(&[&line(&first, &[]), "\n{\"type\":\"later\"}\n"]),
        closed(&[&line(&inside, &[1, 2]), rest.trim_end()]),
        Reply::foreign(502, "bad gateway"),
        closed(&[&error(429, "overloaded")]),
        closed(&[&rest, &end(3)]),
    ])
    .await;
    let mut stream = open(&server.client()).await.unwrap();
    check(
        &mut stream,
        &["heartbeat", "[1, 2]", "[3]", "heartbeat", "end", "end"],
    )
    .await;
    assert_eq!(starts(&server), ["now", &first, &inside, &inside, &inside]);
}

#[tokio::test]
async fn node_that_is_still_reading_is_reported_and_not_left() {
    let first = line(&bookmark(1), &[]);
    let late = first.replace("true", "false");
    let server = MockServer::start([left_open(&[&first, &late, &line(&bookmark(2), &[1])])]).await;
    let mut stream = open(&server.client()).await.unwrap();
    check(&mut stream, &["heartbeat", "stale", "[1]"]).await;
}

#[tokio::test]
async fn options_reach_the_node() {
    let server = MockServer::start([closed(&[&line(&bookmark(2), &[7]), &end(2)])]).await;
    let changes = server.client().database("shop").changes(Since::Snapshot);
    for invalid in [changes.clone().net(), changes.clone().tables([""; 0])] {
        assert!(matches!(invalid.await, Err(Error::Config { .. })));
    }
    let until = bookmark(2);
    let changes = changes
        .tables(["a&b", "c"])
        .until(until.parse().unwrap())
        .net();
    let stream = changes.format::<serde_json::Value>(ChangeFormat::Debezium);
    let events: Vec<_> = stream.await.unwrap().try_collect().await.unwrap();
    assert!(matches!(&events[..], [ChangeEvent::Changes(set)] if set.changes[0]["key"]["id"] == 7));
    let request = &server.requests()[0];
    let query = format!(
        "since=snapshot&format=debezium&unwrap=false&tables=a%26b%2Cc&until={until}&net=true"
    );
    assert_eq!(request.uri.query(), Some(query.as_str()));
    assert_eq!(request.header("authorization"), Some("Bearer secret"));
}

#[tokio::test]
async fn lasting_error_ends_the_stream_and_nothing_is_skipped() {
    for (bad, expected) in [
        (error(410, "gone"), "gone"),
        (error(401, "unauthenticated"), "unauthenticated"),
        ("{\"type\":\"changes\"}\n".to_owned(), "unreadable"),
        (line(&bookmark(2), &[1; 50]), "unreadable"),
    ] {
        let good = line(&bookmark(1), &[1]);
        let server = MockServer::start([closed(&[&good, &bad, &good])]).await;
        let client = Client::builder(server.url()).answer_bytes_max(1000).build();
        let mut stream = open(&client.unwrap()).await.unwrap();
        check(&mut stream, &["[1]", expected, "end"]).await;
    }
}

#[tokio::test]
async fn stale_node_is_reported_and_left_only_for_another() {
    let (first, second) = (line(&bookmark(1), &[1]), line(&bookmark(2), &[2]));
    let resumed = line(&bookmark(1), &[]).replace('}', r#","stale":"no source"}"#);
    let only = MockServer::start([left_open(&[&first, STALE, &resumed, STALE, &second])]).await;
    let stale = MockServer::start([left_open(&[&first, STALE])]).await;
    let other = MockServer::start([left_open(&[&second])]).await;
    let both = quick(Client::builder(stale.url()).url(other.url())).build();
    for client in [only.client(), both.unwrap()] {
        check(&mut open(&client).await.unwrap(), &["[1]", "stale", "[2]"]).await;
    }
    assert_eq!(starts(&other), [bookmark(1)]);
}

#[tokio::test]
async fn only_the_first_connection_is_given_up() {
    let within = |deadline, url| {
        quick(Client::builder(url))
            .deadline(deadline)
            .build()
            .unwrap()
    };
    let hasty = within(Duration::from_millis(20), dead_url());
    let refused = open(&hasty).await.unwrap_err();
    assert_eq!(refused.kind(), Some(FailureKind::Unavailable));

    let gate = Arc::default();
    let server = MockServer::start([
        closed(&[&line(&bookmark(1), &[1])]),
        Reply::AnswerAfter(Arc::clone(&gate), Box::new(Reply::Disconnect)),
        closed(&[&line(&bookmark(2), &[2])]),
    ])
    .await;
    let deadline = Duration::from_secs(30);
    let mut stream = open(&within(deadline, server.url())).await.unwrap();
    check(&mut stream, &["[1]", "stale"]).await;
    skip(deadline).await;
    gate.notify_one();
    check(&mut stream, &["[2]"]).await;
}

#[tokio::test]
async fn silent_connection_is_replaced() {
    let replies = [1, 2].map(|seq| left_open(&[&line(&bookmark(seq), &[seq.into()])]));
    let server = MockServer::start(replies).await;
    let mut stream = open(&server.client()).await.unwrap();
    check(&mut stream, &["[1]"]).await;
    assert!(stream.next().now_or_never().is_none());
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(41)).await;
    tokio::time::resume();
    check(&mut stream, &["[2]"]).await;
}
