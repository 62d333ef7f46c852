//! A mock of the primary's side of the replication stream, which a test can control.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use tidemark_catalogue::first_schema;
use tidemark_catalogue::settings::{BOOKMARK_KEY, PRIMARY_REGION};
use tidemark_engine::{
    CheckpointMode, Control, Database, Opened, Options, Owner, Stamp, page_hash,
};
use tidemark_host::{DiskPath, TempDir};
use tidemark_net::Packer;
use tidemark_protocol::headers::{HOLDS, SOURCE, STREAM};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{
    Bookmark, BookmarkKey, Feature, LocalId, NodeId, PAGE_SIZE, PageNo, Position, Seq, Statement,
    Term, Transaction, Value,
};
use tidemark_replication::stream::{
    HeldState, Introduction, Lineage, PAGES_PER_MESSAGE_MAX, PagesBuilder, Parent, ReplicaMessage,
    SourceMessage,
};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::server::{Request, Response};
use tokio_tungstenite::tungstenite::http::HeaderValue;
use tokio_util::sync::CancellationToken;

use crate::world::PATIENCE;

pub const HEARTBEAT: Duration = Duration::from_millis(50);
pub const SECRET: &str = "the cluster's secret";
pub const KEY: BookmarkKey = BookmarkKey::new([7; 16]);

/// A scripted source. Lives until it is dropped; its databases stay with it when it is not serving.
pub struct Source {
    directory: TempDir,
    state: Arc<Mutex<State>>,
    serving: Option<(SocketAddr, CancellationToken)>,
}

pub struct State {
    databases: HashMap<LocalId, Origin>,
    connections: HashMap<u64, Connection>,
    next_connection: u64,
    key: BookmarkKey,
    pub node: NodeId,
    pub term: Term,
    /// Whether the source identifies itself in the handshake. Earlier versions do not.
    pub introduces: bool,
    /// If set, the source presents itself as a parent replica.
    pub parent: Option<Parent>,
    /// Whether committed transactions are shipped.
    pub shipping: bool,
    /// Whether the source sends heartbeats and answers freshness probes.
    pub beating: bool,
    /// Whether freshness probes are supported. Their answers follow the shipped transactions, as at a real source.
    pub asks: bool,
    /// The delay of every message to the replica.
    pub latency: Duration,
    /// If set, each image stalls after this many pages.
    pub image_pages_max: Option<usize>,
    /// Whether images are held back after their first message. Freshness probes are still answered, as by a real source.
    pub holding_images: bool,
    /// A fault to inject into the next transaction message.
    pub tamper: Option<Tamper>,
    /// A fault to inject into the next compressed message.
    pub spoil: Option<PackedFault>,
    /// The payload of a WebSocket ping to send with each heartbeat, as a proxy might.
    pub ping: Option<Bytes>,
    /// A record of the messages received from the replica.
    pub seen: Seen,
}

/// A fault in a compressed message.
#[derive(Clone, Copy, Debug)]
pub enum PackedFault {
    /// A compressed byte is flipped before the envelope's checksum is computed.
    Flip,
    /// The message is dropped, although later ones depend on it.
    Lose,
    /// The message is compressed twice.
    Nest,
    /// The declared uncompressed length is too small.
    Shorten,
}

/// Damage to a message.
#[derive(Clone, Copy, Debug)]
pub enum Tamper {
    /// A byte flips.
    Flip,
    /// The message carries this term.
    Term(Term),
    /// The message is dropped.
    Lose,
    /// The message is well-formed, but its pages do not match its checksum.
    OtherContent,
}

#[derive(Default, Debug)]
pub struct Seen {
    pub hellos: Vec<(NodeId, Term)>,
    pub follows: Vec<(LocalId, Option<Position>)>,
    pub unfollows: Vec<LocalId>,
    pub hashes: Vec<(LocalId, usize)>,
    pub pages_sent: usize,
    pub applied: HashMap<LocalId, Position>,
    pub echoes: usize,
    /// Number of freshness probes answered.
    pub answered: usize,
    pub pongs: usize,
}

struct Origin {
    owner: Owner,
    database: Arc<Database>,
    history: Vec<Transaction>,
}

struct Connection {
    out: mpsc::UnboundedSender<(Instant, Bytes)>,
    /// The stamp of the newest freshness probe.
    asked: Option<u64>,
    /// Per database followed: the next transaction of the history to ship.
    following: HashMap<LocalId, usize>,
    hashes: HashMap<LocalId, Vec<u64>>,
    /// For each held image: its database, its unsent messages, and the next transaction to ship after it.
    held: Vec<(LocalId, Vec<Bytes>, usize)>,
    end: CancellationToken,
}

impl Connection {
    fn send(&self, bytes: Bytes) {
        let _ = self.out.send((Instant::now(), bytes)); // the connection may have ended
    }
}

impl Source {
    /// A source whose catalogue lists nothing.
    pub fn new() -> Self {
        Self::with_key(7)
    }

    /// Like [`Source::new`], for the cluster whose key has this byte sixteen times.
    pub fn with_key(byte: u8) -> Self {
        let source = Self {
            directory: TempDir::new().unwrap(),
            state: Arc::new(Mutex::new(State {
                databases: HashMap::new(),
                connections: HashMap::new(),
                next_connection: 0,
                key: BookmarkKey::new([byte; 16]),
                node: NodeId(1),
                term: Term(1),
                introduces: true,
                parent: None,
                shipping: true,
                beating: true,
                asks: true,
                latency: Duration::ZERO,
                image_pages_max: None,
                holding_images: false,
                tamper: None,
                spoil: None,
                ping: None,
                seen: Seen::default(),
            })),
            serving: None,
        };
        source.open(LocalId::CATALOGUE);
        source.write(LocalId::CATALOGUE, &first_schema());
        let setting = "INSERT INTO settings VALUES (?, ?)";
        let key = vec![
            Value::Text(BOOKMARK_KEY.into()),
            Value::Blob(vec![byte; 16]),
        ];
        source.write_with(LocalId::CATALOGUE, setting, key);
        let region = vec![
            Value::Text(PRIMARY_REGION.into()),
            Value::Text("WEUR".into()),
        ];
        source.write_with(LocalId::CATALOGUE, setting, region);
        source
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.serving.as_ref().expect("serving").0)
    }

    /// Listens, on the same port as before if it listened before.
    pub async fn serve(&mut self) {
        let address = self
            .serving
            .take()
            .map_or("127.0.0.1:0".parse().unwrap(), |(old, stop)| {
                stop.cancel();
                old
            });
        let started = Instant::now();
        let listener = loop {
            // The previous listener may not have released the port yet.
            match TcpListener::bind(address).await {
                Ok(listener) => break listener,
                Err(error) => assert!(started.elapsed() < PATIENCE, "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        };
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        tokio::spawn(accept(listener, Arc::clone(&self.state), stop.clone()));
        self.serving = Some((address, stop));
    }

    /// Stops listening and closes all connections.
    pub fn silence(&mut self) {
        if let Some((_, stop)) = &self.serving {
            stop.cancel();
        }
        self.hang_up();
    }

    /// Ends all connections.
    pub fn hang_up(&self) {
        let mut state = self.state();
        for (_, connection) in state.connections.drain() {
            connection.end.cancel();
        }
    }

    /// Makes a database that the catalogue does not list.
    pub fn open(&self, id: LocalId) {
        let directory = self.directory_of(id);
        std::fs::create_dir_all(&directory).unwrap();
        let Opened { database, owner } =
            Database::open(&directory, id, &Options::default()).unwrap();
        let origin = Origin {
            owner,
            database,
            history: Vec::new(),
        };
        self.state().databases.insert(id, origin);
    }

    pub fn directory_of(&self, id: LocalId) -> DiskPath {
        self.directory.path().join(id.to_string())
    }

    /// Makes a database and lists it.
    pub fn create(&self, id: LocalId, name: &str) {
        self.open(id);
        self.list(id, name);
    }

    /// Lists a database in the catalogue.
    pub fn list(&self, id: LocalId, name: &str) {
        let row = "INSERT INTO databases VALUES (?, ?, '2026-01-01T00:00:00.000Z', NULL, NULL, 1)";
        let params = vec![Value::Text(id.to_string()), Value::Text(name.into())];
        self.write_with(LocalId::CATALOGUE, row, params);
    }

    /// Ships no more of a database that the catalogue still lists.
    pub fn drop_database(&self, database: LocalId) {
        let mut state = self.state();
        state.databases.remove(&database);
        for connection in state.connections.values_mut() {
            connection.following.remove(&database);
            connection.send(SourceMessage::Dropped { database }.encode());
        }
    }

    /// Deletes a database from the catalogue.
    pub fn delete(&self, id: LocalId) {
        let sql = "DELETE FROM databases WHERE uuid = ?";
        self.write_with(LocalId::CATALOGUE, sql, vec![Value::Text(id.to_string())]);
    }

    /// Commits and ships one transaction. Returns the position it leads to.
    pub fn write(&self, id: LocalId, sql: &str) -> Position {
        self.write_with(id, sql, Vec::new())
    }

    pub fn write_with(&self, id: LocalId, sql: &str, params: Vec<Value>) -> Position {
        let mut state = self.state();
        let origin = state.databases.get_mut(&id).expect("the database exists");
        let statement = Statement {
            sql: sql.to_owned(),
            params,
        };
        let stamp = Stamp {
            request: None,
            proposed_at_ms: 0,
            after: Seq::ZERO,
        };
        let control = Control::until(Instant::now() + Duration::from_secs(10));
        let mut sink = tidemark_protocol::render::RowCollector::default();
        let transaction = origin
            .owner
            .execute(&[statement], &stamp, &control, &mut sink)
            .expect("the statement runs")
            .expect("the statement writes");
        let next = transaction.header().next;
        origin.owner.apply_pending(next.seq).unwrap();
        origin.history.push(transaction);
        state.ship();
        next
    }

    pub fn position(&self, id: LocalId) -> Position {
        self.state().databases[&id]
            .owner
            .position()
            .expect("identified")
    }

    pub fn bookmark(&self, id: LocalId) -> Bookmark {
        Bookmark::issue_local(&KEY, id, self.position(id))
    }

    pub fn page_count(&self, id: LocalId) -> usize {
        self.state().databases[&id]
            .database
            .snapshot()
            .unwrap()
            .page_count() as usize
    }

    /// Ships what was held back.
    pub fn resume(&self) {
        let mut state = self.state();
        state.shipping = true;
        state.ship();
    }

    /// Ships one held back transaction of each database.
    pub fn trickle(&self) {
        self.state().ship_up_to(1);
    }

    /// Sends what is left of images that were held.
    pub fn release_images(&self) {
        let mut state = self.state();
        state.holding_images = false;
        for connection in state.connections.values_mut() {
            for (id, rest, next) in std::mem::take(&mut connection.held) {
                rest.into_iter()
                    .for_each(|message| connection.send(message));
                connection.following.insert(id, next);
            }
        }
        state.ship();
    }

    /// Holds transactions back.
    pub fn pause(&self) {
        self.state().shipping = false;
    }

    /// Discards all stored transactions, so that a copy that is behind needs an image.
    pub fn forget(&self) {
        let mut state = self.state();
        for origin in state.databases.values_mut() {
            origin.history.clear();
        }
        // The connection of a replica that has just stopped may still be here.
        for connection in state.connections.values_mut() {
            connection.following.values_mut().for_each(|next| *next = 0);
        }
    }

    /// Discards the transactions of one database, which no replica follows yet.
    pub fn forget_of(&self, id: LocalId) {
        self.state().databases.get_mut(&id).unwrap().history.clear();
    }

    /// Checkpoints the database, and returns the bytes of its file.
    pub fn file(&self, id: LocalId) -> Vec<u8> {
        let mut state = self.state();
        let origin = state.databases.get_mut(&id).unwrap();
        origin.owner.checkpoint(CheckpointMode::Truncate).unwrap();
        std::fs::read(self.directory_of(id).join("main.db")).unwrap()
    }

    pub fn send(&self, message: &SourceMessage) {
        for connection in self.state().connections.values() {
            connection.send(message.encode());
        }
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.silence();
    }
}

impl State {
    fn introduction(&self, holds: Option<HeldState>) -> Option<Introduction> {
        let catalogue = &self.databases[&LocalId::CATALOGUE];
        let next = next_after(catalogue, holds.map(|holds| holds.catalogue));
        self.introduces.then(|| Introduction {
            cluster: self.key.cluster(),
            term: self.term,
            epoch: catalogue.owner.position().unwrap().epoch,
            catalogue: next.map_or(Lineage::Unknown, |_| Lineage::Contains),
            cell: CellId::HOME,
            parent: self.parent,
        })
    }

    /// Ships what the connections have not got yet.
    fn ship(&mut self) {
        if !self.shipping {
            return;
        }
        self.ship_up_to(usize::MAX);
        if !self.beating {
            return;
        }
        let term = self.term;
        for connection in self.connections.values_mut() {
            if let Some(stamp) = connection.asked.take() {
                connection.send(SourceMessage::Current { stamp, term }.encode());
                self.seen.answered += 1;
            }
        }
    }

    /// Ships at most `count` transactions of each database.
    fn ship_up_to(&mut self, count: usize) {
        let State {
            databases,
            connections,
            term,
            tamper,
            ..
        } = self;
        for connection in connections.values_mut() {
            for (id, next) in &mut connection.following {
                let history = &databases[id].history;
                let end = history.len().min(next.saturating_add(count));
                for transaction in &history[*next..end] {
                    if let Some(bytes) = message(*term, transaction, tamper.take()) {
                        let _ = connection.out.send((Instant::now(), bytes));
                    }
                }
                *next = end;
            }
        }
    }

    fn handle(&mut self, number: u64, message: ReplicaMessage) {
        let Some(connection) = self.connections.get_mut(&number) else {
            return;
        };
        match message {
            ReplicaMessage::Hello { node, term, .. } => self.seen.hellos.push((node, term)),
            ReplicaMessage::Follow { database, position } => {
                self.seen.follows.push((database, position));
                let Some(origin) = self.databases.get(&database) else {
                    connection.send(SourceMessage::Dropped { database }.encode());
                    return;
                };
                match next_after(origin, position) {
                    Some(next) => {
                        connection.following.insert(database, next);
                    }
                    None => {
                        connection.send(SourceMessage::NeedHashes { database }.encode());
                    }
                }
                self.ship();
            }
            ReplicaMessage::Unfollow { database } => {
                self.seen.unfollows.push(database);
                connection.following.remove(&database);
            }
            ReplicaMessage::Hashes {
                database,
                first,
                last,
                hashes,
            } => {
                let all = connection.hashes.entry(database).or_default();
                assert_eq!(first.0 as usize, all.len() + 1);
                all.extend(hashes);
                if last {
                    let hashes = connection.hashes.remove(&database).unwrap();
                    self.seen.hashes.push((database, hashes.len()));
                    self.send_image(number, database, &hashes);
                }
            }
            ReplicaMessage::Applied { confirmations } => self.seen.applied.extend(confirmations),
            ReplicaMessage::Echo { .. } => self.seen.echoes += 1,
            ReplicaMessage::Children { .. } => panic!("this source takes no list of children"),
            ReplicaMessage::Ask { stamp } => {
                assert!(self.asks, "asked without being told that it may");
                connection.asked = Some(stamp);
                self.ship();
            }
        }
    }

    fn send_image(&mut self, number: u64, database: LocalId, hashes: &[u64]) {
        let connection = self.connections.get_mut(&number).unwrap();
        let origin = &self.databases[&database];
        let mut snapshot = origin.database.snapshot().unwrap();
        let position = snapshot.position();
        let page_count = snapshot.page_count();
        let begin = SourceMessage::ImageBegin {
            database,
            term: self.term,
            position,
            page_count,
        };
        connection.send(begin.encode());
        let mut held = self.holding_images.then(Vec::new);
        let mut send = |message: SourceMessage| match &mut held {
            Some(held) => held.push(message.encode()),
            None => connection.send(message.encode()),
        };
        let mut pages = PagesBuilder::default();
        let mut sent = 0;
        for number in 1..=page_count {
            let mut image = [0; PAGE_SIZE];
            snapshot.page(PageNo(number), &mut image).unwrap();
            let hash = page_hash(PageNo(number), &image);
            if hashes.get(number as usize - 1) == Some(&hash) {
                continue;
            }
            pages.push(PageNo(number), &image);
            sent += 1;
            if pages.len() == PAGES_PER_MESSAGE_MAX.min(4) {
                send(SourceMessage::Pages {
                    database,
                    pages: pages.take(),
                });
            }
            if self.image_pages_max.is_some_and(|max| sent >= max) {
                self.seen.pages_sent += sent;
                return;
            }
        }
        if !pages.is_empty() {
            send(SourceMessage::Pages {
                database,
                pages: pages.take(),
            });
        }
        send(SourceMessage::ImageEnd { database });
        self.seen.pages_sent += sent;
        let next = next_after(origin, Some(position)).expect("the newest state");
        match held {
            Some(held) => connection.held.push((database, held, next)),
            None => drop(connection.following.insert(database, next)),
        }
        self.ship();
    }
}

/// The index in the history of the transaction after `position`, or `None` if the history cannot continue from there.
fn next_after(origin: &Origin, position: Option<Position>) -> Option<usize> {
    let position = position?;
    if origin.owner.position() == Some(position) {
        return Some(origin.history.len());
    }
    origin
        .history
        .iter()
        .position(|transaction| transaction.header().base == position)
}

fn message(term: Term, transaction: &Transaction, tamper: Option<Tamper>) -> Option<Bytes> {
    let message = |term, transaction: &Transaction| {
        SourceMessage::Transaction {
            term,
            transaction: transaction.clone(),
        }
        .encode()
    };
    Some(match tamper {
        None => message(term, transaction),
        Some(Tamper::Lose) => return None,
        Some(Tamper::Term(term)) => message(term, transaction),
        Some(Tamper::Flip) => {
            let mut bytes = message(term, transaction).to_vec();
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            bytes.into()
        }
        Some(Tamper::OtherContent) => {
            let mut builder = tidemark_protocol::TransactionBuilder::new();
            for (page, image) in transaction.pages() {
                let mut image = *image;
                image[PAGE_SIZE - 1] ^= 1;
                builder.push(page, &image);
            }
            message(term, &builder.finish(*transaction.header(), &[]).unwrap())
        }
    })
}

async fn accept(listener: TcpListener, state: Arc<Mutex<State>>, stop: CancellationToken) {
    loop {
        let stream = tokio::select! {
            accepted = listener.accept() => accepted.unwrap().0,
            () = stop.cancelled() => return,
        };
        tokio::spawn(connection(stream, Arc::clone(&state)));
    }
}

/// Messages of at least this size are compressed, if the replica supports that.
const PACKED_BYTES_MIN: usize = 256;

fn packed(packer: &mut Packer, message: &Bytes, spoil: Option<PackedFault>) -> Option<Bytes> {
    let mut pack = |message: &Bytes, fewer: u32| {
        let message_bytes = u32::try_from(message.len()).unwrap() - fewer;
        let mut packed = packer.pack(message).unwrap();
        if let Some(PackedFault::Flip) = spoil {
            let middle = packed.len() / 2;
            packed[middle] ^= 1;
        }
        let packed = packed.into();
        SourceMessage::Packed {
            message_bytes,
            packed,
        }
        .encode()
    };
    match spoil {
        None | Some(PackedFault::Flip) => Some(pack(message, 0)),
        Some(PackedFault::Lose) => {
            pack(message, 0);
            None
        }
        Some(PackedFault::Nest) => {
            let inner = pack(message, 0);
            Some(pack(&inner, 0))
        }
        Some(PackedFault::Shorten) => Some(pack(message, 1)),
    }
}

async fn connection(stream: tokio::net::TcpStream, state: Arc<Mutex<State>>) {
    let asks = state.lock().asks;
    let mut packer = None;
    #[allow(clippy::result_large_err)]
    let check = |request: &Request, mut response: Response| {
        if asks {
            let understood = HeaderValue::from_static("asks");
            response.headers_mut().insert(STREAM, understood);
        }
        let holds = request.headers().get(HOLDS);
        let holds = holds.map(|holds| HeldState::parse(holds.as_bytes()).unwrap());
        if let Some(introduction) = state.lock().introduction(holds) {
            let introduction = HeaderValue::try_from(introduction.text()).unwrap();
            response.headers_mut().insert(SOURCE, introduction);
        }
        assert_eq!(request.uri().path(), "/tidemark/v1/stream");
        let words = request.headers()[STREAM].to_str().unwrap();
        packer = Feature::Compression
            .is_in(words)
            .then(|| Packer::new().unwrap());
        let authorization = request.headers()["authorization"].to_str().unwrap();
        assert_eq!(authorization, format!("Bearer {SECRET}"));
        Ok(response)
    };
    let Ok(mut socket) = tokio_tungstenite::accept_hdr_async(stream, check).await else {
        return;
    };
    let Some(Ok(Message::Binary(hello))) = socket.next().await else {
        return;
    };
    let hello = ReplicaMessage::decode(&hello).unwrap();
    let (out, mut outgoing) = mpsc::unbounded_channel();
    let end = CancellationToken::new();
    let number = {
        let mut state = state.lock();
        state.next_connection += 1;
        let number = state.next_connection;
        let welcome = SourceMessage::Welcome {
            node: state.node,
            term: state.term,
            region: "WEUR".parse().unwrap(),
            heartbeat_ms: u32::try_from(HEARTBEAT.as_millis()).unwrap(),
        };
        let connection = Connection {
            out,
            asked: None,
            following: HashMap::new(),
            hashes: HashMap::new(),
            held: Vec::new(),
            end: end.clone(),
        };
        connection.send(welcome.encode());
        state.connections.insert(number, connection);
        state.handle(number, hello);
        number
    };
    let mut beat = tokio::time::interval(HEARTBEAT);
    let mut leaving: Option<(Instant, Bytes)> = None;
    loop {
        let due = leaving.as_ref().map(|(since, _)| {
            let latency = state.lock().latency;
            (*since + latency).into()
        });
        tokio::select! {
            first = outgoing.recv(), if leaving.is_none() => {
                let Some(first) = first else { return };
                leaving = Some(first);
            }
            () = tokio::time::sleep_until(due.unwrap_or_else(tokio::time::Instant::now)), if due.is_some() => {
                let (_, mut bytes) = leaving.take().expect("it is due");
                if let Some(packer) = packer.as_mut().filter(|_| bytes.len() >= PACKED_BYTES_MIN) {
                    let spoil = state.lock().spoil.take();
                    let Some(packed) = packed(packer, &bytes, spoil) else { continue };
                    bytes = packed;
                }
                if socket.send(Message::Binary(bytes)).await.is_err() { return }
            }
            message = socket.next() => match message {
                Some(Ok(Message::Binary(bytes))) => {
                    let message = ReplicaMessage::decode(&bytes).unwrap();
                    state.lock().handle(number, message);
                }
                Some(Ok(Message::Pong(_))) => state.lock().seen.pongs += 1,
                Some(Ok(_)) => {}
                Some(Err(_)) | None => break,
            },
            _ = beat.tick() => {
                let ping = {
                    let state = state.lock();
                    let message = SourceMessage::Heartbeat { stamp: 1, term: state.term };
                    let connection = state.connections.get(&number);
                    if let Some(connection) = connection.filter(|_| state.beating) {
                        connection.send(message.encode());
                    }
                    state.ping.clone()
                };
                if let Some(ping) = ping
                    && socket.send(Message::Ping(ping)).await.is_err()
                {
                    return;
                }
            }
            () = end.cancelled() => return,
        }
    }
    state.lock().connections.remove(&number);
}

/// Copies a node's files in their current state, as a crash would leave them.
pub fn copy_tree(from: &DiskPath, to: &DiskPath) {
    std::fs::create_dir_all(to).unwrap();
    for from in from.list().unwrap() {
        let to = to.join(from.name());
        if from.is_dir() {
            copy_tree(&from, &to);
        } else if let Err(error) = std::fs::copy(&from, &to) {
            // The running node may have renamed the file.
            assert_eq!(error.kind(), std::io::ErrorKind::NotFound, "{to:?}");
        }
    }
}
