//! Live queries. The tests play the node's side of the socket.

use std::time::Duration;

use axum::extract::ws::{Message, WebSocket};
use futures_util::FutureExt as _;
use serde_json::{Value as Json, json};
use tidemark_client::{Client, FailureKind, Session, SessionStart, Watch, WatchEvent};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::mock_server::{MockServer, Reply, bookmark, quick};

const WAIT: Duration = Duration::from_secs(30);

struct Peer(WebSocket);

/// Returns a reply that accepts a socket, and the node's side of it.
fn socket() -> (Reply, impl Future<Output = Peer>) {
    let (sender, socket) = oneshot::channel();
    (Reply::Socket(sender), async {
        let mut peer = Peer(timeout(WAIT, socket).await.unwrap().unwrap());
        assert_eq!(
            peer.read().await,
            json!({"type": "hello", "values": "exact"})
        );
        peer
    })
}

impl Peer {
    /// Returns null if the socket has closed.
    async fn read(&mut self) -> Json {
        match timeout(WAIT, self.0.recv()).await.unwrap() {
            Some(Ok(Message::Text(text))) => serde_json::from_str(&text).unwrap(),
            _ => Json::Null,
        }
    }

    async fn send(&mut self, message: Json) {
        self.0
            .send(Message::text(message.to_string()))
            .await
            .unwrap();
    }

    async fn state(&mut self, seq: u32, answers: &[Json]) {
        let state = json!({"type": "state", "bookmark": bookmark(seq), "answers": answers});
        self.send(state).await;
    }

    async fn refuse(&mut self, id: Option<u64>, kind: FailureKind) {
        let error = json!({"type": "error", "id": id, "status": kind.status(), "code": 1, "kind": kind, "message": "no"});
        self.send(error).await;
    }
}

fn etag(number: u32) -> String {
    format!("{number:032x}")
}

fn rows(id: u64, number: u32) -> Json {
    json!({"id": id, "etag": etag(number), "columns": ["n"], "rows": [[number]]})
}

fn session(client: &Client) -> Session {
    client.database("shop").session(SessionStart::Unconstrained)
}

fn begin(session: &Session) -> Watch {
    let mut watch = session.watch(session.prepare("SELECT n"));
    assert!(watch.next().now_or_never().is_none());
    watch
}

async fn next(watch: &mut Watch) -> String {
    match timeout(WAIT, watch.next()).await.unwrap() {
        Some(Ok(WatchEvent::Answer(answer))) => {
            let seq = answer.bookmark.claimed().seq.0;
            format!("{:?} at {seq}", answer.typed::<i64>().unwrap())
        }
        Some(Ok(WatchEvent::Stale(_))) => "stale".to_owned(),
        Some(Err(error)) => error
            .kind()
            .map_or("unreadable", FailureKind::name)
            .to_owned(),
        None => "end".to_owned(),
    }
}

#[tokio::test]
async fn watches_share_a_socket_and_a_slow_one_gets_the_newest_rows() {
    let (reply, peer) = socket();
    let server = MockServer::start([reply]).await;
    let session = session(&server.client());
    let (mut slow, mut fast) = (begin(&session), begin(&session));
    let mut peer = peer.await;
    assert_eq!(peer.read().await["id"], 1);
    assert_eq!(peer.read().await["id"], 2);
    peer.state(1, &[rows(1, 1)]).await;
    let patch =
        json!([{"at": 0, "delete": 0, "insert": [[5], [6]]}, {"at": 1, "delete": 1, "insert": []}]);
    peer.state(2, &[json!({"id": 1, "etag": etag(2), "patch": patch})])
        .await;
    peer.send(json!({"type": "later"})).await;
    peer.state(3, &[rows(2, 9)]).await;
    assert_eq!(next(&mut fast).await, "[9] at 3");
    assert_eq!(next(&mut slow).await, "[5, 1] at 3");
    assert_eq!(session.bookmark(), Some(bookmark(3)));

    drop(slow);
    assert_eq!(peer.read().await, json!({"type": "unwatch", "id": 1}));
    drop(fast);
    // The socket closes with the last watch.
    while !peer.read().await.is_null() {}
}

#[tokio::test]
async fn answer_waits_for_the_write_of_its_session() {
    let (reply, peer) = socket();
    let server = MockServer::start([reply, Reply::rows(&bookmark(5), &[], &[])]).await;
    let session = session(&server.client());
    let mut watch = begin(&session);
    let mut peer = peer.await;
    peer.read().await;
    peer.state(1, &[rows(1, 1)]).await;
    session.exec("INSERT").await.unwrap();
    assert_eq!(
        peer.read().await,
        json!({"type": "reach", "bookmark": bookmark(5)})
    );
    assert!(watch.next().now_or_never().is_none());
    assert!(watch.reach().now_or_never().is_none());
    peer.state(5, &[]).await;
    assert_eq!(
        watch.reach().await.unwrap().bookmark.to_string(),
        bookmark(5)
    );
    assert_eq!(next(&mut watch).await, "[1] at 5");
}

#[tokio::test]
async fn watch_resumes_elsewhere_with_its_bookmark_and_etag() {
    let [(a, first), (b, second), (c, third)] = [socket(), socket(), socket()];
    let servers = [
        MockServer::start([a, c]).await,
        MockServer::start([b]).await,
    ];
    let client = quick(Client::builder(servers[0].url()).url(servers[1].url())).build();
    let mut watch = begin(&session(&client.unwrap()));
    let mut peer = first.await;
    peer.state(2, &[rows(1, 7)]).await;
    assert_eq!(next(&mut watch).await, "[7] at 2");
    peer.send(json!({"type": "stale", "message": "no source"}))
        .await;
    assert_eq!(next(&mut watch).await, "stale");

    let mut peer = second.await;
    let resumed = peer.read().await;
    assert_eq!(
        (&resumed["after"], &resumed["etag"]),
        (&json!(bookmark(2)), &json!(etag(7)))
    );
    let equal = [json!({"id": 1, "etag": etag(7)})];
    peer.state(3, &equal).await;
    assert_eq!(next(&mut watch).await, "[7] at 3");

    // A brief disconnect is not reported, and neither is the unchanged result after it.
    drop(peer);
    let mut peer = third.await;
    peer.state(4, &equal).await;
    peer.state(5, &[rows(1, 8)]).await;
    assert_eq!(next(&mut watch).await, "[8] at 5");
}

#[tokio::test]
async fn error_ends_only_what_it_concerns() {
    let [(a, first), (b, second)] = [socket(), socket()];
    let server = MockServer::start([a, b]).await;
    let session = session(&server.client());
    let [mut kept, mut refused, mut damaged] = [(); 3].map(|()| begin(&session));
    let mut peer = first.await;
    while peer.read().await["id"] != 3 {}
    peer.refuse(Some(2), FailureKind::Overloaded).await;
    let error =
        json!({"id": 1, "etag": etag(0), "error": {"code": 7500, "message": "no such table"}});
    peer.state(1, &[error, rows(3, 1)]).await;
    assert_eq!(next(&mut refused).await, "overloaded");
    assert_eq!(next(&mut kept).await, "sql");

    // A watch that has worked is tried again.
    peer.refuse(Some(1), FailureKind::Overloaded).await;
    assert_eq!(next(&mut kept).await, "stale");
    assert_eq!(peer.read().await["id"], 1);
    let patch = json!({"id": 3, "etag": etag(2), "patch": [{"at": 1, "delete": 1, "insert": []}]});
    peer.state(2, &[rows(1, 1), patch]).await;
    assert_eq!(next(&mut kept).await, "[1] at 2");
    assert_eq!(next(&mut damaged).await, "unreadable");

    peer.refuse(None, FailureKind::Unauthenticated).await;
    assert_eq!(next(&mut kept).await, "unauthenticated");
    let mut later = begin(&session);
    let mut peer = second.await;
    peer.state(3, &[rows(4, 4)]).await;
    assert_eq!(next(&mut later).await, "[4] at 3");
    for watch in [&mut kept, &mut refused, &mut damaged] {
        assert_eq!(next(watch).await, "end");
    }
}

#[tokio::test]
async fn start_interval_and_values_reach_the_node_and_an_outage_is_reported() {
    let (reply, peer) = socket();
    let server =
        MockServer::start([Reply::rows(&bookmark(4), &[], &[]), reply, Reply::Silence]).await;
    let client = Client::builder(format!("{}/below", server.url()))
        .build()
        .unwrap();
    let session = client.database("shop").session(SessionStart::Primary);
    let query = session
        .prepare("SELECT ?, ?")
        .bind(i64::MAX)
        .bind(vec![0_u8]);
    let mut watch = session.watch(query).every(Duration::from_secs(5));
    let node = async {
        let mut peer = peer.await;
        let expected = json!({"type": "watch", "id": 1, "sql": "SELECT ?, ?", "params": [i64::MAX, {"base64": "AA=="}],
            "after": bookmark(4), "patch": true, "every": "5000ms"});
        assert_eq!(peer.read().await, expected);
        assert_eq!(peer.read().await["type"], "reach");
        let mut answer = rows(1, 1);
        answer["bookmark"] = bookmark(5).into();
        peer.state(6, &[answer]).await;
    };
    assert_eq!(tokio::join!(next(&mut watch), node).0, "[1] at 5");
    assert_eq!(
        server.requests()[1].uri,
        "/below/tidemark/v1/databases/shop/live"
    );
    server.until_requests(3).await;
    tokio::time::pause();
    assert_eq!(next(&mut watch).await, "stale");
}

#[tokio::test]
async fn watch_gets_an_old_answer_if_all_nodes_are_stale() {
    let [(a, first), (b, second), (c, third)] = [socket(), socket(), socket()];
    let server = MockServer::start([a, b, c]).await;
    let client =
        quick(Client::builder(server.url()).url(format!("{}/other", server.url()))).build();
    let mut watch = begin(&session(&client.unwrap()));
    let mut peers = Vec::new();
    for peer in [first, second, third] {
        let mut peer = peer.await;
        peer.send(json!({"type": "stale", "message": "lost"})).await;
        peers.push(peer);
    }
    assert_eq!(next(&mut watch).await, "stale");
    let old =
        json!({"type": "state", "bookmark": bookmark(1), "answers": [rows(1, 7)], "stale": "lost"});
    peers[2].send(old).await;
    assert_eq!(next(&mut watch).await, "[7] at 1");
    assert_eq!(next(&mut watch).await, "stale");
    peers[2].state(2, &[]).await;
    assert_eq!(next(&mut watch).await, "[7] at 2");
}

#[tokio::test]
async fn reach_does_not_wait_for_a_watch_that_ended_unanswered() {
    let (reply, peer) = socket();
    let server = MockServer::start([Reply::rows(&bookmark(5), &[], &[]), reply]).await;
    let session = session(&server.client());
    session.exec("INSERT").await.unwrap();
    let (_kept, dropped) = (begin(&session), begin(&session));
    let mut peer = peer.await;
    while peer.read().await["id"] != 2 {}
    drop(dropped);
    assert_eq!(peer.read().await["type"], "unwatch");
    assert_eq!(peer.read().await["type"], "reach");
}

#[tokio::test]
async fn watch_that_is_too_long_for_the_socket_is_not_sent() {
    let (reply, peer) = socket();
    let server = MockServer::start([reply]).await;
    let session = session(&server.client());
    let mut kept = begin(&session);
    let mut long = session.watch(session.prepare("SELECT ?").bind("é".repeat(64 << 10)));
    assert_eq!(next(&mut long).await, "too_large");
    let _later = begin(&session);
    let mut peer = peer.await;
    for id in [1, 3] {
        assert_eq!(peer.read().await["id"], id);
    }
    peer.state(1, &[rows(1, 1)]).await;
    assert_eq!(next(&mut kept).await, "[1] at 1");
}
