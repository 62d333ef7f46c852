//! At stake: nothing is done twice, and an error never claims that nothing happened when something may have.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_client::{Client, Error, FailureKind, SessionStart};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::Notify;

use crate::mock_server::{MockServer, Reply, Request, dead_url, quick, silent_server, skip};

const BOOKMARK: &str = "00000001-00000000-00000001-000000000000000000000000deadbeef";

const LONGEST_DEADLINE: Duration = Duration::from_secs(120);

/// Fails if a call with [`LONGEST_DEADLINE`] spends a good part of it waiting.
async fn before_the_deadline<T>(call: impl IntoFuture<Output = T>) -> T {
    let ended = tokio::time::timeout(LONGEST_DEADLINE / 4, call).await;
    ended.expect("the call does not wait")
}

fn fine() -> Reply {
    Reply::rows(BOOKMARK, &["n"], &["[1]"])
}

async fn outcome(
    script: impl IntoIterator<Item = Reply>,
) -> (Result<Option<i64>, Error>, Vec<String>) {
    let server = MockServer::start(script).await;
    let query = server
        .client()
        .database("s")
        .prepare("INSERT")
        .deadline(Duration::from_secs(5));
    let outcome = query.first::<i64>().await;
    let asked = server.requests();
    let ids = asked
        .iter()
        .map(|a| a.header("tidemark-request-id").unwrap().to_owned());
    (outcome, ids.collect())
}

/// Checks that after `reply` the client retries with the same request id, and succeeds.
async fn check_retried(reply: Reply) {
    let (outcome, ids) = outcome([reply, fine()]).await;
    assert_eq!(outcome.unwrap(), Some(1));
    assert_eq!(ids.len(), 2);
    assert_eq!(BTreeSet::from_iter(&ids).len(), 1, "ids differ: {ids:?}");
}

/// Checks that after `reply` the client fails with `expected`, without a retry.
async fn check_final(reply: Reply, expected: Error) {
    let (outcome, ids) = outcome([reply, fine()]).await;
    assert_eq!(outcome.unwrap_err(), expected);
    assert_eq!(ids.len(), 1);
}

#[tokio::test]
async fn harmless_failures_are_tried_again_under_the_same_id() {
    check_retried(Reply::failure(429, "overloaded", 7500, "queue is full")).await;
    check_retried(Reply::failure(503, "unavailable", 7905, "no primary")).await;
    check_retried(Reply::failure(503, "damaged", 7906, "under repair")).await;
    check_retried(Reply::failure(412, "stale", 7902, "behind")).await;
    check_retried(Reply::failure(424, "unknown", 7904, "lost contact")).await;
}

#[tokio::test]
async fn lost_contact_is_tried_again_under_the_same_id() {
    check_retried(Reply::Disconnect).await;
    check_retried(Reply::Truncated).await;
    check_retried(Reply::foreign(502, "<html>bad gateway")).await;
    check_retried(Reply::foreign(503, "upstream reset")).await;
}

fn coded(status: u16, code: u32) -> Reply {
    let body = format!(r#"{{"success":false,"errors":[{{"code":{code},"message":"said so"}}]}}"#);
    Reply::foreign(status, &body)
}

/// A proxy may drop unknown headers.
#[tokio::test]
async fn failure_whose_header_was_lost_is_told_by_its_code_and_then_by_its_status() {
    check_retried(coded(412, 7902)).await;
    check_retried(coded(424, 7904)).await;
    check_retried(coded(424, 7500)).await;
    check_retried(Reply::foreign(424, "<html>failed dependency")).await;
    let lost = Error::Failed {
        kind: FailureKind::LostBookmark,
        message: "said so".to_owned(),
        code: 7901,
        retry_after: None,
    };
    check_final(coded(400, 7901), lost).await;

    for reply in [coded(424, 7904), Reply::foreign(424, "")] {
        let (outcome, _) =
            outcome([reply, Reply::failure(400, "sql", 7500, "no such table")]).await;
        let error = outcome.unwrap_err();
        assert!(matches!(error, Error::Unknown { .. }), "{error:?}");
    }
    // A node's error code is also enough to prove that the request had no effect.
    let (outcome, _) = outcome([coded(503, 7905), coded(400, 7901)]).await;
    assert!(!outcome.unwrap_err().may_have_happened());
}

#[tokio::test]
async fn faults_of_the_request_are_final() {
    let failed = |kind: FailureKind, code, message: &str| Error::Failed {
        kind,
        message: message.to_owned(),
        code,
        retry_after: None,
    };
    let reply = Reply::failure(400, "sql", 7500, "no such table: nope: SQLITE_ERROR");
    check_final(
        reply,
        failed(FailureKind::Sql, 7500, "no such table: nope: SQLITE_ERROR"),
    )
    .await;
    let reply = Reply::failure(400, "lost_bookmark", 7901, "never reached");
    check_final(
        reply,
        failed(FailureKind::LostBookmark, 7901, "never reached"),
    )
    .await;
    let reply = Reply::failure(500, "internal", 7500, "a fault");
    check_final(reply, failed(FailureKind::Internal, 7500, "a fault")).await;
    let reply = Reply::foreign(404, "not here");
    check_final(
        reply,
        failed(FailureKind::NoDatabase, 7404, "HTTP 404 Not Found not here"),
    )
    .await;
}

#[tokio::test]
async fn separate_requests_have_separate_ids() {
    let server = MockServer::start([fine(), fine()]).await;
    let database = server.client().database("s");
    for _ in 0..2 {
        database.prepare("INSERT").run().await.unwrap();
    }
    let asked = server.requests();
    assert_ne!(
        asked[0].header("tidemark-request-id"),
        asked[1].header("tidemark-request-id")
    );
}

#[tokio::test]
async fn doubt_is_not_removed_by_a_later_refusal() {
    let refused = Reply::failure(400, "sql", 7500, "UNIQUE constraint failed");
    let (outcome, ids) = outcome([Reply::Disconnect, refused]).await;
    let error = outcome.unwrap_err();
    let Error::Unknown { request, reason } = &error else {
        panic!("{error:?}");
    };
    assert_eq!(request.to_string(), ids[0]);
    assert!(
        reason.ends_with("then: UNIQUE constraint failed"),
        "{reason}"
    );
}

#[tokio::test]
async fn silence_until_the_deadline_is_unknown_for_a_query_and_failed_for_a_question() {
    let deadline = LONGEST_DEADLINE;
    let server = MockServer::start([Reply::Silence, Reply::Silence]).await;
    let client = quick(Client::builder(server.url()))
        .deadline(deadline)
        .build()
        .unwrap();

    let expire_after = async |requests| {
        server.until_requests(requests).await;
        // A call that gave up too early would end in between.
        skip(deadline - Duration::from_secs(1)).await;
        tokio::task::yield_now().await;
        skip(Duration::from_secs(1)).await;
    };
    let started = tokio::time::Instant::now();
    let insert = client.database("s").prepare("INSERT").run();
    let ((outcome, took), ()) =
        tokio::join!(async { (insert.await, started.elapsed()) }, expire_after(1));
    let error = outcome.unwrap_err();
    assert!(matches!(error, Error::Unknown { .. }), "{error:?}");
    assert!(error.may_have_happened());
    assert!(took >= deadline);

    let (outcome, ()) = tokio::join!(client.node_status(), expire_after(2));
    let error = outcome.unwrap_err();
    assert_eq!(error.kind(), Some(FailureKind::Deadline), "{error:?}");
    assert!(!error.may_have_happened());
}

#[tokio::test]
async fn refused_connection_is_failed_never_unknown() {
    let client = quick(Client::builder(dead_url()))
        .deadline(Duration::from_millis(200))
        .build()
        .unwrap();
    let error = client
        .database("s")
        .prepare("INSERT")
        .run()
        .await
        .unwrap_err();
    assert_eq!(error.kind(), Some(FailureKind::Unavailable), "{error:?}");
    assert!(!error.may_have_happened());
}

#[tokio::test]
async fn program_that_wakes_too_late_makes_no_try_that_could_only_end_in_doubt() {
    const DEADLINE: Duration = Duration::from_secs(5);
    let crowded = Reply::failure(429, "overloaded", 7500, "queue is full");
    let server = MockServer::start([crowded.with("retry-after", "3"), Reply::Silence]).await;
    let database = server.client().database("s");
    let mut call = pin!(database.exec("INSERT").deadline(DEADLINE).into_future());
    tokio::select! {
        early = &mut call => panic!("{early:?}"),
        () = server.until_requests(1) => {}
    }
    // By the end of this timeout the call is in its backoff. It is not polled again until its deadline has passed.
    let early = tokio::time::timeout(DEADLINE / 5, &mut call).await;
    assert!(early.is_err(), "{early:?}");
    tokio::time::sleep(DEADLINE).await;
    let error = call.await.unwrap_err();
    assert_eq!(error.kind(), Some(FailureKind::Overloaded), "{error:?}");
    assert_eq!(server.requests().len(), 1);
}

#[tokio::test]
async fn next_node_is_asked_when_the_first_cannot_be_reached_and_is_kept() {
    let server = MockServer::start([fine(), fine()]).await;
    let client = quick(Client::builder(dead_url()))
        .url(server.url())
        .build()
        .unwrap();
    let database = client.database("s");
    let first = database.exec("INSERT").await.unwrap();
    assert_eq!(first.attempts, 2);
    let second = database.exec("INSERT").await.unwrap();
    assert_eq!(second.attempts, 1);
}

/// Runs two writes against two nodes. The first sends `reply`, and the second succeeds. Returns each node's requests.
async fn fail_over_after(reply: Reply) -> (Vec<Request>, Vec<Request>) {
    let first = MockServer::start([reply]).await;
    let second = MockServer::start([fine(), fine()]).await;
    let client = quick(Client::builder(first.url()))
        .url(second.url())
        .deadline(LONGEST_DEADLINE)
        .build()
        .unwrap();
    let database = client.database("s");
    before_the_deadline(database.exec("INSERT")).await.unwrap();
    // The client stays with the node that succeeded.
    database.exec("INSERT").await.unwrap();
    (first.requests(), second.requests())
}

/// Clients must not notice a rolling restart of a cell.
#[tokio::test]
async fn next_node_takes_over_from_one_that_goes_whatever_it_did_last() {
    let outage = || Reply::failure(503, "unavailable", 7905, "nobody leads");
    for (case, reply) in [
        ("reset", Reply::Disconnect),
        ("half an answer", Reply::Truncated),
        ("not leading", outage()),
        ("outage", outage().with("retry-after", "100")),
        (
            "leader elsewhere",
            outage().with("tidemark-leader", "http://127.0.0.1:1"),
        ),
        (
            "damaged",
            Reply::failure(503, "damaged", 7906, "under repair"),
        ),
        (
            "unknown",
            Reply::failure(424, "unknown", 7904, "it leads no more"),
        ),
        ("a balancer's page", Reply::foreign(502, "bad gateway")),
    ] {
        let (first, second) = fail_over_after(reply).await;
        assert_eq!((first.len(), second.len()), (1, 2), "{case}");
        let id = |asked: &Request| asked.header("tidemark-request-id").map(str::to_owned);
        assert_eq!(
            id(&first[0]),
            id(&second[0]),
            "{case}: a retry has the same id"
        );
        assert_ne!(id(&second[0]), id(&second[1]), "{case}");
    }
}

#[tokio::test]
async fn session_that_moves_to_another_node_takes_its_bookmark_along() {
    let first =
        MockServer::start([Reply::rows(BOOKMARK, &["a"], &["[1]"]), Reply::Disconnect]).await;
    let second = MockServer::start([fine()]).await;
    let client = quick(Client::builder(first.url()))
        .url(second.url())
        .build()
        .unwrap();
    let session = client.database("s").session(SessionStart::Unconstrained);
    session.exec("INSERT").await.unwrap();
    session.exec("SELECT").await.unwrap();
    let [moved] = second.requests().try_into().unwrap();
    assert_eq!(moved.header("x-d1-bookmark"), Some(BOOKMARK));
}

#[tokio::test]
async fn when_every_node_asks_to_stay_away_the_longest_wait_counts_once_all_were_asked() {
    let busy =
        |wait| Reply::failure(503, "unavailable", 7905, "nobody leads").with("retry-after", wait);
    let first = MockServer::start([busy("1"), fine()]).await;
    let second = MockServer::start([busy("0")]).await;
    let client = quick(Client::builder(first.url()))
        .url(second.url())
        .build()
        .unwrap();
    let started = Instant::now();
    let outcome = client.database("s").exec("INSERT").await.unwrap();
    assert_eq!(outcome.attempts, 3);
    assert!(started.elapsed() >= Duration::from_secs(1));
}

#[tokio::test]
async fn silent_node_is_left_and_one_that_lives_may_take_its_time() {
    let (_listener, url) = silent_server().await;
    let second = MockServer::start([fine()]).await;
    let client = quick(Client::builder(url))
        .url(second.url())
        .deadline(LONGEST_DEADLINE)
        .build()
        .unwrap();
    let outcome = before_the_deadline(client.database("s").exec("INSERT")).await;
    assert_eq!(outcome.unwrap().attempts, 2);

    let gate = Arc::new(Notify::new());
    let slow = MockServer::start([Reply::AnswerAfter(Arc::clone(&gate), Box::new(fine()))]).await;
    let client = quick(Client::builder(slow.url()))
        .url(second.url())
        .build()
        .unwrap();
    let (outcome, ()) = tokio::join!(client.database("s").exec("SELECT"), async {
        slow.until_health_checks(3).await;
        gate.notify_one();
    });
    assert_eq!(outcome.unwrap().attempts, 1);
    assert_eq!(second.requests().len(), 1);
}

#[tokio::test]
async fn retry_after_is_waited_for() {
    let busy = Reply::failure(429, "overloaded", 7500, "queue is full").with("retry-after", "1");
    let started = Instant::now();
    let (outcome, _) = outcome([busy, fine()]).await;
    assert_eq!(outcome.unwrap(), Some(1));
    assert!(started.elapsed() >= Duration::from_secs(1));
}

#[tokio::test]
async fn retry_after_beyond_the_deadline_ends_the_call_at_once() {
    let busy = Reply::failure(429, "overloaded", 7500, "queue is full").with("retry-after", "200");
    let server = MockServer::start([busy, fine()]).await;
    let query = server.client().database("s").prepare("INSERT");
    let outcome = before_the_deadline(query.deadline(LONGEST_DEADLINE).first::<i64>()).await;
    let error = outcome.unwrap_err();
    let Error::Failed { retry_after, .. } = &error else {
        panic!("{error:?}");
    };
    assert_eq!(error.kind(), Some(FailureKind::Overloaded));
    assert_eq!(*retry_after, Some(Duration::from_secs(200)));
    assert_eq!(server.requests().len(), 1);
}

#[test]
fn every_fault_of_the_settings_is_named_and_the_token_is_not() {
    let error = Client::builder("ftp://x")
        .url("not a url")
        .url("hush")
        .account("a/b")
        .token("hush\nhush")
        .deadline(Duration::ZERO)
        .build()
        .unwrap_err();
    let text = error.to_string();
    for part in ["ftp", "'not a url'", "'a/b'", "token", "deadline"] {
        assert!(text.contains(part), "'{part}' is not in: {text}");
    }
    assert!(!text.contains("hush"), "{text}");
    let client = Client::builder("http://localhost:1")
        .token("hush")
        .build()
        .unwrap();
    assert!(!format!("{client:?}").contains("hush"));
}

#[tokio::test]
async fn deadline_that_no_node_would_take_is_not_sent() {
    let server = MockServer::start([]).await;
    let database = server.client().database("s");
    let second = Duration::from_secs(1);
    for deadline in [Duration::ZERO, Duration::MAX, 120 * second + second / 1000] {
        let query = database.prepare("SELECT 1").deadline(deadline).run().await;
        let batch = database.batch([database.prepare("SELECT 1")]);
        let batch = batch.deadline(deadline).await.map(drop);
        for outcome in [query.map(drop), batch] {
            let error = outcome.unwrap_err();
            assert!(matches!(error, Error::Config { .. }), "{error:?}");
        }
    }
    assert!(server.requests().is_empty());
}

/// A proxy's long error page must not be mistaken for a success whose body cannot be read.
#[tokio::test]
async fn failure_that_is_too_long_to_read_is_still_one() {
    let long = "x".repeat(4096);
    let sql = Reply::failure(400, "sql", 7500, &long);
    for (reply, kind) in [
        (sql, FailureKind::Sql),
        (Reply::foreign(502, &long), FailureKind::Unknown),
        (Reply::foreign(403, &long), FailureKind::Forbidden),
    ] {
        let server = MockServer::start([reply]).await;
        let client = quick(Client::builder(server.url())).answer_bytes_max(1024);
        let database = client.build().unwrap().database("s");
        let outcome = database.prepare("INSERT").run().await;
        assert_eq!(outcome.unwrap_err().kind(), Some(kind));
    }
}

/// A node that shuts down gracefully refuses new connections, but answers the requests in flight.
#[tokio::test]
async fn answer_of_a_node_that_takes_no_more_connections_is_waited_for() {
    let (listener, url) = silent_server().await;
    let second = MockServer::start([fine()]).await;
    let client = quick(Client::builder(url)).url(second.url());
    let client = client.build().unwrap();
    let asking = tokio::spawn(async move { client.database("s").exec("INSERT").await });
    let (mut stream, _) = listener.accept().await.unwrap();
    drop(listener);
    // Wait until a second client, started later, has given up on a silent node. By then the first client has tried a health check too.
    let (_silent, url) = silent_server().await;
    let third = MockServer::start([fine()]).await;
    let other = quick(Client::builder(url)).url(third.url());
    let other = other.build().unwrap().database("s");
    other.exec("INSERT").await.unwrap();
    let refusal = b"HTTP/1.1 400 Bad Request\r\ntidemark-failure: sql\r\ncontent-length: 0\r\n\r\n";
    stream.write_all(refusal).await.unwrap();
    let error = asking.await.unwrap().unwrap_err();
    assert_eq!(error.kind(), Some(FailureKind::Sql), "{error:?}");
    assert!(second.requests().is_empty());
}

#[tokio::test]
async fn name_that_would_leave_its_path_is_not_sent() {
    let server = MockServer::start([]).await;
    for name in ["", "a/b", "..", "a?b", "a b"] {
        let error = server
            .client()
            .database(name)
            .prepare("SELECT 1")
            .run()
            .await
            .unwrap_err();
        assert!(matches!(error, Error::Config { .. }), "{name}: {error:?}");
    }
    assert!(server.requests().is_empty());
}

/// Without the `tls` feature an HTTPS URL is an error. With it, the application needs no further setup.
#[test]
fn https_needs_the_feature_and_nothing_else() {
    let built = Client::builder("https://db.example").build();
    if cfg!(feature = "tls") {
        built.unwrap();
    } else {
        let text = built.unwrap_err().to_string();
        assert!(text.contains("feature 'tls'"), "{text}");
    }
}

/// A NAT that has forgotten a connection drops its packets, while the node answers on new connections.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn write_on_a_dead_connection_is_sent_again_on_a_new_one() {
    use socket2::{SockFilter, SockRef};
    use tokio::net::{TcpListener, TcpStream};

    let server = MockServer::start([fine()]).await;
    let address = server.url().replace("http://", "");
    let nat = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", nat.local_addr().unwrap());
    tokio::spawn(async move {
        let (dead, _) = nat.accept().await.unwrap();
        // The BPF instruction `ret #0` drops each packet.
        let drop_all = [SockFilter::new(6, 0, 0, 0)];
        SockRef::from(&dead).attach_filter(&drop_all).unwrap();
        let (mut near, _) = nat.accept().await.unwrap();
        let mut far = TcpStream::connect(address).await.unwrap();
        tokio::io::copy_bidirectional(&mut near, &mut far).await
    });
    let client = quick(Client::builder(url)).deadline(LONGEST_DEADLINE);
    let database = client.build().unwrap().database("d");
    before_the_deadline(database.prepare("INSERT").first::<i64>())
        .await
        .unwrap();
    let [retry] = server.requests().try_into().unwrap();
    assert!(retry.header("tidemark-retry").is_some());
}
