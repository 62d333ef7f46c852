//! Requests go to the nearest available node, and the token is never sent to another server.

use std::time::{Duration, Instant};

use tidemark_client::{Client, SessionStart};

use crate::mock_server::{MockServer, Reply, dead_url, quick, silent_server};

const BOOKMARK: &str = "00000001-00000000-00000001-000000000000000000000000deadbeef";
const CLUSTER: &str = "00000000000000c1";
const FAR: Duration = Duration::from_millis(60);

fn fine() -> Reply {
    Reply::rows(BOOKMARK, &["n"], &["[1]"])
}

/// Starts a mock node with the id `number`, whose probes take `far`.
async fn node(number: u64, far: Duration, script: impl IntoIterator<Item = Reply>) -> MockServer {
    let node = MockServer::start(script).await;
    node.set_identity(&format!("WEUR/replica/{number:016x}"), CLUSTER, far);
    node
}

/// The map with these nodes, by number and URL.
fn map(nodes: &[(u64, &str)]) -> String {
    let node = |(number, url): &(u64, &str)| {
        format!(
            r#"{{"node":"{number:016x}","role":"replica","region":"WEUR","url":"{url}","leading":false,
            "voter":false,"behind":0,"lag_ms":0}}"#
        )
    };
    let nodes: Vec<_> = nodes.iter().map(node).collect();
    format!(
        r#"{{"result":{{"drawn_by":"0000000000000001","cluster":"{CLUSTER}","complete":true,"term":1,"commits":1,
        "nodes":[{}]}},"success":true,"errors":[],"messages":[]}}"#,
        nodes.join(",")
    )
}

fn nearest(given: &MockServer) -> Client {
    let client = quick(Client::builder(given.url())).nearest();
    let client = client.look_every(Duration::from_secs(3600));
    client.build().unwrap()
}

/// Probes until the client ranks the nodes in `order` and uses the first. Load can make a near node seem far for a while.
async fn probe_until(client: &Client, order: &[&MockServer]) {
    let wanted = Vec::from_iter(order.iter().map(|node| node.url()));
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let known = client.look_around().await;
        if known[0].asked && known.iter().map(|node| &node.url).eq(&wanted) {
            assert!(known.iter().all(|node| node.fit), "{known:?}");
            assert!(known.is_sorted_by_key(|node| node.round_trip), "{known:?}");
            return;
        }
        assert!(Instant::now() < deadline, "{known:?}");
    }
}

#[tokio::test]
async fn nearest_node_of_the_map_is_asked_and_the_session_goes_along() {
    let given = node(1, FAR, [fine()]).await;
    let near = node(2, Duration::ZERO, [fine(), fine()]).await;
    given.set_map(map(&[(1, &given.url()), (2, &near.url())]));
    let client = nearest(&given);
    let session = client.database("s").session(SessionStart::Unconstrained);

    // The first request does not wait for a probe round.
    session.exec("INSERT").await.unwrap();
    assert_eq!(given.requests().len(), 1);

    probe_until(&client, &[&near, &given]).await;
    session.exec("SELECT").await.unwrap();
    let [moved] = near.requests().try_into().unwrap();
    assert_eq!(moved.header("x-d1-bookmark"), Some(BOOKMARK));
    assert_eq!(moved.header("authorization"), Some("Bearer secret"));
}

#[tokio::test]
async fn without_being_told_to_no_client_looks_around() {
    let given = node(1, Duration::ZERO, [fine()]).await;
    let client = given.client();
    client.database("s").exec("INSERT").await.unwrap();
    assert_eq!(client.look_around().await.len(), 1);
    assert_eq!((given.ready_checks(), given.map_requests()), (0, 0));
}

#[tokio::test]
async fn node_that_fails_hands_over_to_the_next_nearest_within_the_request() {
    let given = node(1, FAR, [fine()]).await;
    let near = node(2, Duration::ZERO, [Reply::Disconnect]).await;
    let middle = node(3, FAR / 2, [fine(), fine()]).await;
    given.set_map(map(&[
        (2, &near.url()),
        (3, &middle.url()),
        (1, &given.url()),
    ]));
    let client = nearest(&given);
    probe_until(&client, &[&near, &middle, &given]).await;
    let database = client.database("s");
    let answers = database.exec("INSERT").await.unwrap();
    assert_eq!(answers.attempts, 2);
    // The client stays with the node that answered.
    assert_eq!(database.exec("INSERT").await.unwrap().attempts, 1);
    let asked = [&near, &middle, &given].map(|node| node.requests().len());
    assert_eq!(asked, [1, 2, 0]);
}

/// Retries must not alternate between dead nearby nodes until the deadline while a distant node is available.
#[tokio::test]
async fn request_that_is_tried_again_goes_on_looking() {
    let unable = || Reply::failure(503, "unavailable", 7905, "no primary");
    let given = node(1, Duration::ZERO, (0..1000).map(|_| unable())).await;
    let other = node(2, FAR, [fine()]).await;
    let client = Client::builder(given.url()).nearest();
    let client = client
        .look_every(Duration::from_millis(100))
        .build()
        .unwrap();
    let database = client.database("s");
    let changes = async {
        given.until_requests(3).await;
        given.set_map(map(&[(1, &given.url()), (2, &other.url())]));
    };
    let (answered, ()) = tokio::join!(database.exec("INSERT"), changes);
    answered.unwrap();
}

/// The map's addresses are valid inside the cluster's network. From outside they may lead nowhere, or to other servers.
#[tokio::test]
async fn addresses_that_lead_nowhere_or_to_others_get_no_token_and_cost_no_request_anything() {
    let given = node(1, FAR, [fine(), fine()]).await;
    let (silent, silent_url) = silent_server().await;
    let stranger = node(5, Duration::ZERO, []).await;
    stranger.set_identity(
        "WEUR/replica/0000000000000005",
        "00000000000000c2",
        Duration::ZERO,
    );
    let other = node(7, Duration::ZERO, []).await;
    given.set_map(map(&[
        (1, &given.url()),
        (2, &silent_url),
        (3, &dead_url()),
        (4, "ftp://nonsense"),
        (5, &stranger.url()),
        (6, &other.url()),
    ]));
    let client = nearest(&given);
    client.database("s").exec("INSERT").await.unwrap();
    let known = client.look_around().await;
    let fit: Vec<_> = known.iter().filter(|node| node.fit).collect();
    assert_eq!(fit.len(), 1, "{known:?}");
    assert_eq!(fit[0].url, given.url());
    client.database("s").exec("INSERT").await.unwrap();
    assert_eq!(given.requests().len(), 2);
    for node in [&stranger, &other] {
        assert!(node.ready_checks() > 0, "somebody looked who is there");
        assert!(node.requests().is_empty(), "{:?}", node.requests());
        assert!(!node.saw_a_token());
    }
    drop(silent);
}

#[tokio::test]
async fn looks_are_as_far_apart_as_was_said_however_much_is_asked() {
    let asking = 60;
    let given = node(1, Duration::ZERO, (0..asking).map(|_| fine())).await;
    given.set_map(map(&[(1, &given.url())]));
    let client = nearest(&given);
    client.look_around().await;
    let looked = given.ready_checks();
    let database = client.database("s");
    for _ in 0..asking {
        database.exec("SELECT").await.unwrap();
    }
    assert_eq!((given.ready_checks(), given.map_requests()), (looked, 1));
}

#[tokio::test]
async fn looks_closer_than_a_flood_are_refused() {
    let client = Client::builder("http://localhost:1").nearest();
    let error = client.look_every(Duration::from_millis(1)).build();
    let text = error.unwrap_err().to_string();
    assert!(text.contains("1ms"), "{text}");
}

#[tokio::test]
async fn write_next_door_stays_there_after_another_cell_failed() {
    let away = Reply::failure(503, "unavailable", 7903, "cell 1 cannot be reached");
    let near = node(1, Duration::ZERO, [away, fine()]).await;
    let far = node(2, FAR, [fine()]).await;
    let cell = |id| format!(r#"{{"id":{id},"region":"WEUR","state":"open","away":false}}"#);
    let cells = format!(r#""cells":[{},{}],"nodes""#, cell(0), cell(1));
    near.set_map(map(&[(1, &near.url()), (2, &far.url())]).replace(r#""nodes""#, &cells));
    let client = nearest(&near);
    probe_until(&client, &[&near, &far]).await;

    client.database("abroad").exec("INSERT").await.unwrap();
    client.database("next-door").exec("INSERT").await.unwrap();
    assert_eq!((near.requests().len(), far.requests().len()), (2, 1));
}
