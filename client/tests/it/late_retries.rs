//! At stake: no write is sent again when the cluster may have forgotten its first try.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::json;
use tidemark_client::{Client, Error, ImportRequest};
use tidemark_protocol::Retry;
use tidemark_protocol::env::Clock;
use tokio::sync::Notify;

use crate::mock_server::{MockServer, Reply, bookmark, quick, skip};

const HOUR_MS: u64 = 3_600_000;

struct WallClock(AtomicU64);

impl Clock for WallClock {
    fn unix_ms(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

fn client_of(server: &MockServer) -> (Client, Arc<WallClock>) {
    let clock = Arc::new(WallClock(HOUR_MS.into()));
    let builder = quick(Client::builder(server.url())).clock(clock.clone());
    (builder.build().unwrap(), clock)
}

fn fine() -> Reply {
    Reply::rows(&bookmark(1), &["n"], &["[1]"])
}

fn unknown() -> Reply {
    Reply::failure(424, "unknown", 7904, "lost contact")
}

async fn insert(client: &Client) -> Result<Option<i64>, Error> {
    client.database("s").prepare("INSERT").first().await
}

/// Lets the machine sleep for an hour before the `first` answer. Returns the result of the call, and the number of its tries.
async fn across_a_sleep<T>(first: Reply, call: impl AsyncFnOnce(&Client) -> T) -> (T, usize) {
    let gate = Arc::new(Notify::new());
    let server =
        MockServer::start([Reply::AnswerAfter(gate.clone(), Box::new(first)), fine()]).await;
    let (client, clock) = client_of(&server);
    let sleep = async {
        server.until_requests(1).await;
        clock.0.fetch_add(HOUR_MS, Ordering::Relaxed);
        gate.notify_one();
    };
    let (result, ()) = tokio::join!(call(&client), sleep);
    (result, server.requests().len())
}

#[tokio::test]
async fn a_write_in_doubt_is_not_sent_again_after_a_sleep() {
    let ended = across_a_sleep(unknown(), insert).await;
    assert!(
        matches!(ended, (Err(Error::Unknown { .. }), 1)),
        "{ended:?}"
    );
    let ended = across_a_sleep(unknown(), async |client| client.delete_database("s").await).await;
    assert!(
        matches!(ended, (Err(Error::Unknown { .. }), 1)),
        "{ended:?}"
    );
}

#[tokio::test]
async fn a_write_that_never_ran_is_sent_again_after_a_sleep() {
    let refusal = Reply::failure(503, "unavailable", 7905, "no leader");
    assert_eq!(across_a_sleep(refusal, insert).await, (Ok(Some(1)), 2));
}

#[tokio::test]
async fn a_connection_does_not_repeat_a_statement_in_doubt_after_a_sleep() {
    let steps = json!({ "step_results": [null], "step_errors": [{ "message": "lost", "code": "OUTCOME_UNKNOWN" }] });
    let results =
        json!([{ "response": { "result": steps } }, { "response": { "is_autocommit": true } }]);
    let answer = Reply::foreign(200, &json!({ "results": results }).to_string());
    let ended = across_a_sleep(answer, async |client| {
        let database = client.database("s");
        let (mut connection, request) = (database.connect(), client.new_request_id());
        let progress = connection.run(request, [database.prepare("INSERT")]).await;
        progress.unwrap().error
    });
    let ended = ended.await;
    assert!(
        matches!(ended, (Some(Error::Unknown { .. }), 1)),
        "{ended:?}"
    );
}

#[tokio::test]
async fn the_callers_own_late_retry_is_not_sent_although_the_clock_was_set_back() {
    let server = MockServer::start([unknown(), Reply::foreign(401, ""), fine()]).await;
    let (client, clock) = client_of(&server);
    let Err(Error::Unknown { request, .. }) = insert(&client).await else {
        panic!("the first try is in doubt");
    };
    clock.0.store(0, Ordering::Relaxed);
    skip(Retry::SENT_AGE_MAX).await;
    let again = client.database("s").prepare("INSERT").request_id(request);
    assert!(matches!(
        again.first::<i64>().await,
        Err(Error::Unknown { .. })
    ));
    assert_eq!(server.requests().len(), 2);
}

#[tokio::test]
async fn only_retries_state_an_age_and_they_are_dated_by_the_nodes_clock() {
    let with_clock = unknown().with("tidemark-clock", (5 * HOUR_MS).to_string());
    let server = MockServer::start([unknown(), with_clock, fine()]).await;
    insert(&client_of(&server).0).await.unwrap();
    let requests = server.requests();
    let retries = requests.iter().map(|it| it.header("tidemark-retry"));
    let dates = retries.map(|it| it.map(|text| text.parse::<Retry>().unwrap().sent_ms));
    assert_eq!(
        Vec::from_iter(dates),
        [None, Some(HOUR_MS), Some(5 * HOUR_MS)]
    );
}

#[tokio::test]
async fn an_old_import_is_polled_but_not_started_again() {
    let active = || Reply::foreign(200, r#"{"result":{"status":"active"}}"#);
    let server = MockServer::start([active(), active(), active()]).await;
    let node = Client::builder(server.url())
        .build_for_node(Duration::from_secs(60))
        .unwrap();
    let (id, start) = (
        server.client().new_request_id(),
        ImportRequest::Init { etag: "" },
    );
    node.import("s", start, id).await.unwrap();
    skip(Retry::SENT_AGE_MAX).await;
    assert!(
        node.import("s", start, id)
            .await
            .unwrap_err()
            .may_have_happened()
    );
    let poll = ImportRequest::Poll {
        current_bookmark: None,
    };
    node.import("s", poll, id).await.unwrap();
    assert_eq!(server.requests().len(), 2);
}
