//! Streams of changes over a scripted source: their framing, their bounds, and how they change sources.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tidemark_gateway::{GatewayConfig, Keyring, ServeConfig};
use tidemark_protocol::changes::{Item, Since};
use tidemark_protocol::node::Role;
use tidemark_test_gateway::changes::{CHANGES, Script, cursor, event, fill_buffers, item};
use tidemark_test_gateway::double::{Double, KNOWN};
use tidemark_test_gateway::server::{Serving, in_time, within};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::tungstenite::Error;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use crate::tests::Server;

const TOKEN: (&str, &str) = ("authorization", "Bearer secret");

async fn leader(
    serving: impl Into<Serving>,
    change: impl FnOnce(&mut GatewayConfig),
) -> (Server, Arc<Script>) {
    let script = Arc::<Script>::default();
    let change = |config: &mut GatewayConfig| {
        config.changes = Some(script.clone());
        change(config);
    };
    (
        Server::start_as(Double::leading(), Role::Primary, change, serving).await,
        script,
    )
}

async fn open(server: &Server, query: &str, headers: &[(&str, &str)]) -> reqwest::Response {
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let request = client.get(format!("{}{CHANGES}{query}", server.base));
    let request = headers
        .iter()
        .fold(request, |it, (name, value)| it.header(*name, *value));
    in_time(request.send()).await.unwrap()
}

/// Reads the one message that is on its way.
async fn next(response: &mut reqwest::Response) -> Value {
    serde_json::from_slice(&in_time(response.chunk()).await.unwrap().unwrap()).unwrap()
}

async fn rest(response: reqwest::Response) -> Vec<Value> {
    let text = in_time(response.text()).await.unwrap();
    text.lines().map(|line| line.parse().unwrap()).collect()
}

#[tokio::test]
async fn events_resume_at_their_id_and_pass_no_buffer() {
    let (server, script) = leader(ServeConfig::default(), |_| {}).await;
    let (one, two) = (cursor(1).to_string(), cursor(2));
    let headers = [
        ("accept", "text/event-stream"),
        ("accept-encoding", "gzip"),
        ("last-event-id", &one),
    ];
    let response = open(&server, "?since=snapshot", &headers).await;
    assert_eq!(response.headers()["x-accel-buffering"], "no");
    assert_eq!(response.headers()["x-d1-database-id"], KNOWN);
    let source = script.stream(cursor(1)).await;
    for item in [item(2, &[]), Item::Stale("cut".to_owned()), Item::End(two)] {
        source.send(item).unwrap();
    }
    let expected = [
        format!("id: {two}\ndata: {}\n\n", event(2, &[])),
        "data: {\"type\":\"stale\",\"message\":\"cut\"}\n\n".to_owned(),
        format!("id: {two}\ndata: {{\"type\":\"end\",\"cursor\":\"{two}\"}}\n\n"),
    ];
    assert_eq!(in_time(response.text()).await.unwrap(), expected.concat());
}

#[tokio::test]
async fn event_source_is_told_to_come_back_unless_the_refusal_is_final() {
    let (full, _) = leader(within(|sizes| sizes.sockets = 1), |_| {}).await;
    let _open = open(&full, "", &[]).await;
    let id = cursor(1).to_string();
    let headers = [("accept", "text/event-stream"), ("last-event-id", &id)];
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    for path in [CHANGES, "/tidemark/v1/databases/shop/live?sql=SELECT+1"] {
        let request = client.get(format!("{}{path}", full.base));
        let request = headers
            .iter()
            .fold(request, |it, (name, value)| it.header(*name, *value));
        let response = in_time(request.send()).await.unwrap();
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        let text = in_time(response.text()).await.unwrap();
        let (fields, error) = text.split_once("data: ").unwrap();
        assert!(
            fields.starts_with("retry: ") && fields.ends_with(&format!("\nid: {id}\n")),
            "{text}"
        );
        assert_eq!(error.parse::<Value>().unwrap()["status"], 429);
    }
    assert_eq!(open(&full, "", &[]).await.status(), 429);
    assert_eq!(open(&full, "?format=xml", &headers).await.status(), 400);
}

#[tokio::test]
async fn debezium_has_a_line_for_each_row_also_through_a_relay() {
    let (server, script) = leader(ServeConfig::default(), |_| {}).await;
    let replica = Server::replica_of(&server.base).await;
    let rows = [1, 2].map(|seq| json!({ "op": "c", "source": { "cursor": cursor(seq) } }));
    let text = async |query, accept| {
        let response = open(&replica, query, &[("accept", accept)]).await;
        let source = script.stream(Since::Now).await;
        source.send(item(2, &rows)).unwrap();
        source.send(Item::End(cursor(2))).unwrap();
        in_time(response.text()).await.unwrap()
    };
    let ([a, b], one, two) = (&rows, cursor(1), cursor(2));
    assert_eq!(text("?format=debezium", "*/*").await, format!("{a}\n{b}\n"));
    let events = text("?format=debezium", "text/event-stream").await;
    assert_eq!(
        events,
        format!("id: {one}\ndata: {a}\n\nid: {two}\ndata: {b}\n\n")
    );
    let wrapped = text("?format=debezium&unwrap=false", "*/*").await;
    assert!(
        wrapped.starts_with(&event(2, &rows).to_string()),
        "{wrapped}"
    );
}

#[tokio::test]
async fn replica_relays_until_its_own_buffer_begins_and_again_when_it_falls_out() {
    let (server, there) = leader(ServeConfig::default(), |_| {}).await;
    let here = Arc::new(Script {
        begins_at: Some(2),
        ..Script::default()
    });
    let change = |config: &mut GatewayConfig| config.changes = Some(here.clone());
    let replica = Server::start_with(Double::following(&server.base), change).await;
    let response = open(&replica, &format!("?since={}", cursor(1)), &[]).await;
    let row = [json!("row")];

    let relayed = there.stream(cursor(1)).await;
    relayed.send(item(2, &row)).unwrap();
    relayed.send(item(3, &row)).unwrap();
    here.stream(cursor(2)).await.send(item(3, &row)).unwrap();
    in_time(relayed.closed()).await;
    there
        .stream(cursor(3))
        .await
        .send(Item::End(cursor(3)))
        .unwrap();

    let end = json!({ "type": "end", "cursor": cursor(3) });
    assert_eq!(
        rest(response).await,
        [event(2, &row), event(2, &[]), event(3, &row), end]
    );
}

/// A TCP proxy to `server`. It corrupts a response that contains `#`, and stalls at a `~`.
pub(crate) async fn faulty_link(server: &Server) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let address = server.base.replace("http://", "");
    tokio::spawn(async move {
        loop {
            let (mut requests, mut back) = listener.accept().await.unwrap().0.into_split();
            let (mut answers, mut forth) = TcpStream::connect(&address).await.unwrap().into_split();
            tokio::spawn(async move { tokio::io::copy(&mut requests, &mut forth).await });
            tokio::spawn(async move {
                while let Ok(byte) = answers.read_u8().await {
                    let _ = match byte {
                        b'#' => back.write_u8(b'!').await,
                        b'~' => std::future::pending().await,
                        _ => back.write_u8(byte).await,
                    };
                }
            });
        }
    });
    url
}

/// Advances the clock until `is_done`, in steps, because bytes may still be in flight.
pub(crate) async fn pass_time_until(mut is_done: impl FnMut() -> bool) {
    for _ in 0..1000 {
        if is_done() {
            return;
        }
        tokio::time::pause();
        tokio::time::advance(Duration::from_millis(100)).await;
        tokio::time::resume();
    }
    panic!("it has not happened in 100 s");
}

#[tokio::test]
async fn relay_resumes_after_damage_and_after_silence() {
    let (server, script) = leader(ServeConfig::default(), |_| {}).await;
    let replica = Server::replica_of(&faulty_link(&server).await).await;
    let mut response = open(&replica, "", &[]).await;
    let first = script.stream(Since::Now).await;
    first.send(item(1, &[])).unwrap();
    first.send(item(2, &[json!("#")])).unwrap();
    assert_eq!(next(&mut response).await, event(1, &[]));

    let second = script.stream(cursor(1)).await;
    second.send(item(2, &[])).unwrap();
    assert_eq!(next(&mut response).await, event(2, &[]));
    second.send(item(3, &[json!("~")])).unwrap();
    pass_time_until(|| second.is_closed()).await;
    let third = script.stream(cursor(2)).await;
    third.send(Item::End(cursor(2))).unwrap();
    let mut rest = rest(response).await;
    rest.retain(|message| message["type"] != "stale");
    assert_eq!(rest, [json!({ "type": "end", "cursor": cursor(2) })]);
}

#[tokio::test]
async fn relay_leaves_a_source_that_turns_stale_and_keeps_the_next_for_a_heartbeat() {
    let (server, script) = leader(ServeConfig::default(), |_| {}).await;
    let replica = Server::replica_of(&server.base).await;
    let stale = |reason: &str| Item::Stale(reason.to_owned());
    let mut response = open(&replica, "", &[]).await;
    let first = script.stream(Since::Now).await;
    first.send(item(1, &[])).unwrap();
    assert_eq!(next(&mut response).await, event(1, &[]));
    first.send(stale("first")).unwrap();

    let second = script.stream(cursor(1)).await;
    second.send(stale("second")).unwrap();
    while next(&mut response).await["message"] != "second" {}
    assert!(script.opened.lock().is_empty());
    second.send(stale("second")).unwrap();
    script.stream(cursor(1)).await;
}

#[tokio::test]
async fn token_has_a_bound_and_a_rate_and_its_removal_ends_its_streams() {
    let keyring = Keyring::default();
    keyring.set_tokens(vec!["secret".to_owned(), "other".to_owned()]);
    let change = |config: &mut GatewayConfig| {
        config.keyring = keyring.clone();
        config.limits.token_subscriptions_max = 1;
        config.limits.token_rows_max = Some(1);
    };
    let (server, script) = leader(ServeConfig::default(), change).await;
    let response = open(&server, "", &[TOKEN]).await;
    let source = script.stream(Since::Now).await;
    assert_eq!(open(&server, "", &[TOKEN]).await.status(), 429);

    let other = [("authorization", "Bearer other")];
    let greedy = open(&server, "", &other).await;
    script
        .stream(Since::Now)
        .await
        .send(item(1, &vec![json!(0); 100]))
        .unwrap();
    assert_eq!(rest(greedy).await[1]["status"], 429);
    assert_eq!(open(&server, "", &other).await.status(), 429);

    keyring.set_tokens(vec!["other".to_owned()]);
    assert_eq!(rest(response).await[0]["status"], 401);
    assert!(source.is_closed());
}

#[tokio::test]
async fn consumer_a_little_over_its_rate_pauses_and_misses_nothing() {
    let change = |config: &mut GatewayConfig| {
        config.keyring.set_tokens(vec!["secret".to_owned()]);
        config.limits.token_rows_max = Some(1);
    };
    let (server, script) = leader(ServeConfig::default(), change).await;
    let mut response = open(&server, "", &[TOKEN]).await;
    let (source, rows) = (script.stream(Since::Now).await, vec![json!(0); 10]);
    source.send(item(1, &rows)).unwrap();
    source.send(Item::End(cursor(1))).unwrap();
    assert_eq!(next(&mut response).await, event(1, &rows));
    assert!(!source.is_closed());
    pass_time_until(|| source.is_closed()).await;
    assert_eq!(rest(response).await[0]["type"], "end");
}

#[tokio::test]
async fn slow_consumer_gives_way_when_the_backlog_is_full() {
    let (server, script) = leader(within(|sizes| sizes.backlog_bytes = 1 << 20), |_| {}).await;
    let mut slow = open(&server, "", &[]).await;
    let stuck = script.stream(Since::Now).await;
    let json = vec![b' '; 64 << 20].into();
    stuck
        .send(Item::Changes {
            cursor: cursor(1),
            rows: 0,
            json,
        })
        .unwrap();
    in_time(slow.chunk()).await.unwrap();

    let fast = open(&server, "", &[]).await;
    let (source, rows) = (
        script.stream(Since::Now).await,
        [json!("x".repeat(100_000))],
    );
    source.send(item(1, &rows)).unwrap();
    source.send(Item::End(cursor(1))).unwrap();
    assert_eq!(rest(fast).await[0], event(1, &rows));
    assert!(in_time(slow.bytes()).await.is_err());
}

#[tokio::test]
async fn no_cache_may_keep_a_refusal() {
    let server = Server::leading().await;
    for route in ["changes", "live?sql=SELECT+1"] {
        let got = server
            .get(&format!("/tidemark/v1/databases/none/{route}"))
            .await;
        assert_eq!(got.status, 404);
        assert_eq!(got.header("cache-control"), Some("no-store"));
    }
}

#[tokio::test]
async fn consumer_that_takes_nothing_is_cut_off() {
    let serving = ServeConfig {
        write_wait: Duration::from_millis(50),
        ..ServeConfig::default()
    };
    let (server, script) = leader(serving, |_| {}).await;
    let _unread = open(&server, "", &[]).await;
    let source = script.stream(Since::Now).await;
    fill_buffers(&source);
    in_time(source.closed()).await;
}

#[tokio::test]
async fn streams_leave_the_places_of_queries_and_do_not_delay_a_stop() {
    let mut serving =
        within(|sizes| (sizes.connections, sizes.requests, sizes.sockets) = (1, 1, 2));
    serving.0.drain = Duration::from_secs(600);
    let (server, script) = leader(serving, |_| {}).await;
    let _unread = open(&server, "", &[]).await;
    fill_buffers(&script.stream(Since::Now).await);
    let idle = open(&server, "", &[]).await;
    let refused = server.get(CHANGES).await;
    assert_eq!(refused.header("connection"), Some("close"));
    let message = refused.failure(429, 7500, "overloaded");
    assert!(message.contains("2 WebSockets and streams"), "{message}");

    server.stop.cancel();
    assert_eq!(rest(idle).await[0]["status"], 503);
    in_time(server.ended).await.unwrap();
}

#[tokio::test]
async fn node_without_tokens_opens_sockets_only_for_allowed_pages() {
    let allowed = vec!["https://app.example".parse().unwrap()];
    let server = Server::leading_with(|config| config.origins = allowed).await;
    let connect = async |origin: &str| {
        let url = server.base.replace("http", "ws") + "/tidemark/v1/databases/shop/live";
        let mut request = url.into_client_request().unwrap();
        request
            .headers_mut()
            .insert("origin", origin.parse().unwrap());
        in_time(tokio_tungstenite::connect_async(request)).await
    };
    connect("https://app.example").await.unwrap();
    let refused = connect("https://other.example").await;
    assert!(matches!(refused, Err(Error::Http(refusal)) if refusal.status() == 403));
}
