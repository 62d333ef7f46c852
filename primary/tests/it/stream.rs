//! The guarantees of the replication stream.

use std::future::IntoFuture;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use tidemark_host::TempDir;
use tidemark_net::Unpacker;
use tidemark_primary::Primary;
use tidemark_protocol::headers::STREAM;
use tidemark_protocol::node::{DatabaseInfo, EditDatabase};
use tidemark_protocol::{DatabaseId, Feature, LocalId, NodeId, Operation, PageNo, Term, Value};
use tidemark_replication::stream::{ReplicaMessage, STREAM_PATH, SourceMessage};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use crate::calls::Operations;
use crate::harness::{create, request, run, start};

/// Size of a database that exceeds the socket buffers, so its image stays in flight until the test reads it.
const ROWS: i64 = 12;
const ROW_BYTES: i64 = 2 << 20;

/// Longest wait for anything that must happen.
const PATIENCE: Duration = Duration::from_secs(20);

struct Follower {
    socket: WebSocketStream<TcpStream>,
    unpacker: Unpacker,
    /// Total bytes received, before decompression.
    received: usize,
}

impl Follower {
    /// Connects as a replica. `words` lists its optional features.
    async fn connect(address: SocketAddr, node: u64, words: &str) -> Self {
        let mut upgrade = format!("ws://{address}{STREAM_PATH}")
            .into_client_request()
            .unwrap();
        let secret = "Bearer secret".parse().unwrap();
        upgrade.headers_mut().insert("authorization", secret);
        let words = format!("restrictions,{words}").parse().unwrap();
        upgrade.headers_mut().insert(STREAM, words);
        let socket = TcpStream::connect(address).await.unwrap();
        let shaken = tokio_tungstenite::client_async(upgrade, socket).await;
        let mut follower = Self {
            socket: shaken.unwrap().0,
            unpacker: Unpacker::new().unwrap(),
            received: 0,
        };
        let hello = ReplicaMessage::Hello {
            node: NodeId(node),
            term: Term(0),
            region: "OC".parse().unwrap(),
        };
        follower.say(hello).await;
        follower
    }

    async fn say(&mut self, message: ReplicaMessage) {
        let message = Message::Binary(message.encode());
        self.socket.send(message).await.unwrap();
    }

    /// Asks to follow a database without giving a position.
    async fn follow_from_nothing(&mut self, database: DatabaseId) {
        let (database, position) = (LocalId::first(database), None);
        self.say(ReplicaMessage::Follow { database, position })
            .await;
    }

    /// Sends an empty list of page hashes: this replica has no page of the database.
    async fn send_no_hashes(&mut self, database: DatabaseId) {
        self.say(ReplicaMessage::Hashes {
            database: LocalId::first(database),
            first: PageNo(1),
            last: true,
            hashes: Vec::new(),
        })
        .await;
    }

    /// The next message. A heartbeat is echoed.
    async fn next(&mut self) -> SourceMessage {
        let bytes = loop {
            if let Message::Binary(bytes) = self.socket.next().await.unwrap().unwrap() {
                break bytes;
            }
        };
        self.received += bytes.len();
        let mut message = SourceMessage::decode(&bytes).unwrap();
        if let SourceMessage::Packed {
            message_bytes,
            packed,
        } = &message
        {
            let bytes = *message_bytes as usize;
            let unpacked = self.unpacker.unpack(packed, bytes).unwrap();
            assert_eq!(unpacked.len(), bytes);
            message = SourceMessage::decode(&unpacked.into()).unwrap();
        }
        if let SourceMessage::Heartbeat { stamp, .. } = message {
            self.say(ReplicaMessage::Echo { stamp }).await;
        }
        message
    }

    /// Collects messages until one matches `last`. Skips heartbeats.
    async fn until(&mut self, last: impl Fn(&SourceMessage) -> bool) -> Vec<SourceMessage> {
        let mut messages = Vec::new();
        let all = async {
            while !messages.last().is_some_and(&last) {
                messages.push(self.next().await);
            }
        };
        let all = tokio::time::timeout(PATIENCE, all).await;
        all.expect("not within 20 s");
        messages.retain(|message| !is_heartbeat(message));
        messages
    }

    /// Sends a freshness probe, and returns the messages that arrive before its answer.
    async fn ask(&mut self, stamp: u64) -> Vec<SourceMessage> {
        self.say(ReplicaMessage::Ask { stamp }).await;
        let answers = |message: &SourceMessage| matches!(message, SourceMessage::Current { stamp: of, .. } if *of == stamp);
        let mut before = self.until(answers).await;
        before.pop();
        before
    }
}

/// Serves the stream of a primary.
pub(crate) async fn serve(primary: &Arc<Primary>) -> (SocketAddr, JoinHandle<std::io::Result<()>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = axum::serve(listener, primary.routes()).into_future();
    (address, tokio::spawn(server))
}

fn is_heartbeat(message: &SourceMessage) -> bool {
    matches!(message, SourceMessage::Heartbeat { .. })
}

fn transactions(messages: &[SourceMessage], of: DatabaseId) -> usize {
    let of = |message: &&SourceMessage| matches!(message, SourceMessage::Transaction { transaction, .. } if transaction.header().database == LocalId::first(of));
    messages.iter().filter(of).count()
}

/// The answer to a freshness probe covers the databases that are sent as transactions. It covers an image only after the image's end,
/// and then includes all that was committed during the transfer.
#[tokio::test(flavor = "multi_thread")]
async fn answer_to_a_question_comes_behind_what_was_committed_but_not_behind_images() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let db = create(&primary, "shop").await;
    let write = async |sql: &str, params: &[Value]| {
        run(&primary, request(db, sql, params)).await.unwrap();
    };
    write("CREATE TABLE t(v)", &[]).await;
    for _ in 0..ROWS {
        let bytes = Value::Integer(ROW_BYTES);
        write("INSERT INTO t VALUES (zeroblob(?))", &[bytes]).await;
    }
    let (address, server) = serve(&primary).await;
    let mut follower = Follower::connect(address, 9, "").await;

    follower.follow_from_nothing(db).await;
    let before = follower.ask(1).await;
    let wish = SourceMessage::NeedHashes {
        database: LocalId::first(db),
    };
    assert!(before.contains(&wish), "{before:?}");
    follower.send_no_hashes(db).await;
    let begins = |message: &SourceMessage| matches!(message, SourceMessage::ImageBegin { .. });
    follower.until(begins).await;
    write("INSERT INTO t VALUES (1)", &[]).await;
    let between = follower.ask(2).await;
    assert_eq!(transactions(&between, db), 0);
    let end = SourceMessage::ImageEnd {
        database: LocalId::first(db),
    };
    assert!(!between.contains(&end), "the image was held up too briefly");
    let rest = follower.until(|message| *message == end).await;
    assert_eq!(transactions(&rest, db), 0);
    let behind = follower.ask(3).await;
    assert_eq!(transactions(&behind, db), 1, "committed meanwhile");
    write("INSERT INTO t VALUES (2)", &[]).await;
    let news = follower.ask(4).await;
    assert_eq!(transactions(&news, db), 1);

    drop(follower);
    server.abort();
    primary.stop().await;
}

/// Otherwise a replica without the catalogue would keep the database, and report it as fresh.
#[tokio::test(flavor = "multi_thread")]
async fn database_that_is_no_longer_replicated_is_dropped_before_the_next_answer() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let database = create(&primary, "shop").await;
    let replicate = async |replicated| {
        let edit = EditDatabase {
            replicated: Some(replicated),
            size_limit: None,
            access: None,
            unless_access: None,
            rotates_tokens: false,
            delete_protection: None,
            drop_protection: None,
            reads: None,
        };
        primary
            .ask::<DatabaseInfo>(Operation::Edit(database, edit), None)
            .await
            .unwrap();
    };
    let (address, server) = serve(&primary).await;
    let mut follower = Follower::connect(address, 9, "").await;
    let position = Some(tidemark_engine::genesis_position());
    let follow = ReplicaMessage::Follow {
        database: LocalId::first(database),
        position,
    };
    let dropped = [SourceMessage::Dropped {
        database: LocalId::first(database),
    }];
    follower.say(follow.clone()).await;
    assert!(!follower.ask(1).await.contains(&dropped[0]));

    replicate(false).await;
    run(&primary, request(database, "CREATE TABLE t(v)", &[]))
        .await
        .unwrap();
    assert_eq!(follower.ask(2).await, dropped);
    follower.say(follow.clone()).await;
    assert_eq!(follower.ask(3).await, dropped);
    replicate(true).await;
    follower.say(follow).await;
    assert_eq!(transactions(&follower.ask(4).await, database), 1);
    server.abort();
    primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn small_image_and_transactions_pass_a_large_image() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let (large, small) = (
        create(&primary, "large").await,
        create(&primary, "small").await,
    );
    let write = async |db, sql: &str| {
        run(&primary, request(db, sql, &[])).await.unwrap();
    };
    write(large, "CREATE TABLE t(v)").await;
    for _ in 0..2 * ROWS {
        write(
            large,
            &format!("INSERT INTO t VALUES (zeroblob({ROW_BYTES}))"),
        )
        .await;
    }
    let (address, server) = serve(&primary).await;
    let mut follower = Follower::connect(address, 9, "resumes").await;
    for database in [large, small] {
        follower.follow_from_nothing(database).await;
        follower.send_no_hashes(database).await;
    }
    let end = |uuid| SourceMessage::ImageEnd {
        database: LocalId::first(uuid),
    };
    let mut seen = follower.until(|message| *message == end(small)).await;
    write(small, "CREATE TABLE t(v)").await;
    write(large, "INSERT INTO t VALUES (1)").await;
    seen.extend(follower.ask(1).await);
    assert_eq!(transactions(&seen, small), 1);
    assert!(!seen.contains(&end(large)));

    follower.until(|message| *message == end(large)).await;
    let after = follower.ask(2).await;
    assert_eq!(after, [], "the image has what was written meanwhile");

    drop(follower);
    server.abort();
    primary.stop().await;
}

/// If no connection lasts for the whole transaction, only a resumable image gets the replica past it.
#[tokio::test(flavor = "multi_thread")]
async fn replica_that_comes_back_before_a_large_transaction_gets_an_image_if_that_resumes() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let (address, server) = serve(&primary).await;
    for (node, words, mib, is_image) in [
        (7, "resumes", 5, true),
        (8, "resumes", 1, false),
        (9, "", 5, false),
    ] {
        let database = create(&primary, &format!("shop{node}")).await;
        let rows = vec!["SELECT zeroblob(1 << 20) AS v"; mib].join(" UNION ALL ");
        let sql = format!("CREATE TABLE t AS {rows}");
        run(&primary, request(database, &sql, &[])).await.unwrap();
        let mut follower = Follower::connect(address, node, words).await;
        // The feed has the transaction once a probe is answered.
        follower.ask(1).await;
        let position = Some(tidemark_engine::genesis_position());
        let follow = ReplicaMessage::Follow {
            database: LocalId::first(database),
            position,
        };
        follower.say(follow).await;
        let sent = follower.ask(2).await;
        let wish = SourceMessage::NeedHashes {
            database: LocalId::first(database),
        };
        assert_eq!(sent.contains(&wish), is_image);
        assert_eq!(transactions(&sent, database), usize::from(!is_image));
    }
    server.abort();
    primary.stop().await;
}

/// Covers an image that is compressed on another thread, and transactions that change a page that was already sent.
#[tokio::test(flavor = "multi_thread")]
async fn packed_stream_says_the_same_in_fewer_bytes() {
    const UPDATES: usize = 40;
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let db = create(&primary, "shop").await;
    let write = async |sql: &str| {
        run(&primary, request(db, sql, &[])).await.unwrap();
    };
    write("CREATE TABLE t(n INTEGER PRIMARY KEY, v)").await;
    let numbers = "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 10000)";
    let fill = &format!("{numbers} INSERT INTO t SELECT n, randomblob(100) FROM n");
    write(fill).await;
    let (address, server) = serve(&primary).await;
    let mut told = Vec::new();
    for (node, words) in [(9, "voters"), (10, "voters, zstd")] {
        let follower = Follower::connect(address, node, words).await;
        assert_eq!(Feature::Compression.is_in(words), node == 10);
        told.push((follower, Vec::new(), 0));
    }
    for (follower, messages, _) in &mut told {
        follower.follow_from_nothing(db).await;
        follower.send_no_hashes(db).await;
        let end = SourceMessage::ImageEnd {
            database: LocalId::first(db),
        };
        messages.extend(follower.until(|message| *message == end).await);
    }
    for (follower, _, image_bytes) in &mut told {
        *image_bytes = follower.received;
    }
    for n in 0..UPDATES {
        write(&format!("UPDATE t SET v = {n} WHERE n IN (1, 3000, {n})")).await;
    }
    for (follower, messages, image_bytes) in &mut told {
        messages.extend(follower.ask(1).await);
        assert_eq!(transactions(messages, db), UPDATES);
        *image_bytes = follower.received - *image_bytes;
        // Ignore `Voters` messages. They come with the first heartbeat, whose timing varies.
        messages.retain(|message| !matches!(message, SourceMessage::Voters { .. }));
    }
    let [(_, plainly, plain_bytes), (_, packed, packed_bytes)] = &told[..] else {
        unreachable!("two followers")
    };
    assert!(plainly == packed, "they were told different things");
    assert!(
        packed_bytes * 5 < *plain_bytes,
        "{packed_bytes} of {plain_bytes}"
    );
    drop(told);
    server.abort();
    primary.stop().await;
}

/// Without heartbeats the replica would disconnect, and the large message would be rebuilt for every new connection.
#[test]
fn heartbeats_go_on_while_a_large_transaction_waits_for_a_thread() {
    const THREADS: usize = 8;
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.enable_all().max_blocking_threads(THREADS);
    runtime.build().unwrap().block_on(async {
        let directory = TempDir::new().unwrap();
        let primary = start(directory.path()).await;
        let database = create(&primary, "shop").await;
        let write = async |sql: &str| run(&primary, request(database, sql, &[])).await.unwrap();
        let position = Some(write("CREATE TABLE t(v)").await.bookmark.claimed());
        write(&format!("INSERT INTO t VALUES (zeroblob({ROW_BYTES}))")).await;
        let (address, server) = serve(&primary).await;
        // Connect once before blocking the threads: a replica's first welcome needs a thread to record the replica.
        Follower::connect(address, 9, "")
            .await
            .until(is_heartbeat)
            .await;

        let busy = [(); THREADS].map(|()| {
            let (held, released) = std::sync::mpsc::channel::<()>();
            tokio::task::spawn_blocking(move || released.recv());
            held
        });
        let mut follower = Follower::connect(address, 9, "").await;
        let follow = ReplicaMessage::Follow {
            database: LocalId::first(database),
            position,
        };
        follower.say(follow).await;
        for _ in 0..4 {
            let before = follower.until(is_heartbeat).await;
            assert_eq!(transactions(&before, database), 0);
        }
        drop(busy);
        assert_eq!(transactions(&follower.ask(1).await, database), 1);

        server.abort();
        primary.stop().await;
    });
}

/// A proxy's keep-alive pings must not end the stream. But a message that was corrupted into a ping must, or it would be lost.
#[tokio::test(flavor = "multi_thread")]
async fn ping_is_answered_and_a_message_that_became_one_ends_the_stream() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let (address, server) = serve(&primary).await;
    let mut follower = Follower::connect(address, 9, "").await;
    let alive = Bytes::from_static(b"alive?");
    let ping = Message::Ping(alive.clone());
    follower.socket.send(ping).await.unwrap();
    let pong = Message::Pong(alive);
    let answered = async { while follower.socket.next().await.unwrap().unwrap() != pong {} };
    tokio::time::timeout(PATIENCE, answered).await.unwrap();
    follower.ask(1).await;

    let message = ReplicaMessage::Ask { stamp: 2 }.encode();
    follower.socket.send(Message::Ping(message)).await.unwrap();
    let ended = async { while let Some(Ok(_)) = follower.socket.next().await {} };
    tokio::time::timeout(PATIENCE, ended).await.unwrap();
    server.abort();
    primary.stop().await;
}
