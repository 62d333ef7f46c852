//! Live sockets over a scripted source: their bounds, their tokens and their relays.

use std::collections::VecDeque;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::{SinkExt, StreamExt};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tidemark_gateway::{Claims, GatewayConfig, Keyring, QueryClaim, SigningKey, TokenKeys};
use tidemark_protocol::live::{QuerySource, Read, ReadOutcome, State, Subscription, Update, Watch};
use tidemark_protocol::render::ValueForm;
use tidemark_protocol::{Bookmark, DatabaseId, Failure};
use tidemark_test_gateway::changes::{Script, cursor};
use tidemark_test_gateway::double::KNOWN;
use tidemark_test_gateway::server::{in_time, until};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::{WebSocketStream, client_async_with_config};

use super::streams::{faulty_link, pass_time_until};
use crate::tests::Server;

type Socket = WebSocketStream<TcpStream>;

/// A source whose states come from the test.
#[derive(Debug, Default)]
struct Source(Mutex<VecDeque<mpsc::UnboundedSender<Value>>>);

#[derive(Debug)]
struct Scripted(mpsc::UnboundedReceiver<Value>);

#[async_trait]
impl QuerySource for Source {
    async fn read(&self, _: Read) -> Result<ReadOutcome, Failure> {
        unreachable!("these tests read nothing by GET")
    }

    fn subscribe(&self, _: DatabaseId, _: ValueForm) -> Option<Box<dyn Subscription>> {
        let (sender, states) = mpsc::unbounded_channel();
        self.0.lock().push_back(sender);
        Some(Box::new(Scripted(states)))
    }
}

#[async_trait]
impl Subscription for Scripted {
    fn watch(&mut self, _: Watch) -> Result<(), Failure> {
        Ok(())
    }

    fn unwatch(&mut self, _: u64) {}

    fn reach(&mut self, _: Bookmark) -> Result<(), Failure> {
        Ok(())
    }

    async fn next(&mut self) -> Update {
        let Some(state) = self.0.recv().await else {
            return std::future::pending().await;
        };
        Update::State(State {
            json: state.to_string(),
            bookmark: cursor(1).bookmark,
            etags: Vec::new(),
            rows: 0,
            errors: Vec::new(),
            held_bytes: 0,
        })
    }
}

impl Source {
    /// Sends a state to the next subscription that is opened.
    async fn tell(&self, text: &str) -> mpsc::UnboundedSender<Value> {
        until(|| !self.0.lock().is_empty()).await;
        let sender = self.0.lock().pop_front().unwrap();
        sender
            .send(json!({ "type": "state", "bookmark": cursor(1), "text": text }))
            .unwrap();
        sender
    }
}

async fn leader(keyring: &Keyring) -> (Server, Arc<Source>) {
    let source = Arc::<Source>::default();
    let change = |config: &mut GatewayConfig| {
        config.queries = Some(source.clone());
        config.changes = Some(Arc::<Script>::default());
        config.keyring = keyring.clone();
    };
    (Server::leading_with(change).await, source)
}

/// Opens a socket that takes only small frames, and sends these messages.
async fn open(server: &Server, messages: impl IntoIterator<Item = Value>) -> Socket {
    let url = server.base.replace("http", "ws") + "/tidemark/v1/databases/shop/live";
    let config = WebSocketConfig::default().max_frame_size(Some(16 << 10));
    let opened = client_async_with_config(url, server.connect().await, Some(config));
    let mut socket = in_time(opened).await.unwrap().0;
    for message in messages {
        socket.send(message.to_string().into()).await.unwrap();
    }
    socket
}

/// Returns the next message that is not `stale`.
async fn next(socket: &mut Socket) -> Value {
    loop {
        let frame = in_time(socket.next()).await.unwrap().unwrap();
        let message: Value = frame.to_text().unwrap().parse().unwrap();
        if message["type"] != "stale" {
            return message;
        }
    }
}

fn watch(id: u64, padding: usize) -> Value {
    json!({ "type": "watch", "id": id, "sql": "SELECT ?", "params": [" ".repeat(padding)] })
}

#[tokio::test]
async fn large_message_comes_in_small_frames_also_through_a_relay() {
    let (server, source) = leader(&Keyring::default()).await;
    let text = "€".repeat(50_000);
    for node in [&server, &Server::replica_of(&server.base).await] {
        let mut socket = open(node, [watch(1, 0)]).await;
        source.tell(&text).await;
        assert_eq!(next(&mut socket).await["text"], text);
    }
}

#[tokio::test]
async fn relay_resumes_after_damage_and_after_silence() {
    let (server, source) = leader(&Keyring::default()).await;
    let replica = Server::replica_of(&faulty_link(&server).await).await;
    let mut socket = open(&replica, [watch(1, 0)]).await;
    source.tell("#").await;
    let second = source.tell("one").await;
    assert_eq!(next(&mut socket).await["text"], "one");
    second.send(json!("~")).unwrap();
    pass_time_until(|| second.is_closed()).await;
    source.tell("two").await;
    assert_eq!(next(&mut socket).await["text"], "two");
}

#[tokio::test]
async fn socket_refuses_the_first_message_over_each_limit() {
    let (server, _) = leader(&Keyring::default()).await;
    let changes = |id| json!({ "type": "changes", "id": id });
    for (messages, id) in [
        (Vec::from_iter((0..=256).map(|id| watch(id, 0))), Some(256)),
        (
            Vec::from_iter((0..=10).map(|id| watch(id, 100_000))),
            Some(10),
        ),
        (Vec::from_iter((0..=16).map(changes)), Some(16)),
        (vec![watch(0, 128 << 10)], None),
    ] {
        let error = next(&mut open(&server, messages).await).await;
        assert_eq!(error["status"], 413, "{error}");
        assert_eq!(error["id"].as_u64(), id, "{error}");
    }
}

#[tokio::test]
async fn malformed_message_ends_only_its_own_watch_and_names_the_field() {
    let (server, source) = leader(&Keyring::default()).await;
    let mut socket = open(&server, [watch(1, 0)]).await;
    for (fields, words) in [
        (r#""watch","sql":"","every":5000"#, "every: "),
        (r#""watch","sql":"","params":[1,"\ud83d"]"#, "params[1]: "),
        (
            r#""watch","sql":"","params":[18446744073709551617]"#,
            "exceeds 64 bits",
        ),
        (r#""watch","sql":"","after":"now""#, "after: "),
        (r#""watch""#, "`sql`"),
        (r#""changes","until":"now""#, "until: "),
        (r#""listen""#, "`listen`"),
    ] {
        let text = format!(r#"{{"type":{fields},"id":2}}"#);
        socket.send(text.into()).await.unwrap();
        let error = next(&mut socket).await;
        assert_eq!((&error["id"], &error["status"]), (&json!(2), &json!(400)));
        assert!(error["message"].to_string().contains(words), "{error}");
    }
    source.tell("kept").await;
    assert_eq!(next(&mut socket).await["text"], "kept");
}

#[tokio::test]
async fn ping_gets_a_pong_and_ends_no_watch() {
    let (server, source) = leader(&Keyring::default()).await;
    let mut socket = open(&server, [watch(1, 0), json!({ "type": "ping", "id": 1 })]).await;
    assert_eq!(next(&mut socket).await, json!({ "type": "pong", "id": 1 }));
    source.tell("kept").await;
    assert_eq!(next(&mut socket).await["text"], "kept");
}

#[tokio::test]
async fn socket_without_a_hello_or_without_a_token_is_closed() {
    let server = Server::locked().await;
    for hello in [None, Some(json!({ "type": "hello" }))] {
        let mut socket = open(&server, hello).await;
        let closed = tokio::spawn(async move { socket.next().await });
        pass_time_until(|| closed.is_finished()).await;
        let frame = closed.await.unwrap().unwrap().unwrap();
        assert!(matches!(frame, Message::Close(Some(it)) if u16::from(it.code) == 1008));
    }
}

#[tokio::test]
async fn removal_of_a_key_ends_only_the_watches_that_it_has_signed() {
    let (keyring, keys) = (Keyring::default(), [(); 2].map(|()| SigningKey::generate()));
    let trust = |keys: &[SigningKey]| {
        let pem: String = keys.iter().map(SigningKey::public_pem).collect();
        keyring.set_keys(TokenKeys::parse("keys".as_ref(), &pem).unwrap());
    };
    trust(&keys);
    let (server, source) = leader(&keyring).await;
    let claim = QueryClaim::new(KNOWN.parse().unwrap(), "SELECT 1");
    let watches = keys.iter().enumerate().map(|(id, key)| {
        let token = key.sign_query(&Claims::default(), &claim);
        json!({ "type": "watch", "id": id, "sql": "SELECT 1", "token": token })
    });
    // The error for the last watch shows that the node has accepted the earlier ones.
    let mut socket = open(&server, watches.chain([watch(2, 0)])).await;
    assert_eq!(next(&mut socket).await["id"], 2);
    trust(&keys[..1]);
    let error = next(&mut socket).await;
    assert_eq!((&error["id"], &error["status"]), (&json!(1), &json!(401)));
    source.tell("kept").await;
    assert_eq!(next(&mut socket).await["text"], "kept");
}
