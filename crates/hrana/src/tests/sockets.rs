//! WebSockets obey the limits on connections and messages, and their close frames give the reason.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tidemark_gateway::GatewayConfig;
use tidemark_host::budget::Holder;
use tidemark_protocol::node::Role;
use tidemark_test_gateway::double::{Double, Reply};
use tidemark_test_gateway::server::{WAIT_MAX, in_time, within};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, connect_async};

use super::hrana::results;
use crate::tests::Server;

type Socket = WebSocketStream<MaybeTlsStream<TcpStream>>;

const MESSAGE_BYTES_MAX: usize = 100_000;

/// Starts a server that allows `sockets_max` WebSockets and one other connection.
async fn start(sockets_max: usize) -> Server {
    let mut serving = within(|sizes| (sizes.connections, sizes.sockets) = (1, sockets_max));
    // A stop that waited for a socket would outlast the test.
    serving.0.drain = Duration::from_secs(3600);
    let change = |config: &mut GatewayConfig| {
        config.limits.body_bytes_max = MESSAGE_BYTES_MAX;
    };
    Server::start_as(Double::leading(), Role::Primary, change, serving).await
}

async fn connect(server: &Server) -> Result<Socket, Error> {
    let url = format!("{}/db/shop/", server.base.replace("http", "ws"));
    let connected = in_time(connect_async(url)).await;
    connected.map(|(socket, _)| socket)
}

/// Returns the next message that is not a ping.
async fn receive(socket: &mut Socket) -> Message {
    loop {
        let message = in_time(socket.next()).await;
        let message = message.unwrap().unwrap();
        if !message.is_ping() {
            return message;
        }
    }
}

async fn greet(socket: &mut Socket) {
    socket.send(r#"{"type":"hello"}"#.into()).await.unwrap();
    assert_eq!(receive(socket).await, r#"{"type":"hello_ok"}"#.into());
}

fn message(id: u32, request: Value) -> Message {
    let mut message = json!({ "type": "request", "request_id": id });
    message["request"] = request;
    Message::text(message.to_string())
}

async fn closed(socket: &mut Socket) -> (u16, String) {
    let message = receive(socket).await;
    let Message::Close(Some(frame)) = message else {
        panic!("{message:?}");
    };
    (frame.code.into(), frame.reason.to_string())
}

#[tokio::test]
async fn socket_keeps_its_place_until_it_ends() {
    let server = start(1).await;
    let mut socket = connect(&server).await.unwrap();
    greet(&mut socket).await;
    assert!(connect(&server).await.is_err());

    drop(socket);
    in_time(async { while connect(&server).await.is_err() {} }).await;
}

#[tokio::test]
async fn sockets_take_only_the_file_handles_that_databases_leave() {
    // Sockets and databases may have three quarters of the handles.
    let server = Server::leading_within(|sizes| sizes.file_handles = 16).await;
    let databases = &server.budget.file_handles.databases;
    let _open = databases.reserve_anyway(Holder::NODE, 11);
    let _socket = connect(&server).await.unwrap();
    let refused = connect(&server).await;
    assert!(matches!(refused, Err(Error::Http(refusal)) if refusal.status() == 429));
}

#[tokio::test]
async fn sockets_take_only_the_memory_that_is_meant_for_them() {
    let server = Server::leading_within(|sizes| sizes.idle_socket_bytes = 80 << 10).await;
    let _open = (
        connect(&server).await.unwrap(),
        connect(&server).await.unwrap(),
    );
    let refused = connect(&server).await;
    assert!(matches!(refused, Err(Error::Http(refusal)) if refusal.status() == 429));
}

#[tokio::test]
async fn stored_texts_and_streams_are_refused_without_memory_and_give_theirs_back() {
    let server = Server::leading_within(|sizes| sizes.socket_bytes = 11_000).await;
    let mut socket = connect(&server).await.unwrap();
    greet(&mut socket).await;
    let mut is_done = async |request| {
        socket.send(message(1, request)).await.unwrap();
        let answer = receive(&mut socket).await.to_string();
        assert!(
            answer.contains("response_ok") || answer.contains("socket_bytes"),
            "{answer}"
        );
        answer.contains("response_ok")
    };
    let store = |id| json!({ "type": "store_sql", "sql_id": id, "sql": "x".repeat(10_000) });
    let open = |id| json!({ "type": "open_stream", "stream_id": id });
    assert!(is_done(store(1)).await && !is_done(store(2)).await);
    for id in 1..=11 {
        assert_eq!(
            is_done(open(id)).await,
            id <= 10,
            "ten fit into its own memory"
        );
    }
    assert!(is_done(json!({ "type": "close_stream", "stream_id": 1 })).await);
    assert!(is_done(open(12)).await);
    assert!(is_done(json!({ "type": "close_sql", "sql_id": 1 })).await);
    assert_eq!(server.budget.socket_bytes.used(), 0);
    assert!(is_done(store(2)).await);

    let longer = json!({ "type": "store_sql", "sql_id": 2, "sql": "y".repeat(20_000) });
    assert!(!is_done(longer).await);
    let execute = json!({ "type": "execute", "stream_id": 2, "stmt": { "sql_id": 2 } });
    socket.send(message(2, execute)).await.unwrap();
    let answer = receive(&mut socket).await.to_string();
    assert!(
        answer.contains("SQL_NOT_FOUND"),
        "the former text is gone: {answer}"
    );
}

#[tokio::test]
async fn waiting_requests_are_read_more_slowly_without_memory_and_none_is_refused() {
    let server = Server::leading_within(|sizes| sizes.socket_bytes = 0).await;
    let (gate, waiting) = (Arc::new(Semaphore::new(0)), &server.budget.socket_bytes);
    server
        .node
        .script(vec![Reply::Held(Arc::clone(&gate), results(1)); 10]);
    let mut socket = connect(&server).await.unwrap();
    greet(&mut socket).await;
    let open = json!({ "type": "open_stream", "stream_id": 1 });
    socket.send(message(0, open)).await.unwrap();
    receive(&mut socket).await;
    let stmt = json!({ "sql": format!("SELECT '{}'", "x".repeat(5000)) });
    for id in 1..=10 {
        let request = json!({ "type": "execute", "stream_id": 1, "stmt": stmt });
        socket.send(message(id, request)).await.unwrap();
    }
    in_time(async {
        while waiting.used() == 0 {
            yield_now().await;
        }
    })
    .await;
    assert_eq!(server.get("/health").await.status, 200);
    assert!(
        waiting.used() < 6000,
        "only one request is beyond the bound"
    );

    gate.add_permits(10);
    for id in 1..=10 {
        let answer = receive(&mut socket).await.to_string();
        let served = format!(r#"{{"request_id":{id},"type":"response_ok""#);
        assert!(answer.starts_with(&served), "{answer}");
    }
    assert_eq!(waiting.used(), 0);
}

#[tokio::test]
async fn sockets_leave_places_for_other_requests_and_do_not_delay_a_stop() {
    let server = start(9).await;
    let mut sockets = Vec::new();
    for _ in 0..9 {
        sockets.push(connect(&server).await.unwrap());
    }
    let Err(Error::Http(refusal)) = connect(&server).await else {
        panic!("the tenth socket was not refused");
    };
    assert_eq!(refusal.status(), 429);
    assert_eq!(server.get("/health").await.status, 200);
    server.stop.cancel();
    in_time(server.ended).await.unwrap();
}

#[tokio::test]
async fn socket_without_hello_is_closed_and_an_idle_client_is_not() {
    let server = start(10).await;
    let mut stranger = connect(&server).await.unwrap();
    // The first ping shows that the node serves the socket.
    assert!(stranger.next().await.unwrap().unwrap().is_ping());
    let mut client = connect(&server).await.unwrap();
    greet(&mut client).await;
    stranger.flush().await.unwrap();
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(76)).await;
    tokio::time::resume();
    let (code, reason) = closed(&mut stranger).await;
    assert_eq!(code, 1008, "{reason}");
    greet(&mut client).await;
}

/// The client reads only after it has sent everything, which is more than the kernel's buffers hold.
#[tokio::test]
async fn message_above_the_limit_is_answered_with_1009_and_the_limit() {
    let server = start(10).await;
    for (frames, bytes) in [(1, MESSAGE_BYTES_MAX + 1), (1, 16 << 20), (256, 64 << 10)] {
        let mut socket = connect(&server).await.unwrap();
        greet(&mut socket).await;
        for number in 1..=frames {
            let data = if number == 1 {
                Data::Text
            } else {
                Data::Continue
            };
            let frame = Frame::message(vec![b' '; bytes], OpCode::Data(data), number == frames);
            let sent = timeout(WAIT_MAX, socket.send(Message::Frame(frame))).await;
            sent.unwrap().unwrap();
        }
        let (code, reason) = closed(&mut socket).await;
        assert_eq!(code, 1009, "{frames} of {bytes}: {reason}");
        assert!(reason.contains("limit of 100000 bytes"), "{reason}");
    }
}

#[tokio::test]
async fn text_that_is_not_utf_8_is_answered_with_1007() {
    let server = start(10).await;
    let mut socket = connect(&server).await.unwrap();
    let frame = Frame::message(vec![0xff], OpCode::Data(Data::Text), true);
    socket.send(Message::Frame(frame)).await.unwrap();
    assert_eq!(closed(&mut socket).await.0, 1007);
}
