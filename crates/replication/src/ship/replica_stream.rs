//! One replica's connection: its requests in, what it is behind of out.
//!
//! A single task owns the connection. It loops: take what the replica says, or news of a commit, or a
//! heartbeat's turn, or a piece of an image; then send what each database with news has to send.
//!
//! ```text
//! confirmed <= sent <= newest in memory             (per database)
//! ```
//!
//! A replica that asks whether it has everything is answered in three steps ([`Question`]): consensus confirms by
//! the lease that this node leads, after which whatever was committed before is in memory and marked as news;
//! what of that is not sent yet is sent; then the answer goes out. One question at a time: the next one that is
//! looked at is the newest. Databases of which an image is awaited are left out: the replica takes no answer for
//! them to a question that it put before the image had ended.

use std::collections::{HashMap, HashSet, VecDeque};
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::{CloseFrame, Message, WebSocket};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{SplitSink, SplitStream};
use tidemark_host::wait_on;
use tidemark_net::Admitted;
use tidemark_protocol::{DatabaseId, NodeId, Position, Term};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::Shipper;
use super::error::{PATIENCE, ShipError};
use super::image::{HashesInProgress, send_image};
use super::sender::{Heartbeats, Sender};
use crate::feed::{After, Subscriber};
use crate::stream::{
    CLOSE_LACKS, Lineage, ReplicaMessage, SourceMessage, VOTER_URL_BYTES_MAX,
    VOTERS_PER_MESSAGE_MAX, begins_message,
};

/// Bytes sent of one database before another gets its turn.
const TURN_BYTES_MAX: usize = 1 << 20;
/// Messages of an image made ahead of the connection.
const IMAGE_MESSAGES_AHEAD: usize = 4;
/// Messages of a replica read ahead of being handled.
const MESSAGES_AHEAD: usize = 64;
/// Time for consensus to confirm the lease.
const CONFIRM_WAIT: Duration = Duration::from_secs(1);
/// Time for a replica to close its side of a stream.
const CLOSE_WAIT: Duration = Duration::from_secs(2);
/// Heartbeats without a word from the replica after which it is taken for gone. Not only echoes count: one whose disk is busy
/// reads nothing, and goes on asking.
const UNANSWERED_MAX: u32 = 20;

/// What a replica says about itself when it asks for the stream.
#[derive(Debug)]
pub(crate) struct Request {
    /// By the cluster secret.
    pub(crate) admitted: Admitted,
    /// Where it says that it is reached.
    pub(crate) url: Option<String>,
    /// Whether it wants to know who votes.
    pub(crate) wants_voters: bool,
    /// Whether larger messages are to come packed.
    pub(crate) packed: bool,
}

/// Serves one replica until either side has enough.
pub(crate) async fn serve(shipper: Arc<Shipper>, request: Request, socket: WebSocket) {
    let (sink, stream) = socket.split();
    let (messages, inbox) = mpsc::channel(MESSAGES_AHEAD);
    // Reading has a task of its own, so that a large send never keeps echoes from being read.
    let reading = tokio::spawn(read(stream, messages));
    let result = ReplicaStream::begin(&shipper, &request, sink, inbox).await;
    let (node, error) = match result {
        Ok(session) => {
            let node = session.subscriber.node();
            (Some(node), session.run(request.admitted).await)
        }
        Err(error) => (None, error),
    };
    reading.abort();
    if !shipper.stop.is_cancelled() {
        tracing::info!(replica = ?node, %error, "replica stream ended");
    }
}

async fn read(
    mut stream: SplitStream<WebSocket>,
    to: mpsc::Sender<Result<ReplicaMessage, ShipError>>,
) {
    while let Some(message) = stream.next().await {
        let result = match message {
            Ok(Message::Binary(bytes)) => ReplicaMessage::decode(&bytes).map_err(Into::into),
            Ok(Message::Close(_)) => Err(ShipError::Closed),
            // Of a proxy on the way. The socket answers pings.
            Ok(Message::Ping(bytes) | Message::Pong(bytes)) if !begins_message(&bytes) => continue,
            // No replica sends one: it may be a message whose kind was damaged.
            Ok(Message::Text(_) | Message::Ping(_) | Message::Pong(_)) => Err(ShipError::Frame),
            Err(error) => Err(ShipError::Connection(error.to_string())),
        };
        // Questions come all the time, also while a large message leaves. They leave room for the rest, or the replica's way out
        // would be blocked.
        if matches!(result, Ok(ReplicaMessage::Ask { .. })) && to.capacity() <= MESSAGES_AHEAD / 2 {
            continue;
        }
        let ended = result.is_err();
        if to.send(result).await.is_err() || ended {
            return;
        }
    }
}

/// How far one database has been sent.
#[derive(Debug)]
enum Sent {
    /// Everything up to here.
    UpTo(Position),
    /// Nothing that counts: the replica's page hashes are awaited, or its image is on the way.
    Image,
}

/// How far the answer to a replica's question is.
enum Question<'a> {
    /// Consensus is asked whether this node leads.
    Confirming(u64, BoxFuture<'a, bool>),
    /// These are to be sent up to here first.
    Sending(u64, HashMap<DatabaseId, Position>),
}

struct ReplicaStream<'a> {
    shipper: &'a Arc<Shipper>,
    sender: Sender,
    inbox: mpsc::Receiver<Result<ReplicaMessage, ShipError>>,
    subscriber: Arc<Subscriber>,
    term: Term,
    sent: HashMap<DatabaseId, Sent>,
    hashes: HashesInProgress,
    /// Images to be made, one at a time.
    images: VecDeque<(DatabaseId, Vec<u64>)>,
    /// The image being made, in pieces.
    image: Option<(DatabaseId, mpsc::Receiver<SourceMessage>)>,
    /// Where the image on the way leads.
    image_position: Option<Position>,
    /// The newest question that is not looked at yet.
    asked: Option<u64>,
    question: Option<Question<'a>>,
    /// The voters that the replica was told of, if it wants to know.
    told: Option<Vec<(NodeId, String)>>,
    /// Heartbeats sent since the replica's last message.
    unanswered: u32,
}

impl<'a> ReplicaStream<'a> {
    async fn begin(
        shipper: &'a Arc<Shipper>,
        request: &Request,
        sink: SplitSink<WebSocket, Message>,
        mut inbox: mpsc::Receiver<Result<ReplicaMessage, ShipError>>,
    ) -> Result<Self, ShipError> {
        let hello = timeout(PATIENCE, inbox.recv())
            .await
            .map_err(|_| ShipError::Silent {
                what: "say hello",
                limit: PATIENCE,
            })?
            .ok_or(ShipError::Closed)??;
        let ReplicaMessage::Hello {
            node,
            term: theirs,
            region,
        } = hello
        else {
            return Err(ShipError::NoHello {
                got: format!("{hello:?}"),
            });
        };
        let term = (*shipper.source.term().borrow()).ok_or(ShipError::SteppedDown)?;
        if theirs > term {
            return Err(ShipError::OldTerm { theirs, ours: term });
        }
        tracing::info!(replica = %node, %region, packed = request.packed, "replica connected");
        let threads = Arc::clone(&shipper.threads);
        let metrics = shipper.metrics.clone();
        let heartbeats = Heartbeats::new(term, shipper.config.heartbeat);
        let mut session = Self {
            shipper,
            sender: Sender::new(Box::pin(sink), request.packed, heartbeats, threads, metrics)?,
            inbox,
            subscriber: shipper.feed.subscribe(node, region, request.url.clone()),
            term,
            sent: HashMap::new(),
            hashes: HashesInProgress::default(),
            images: VecDeque::new(),
            image: None,
            image_position: None,
            asked: None,
            question: None,
            told: request.wants_voters.then(Vec::new),
            unanswered: 0,
        };
        let heartbeat_ms = u32::try_from(shipper.config.heartbeat.as_millis()).unwrap_or(u32::MAX);
        session
            .sender
            .send(SourceMessage::Welcome {
                node: shipper.config.node,
                term,
                region: shipper.config.region.clone(),
                heartbeat_ms,
            })
            .await?;
        Ok(session)
    }

    async fn run(mut self, mut admitted: Admitted) -> ShipError {
        let (shipper, term) = (self.shipper, self.term);
        let mut serving = shipper.source.term();
        shipper.metrics.replicas.inc();
        // Also in the middle of a message: heartbeats must not go on for a term that is over.
        let error = tokio::select! {
            biased;
            () = shipper.stop.cancelled() => ShipError::SteppedDown,
            _ = serving.wait_for(|serving| *serving != Some(term)) => ShipError::SteppedDown,
            () = admitted.expelled() => ShipError::Expelled,
            Err(error) = self.work() => error,
        };
        shipper.metrics.replicas.dec();
        let mut why = None;
        if let ShipError::Lacks { database, .. } = &error {
            why = Some(CloseFrame {
                code: CLOSE_LACKS,
                reason: database.to_string().into(),
            });
        }
        self.sender.close(why).await;
        if matches!(error, ShipError::Lacks { .. }) {
            tracing::error!(%error, "a replica has more than this cell");
            // A socket that is closed with unread bytes is reset, and the replica would not learn why.
            let drained = async { while self.inbox.recv().await.is_some() {} };
            let _ = timeout(CLOSE_WAIT, drained).await;
        }
        error
    }

    async fn work(&mut self) -> Result<Infallible, ShipError> {
        let subscriber = Arc::clone(&self.subscriber);
        loop {
            tokio::select! {
                message = self.inbox.recv() => {
                    self.on_message(message.ok_or(ShipError::Closed)??).await?;
                }
                piece = next_piece(&mut self.image) => self.on_image_piece(piece).await?,
                () = subscriber.news() => {}
                leads = confirmed(&mut self.question) => self.on_confirmed(leads),
                () = self.sender.heartbeats.due() => {
                    self.sender.send_heartbeat().await?;
                    self.tell_voters().await?;
                    // Counted, not timed: while a large message leaves, none is sent and none missed.
                    self.unanswered += 1;
                    if self.unanswered > UNANSWERED_MAX {
                        let limit = self.shipper.config.heartbeat * UNANSWERED_MAX;
                        return Err(ShipError::Silent { what: "say anything", limit });
                    }
                }
            }
            self.send_news().await?;
            self.answer_question().await?;
        }
    }

    /// Says who votes, if the follower wants to know it and does not know it yet.
    async fn tell_voters(&mut self) -> Result<(), ShipError> {
        let Some(told) = &mut self.told else {
            return Ok(());
        };
        let voters = self.shipper.source.voters().into_iter();
        // A node that began alone may have no URL.
        let reached = voters.filter(|(_, url)| (1..=VOTER_URL_BYTES_MAX).contains(&url.len()));
        let voters: Vec<_> = reached.take(VOTERS_PER_MESSAGE_MAX).collect();
        if voters != *told {
            told.clone_from(&voters);
            self.sender.send(SourceMessage::Voters { voters }).await?;
        }
        Ok(())
    }

    /// It is known whether this node led when it looked.
    fn on_confirmed(&mut self, leads: bool) {
        let Some(Question::Confirming(stamp, _)) = self.question.take() else {
            return;
        };
        if !leads {
            return; // the replica asks again
        }
        let missing = self.subscriber.fresh().into_iter().filter_map(|database| {
            let newest = self.shipper.feed.newest(database)?;
            Some((database, newest))
        });
        self.question = Some(Question::Sending(stamp, missing.collect()));
    }

    /// Says that everything was sent, if it was, and looks at the next question.
    async fn answer_question(&mut self) -> Result<(), ShipError> {
        if let Some(Question::Sending(stamp, missing)) = &mut self.question {
            // Of what is sent as an image the answer says nothing, as the replica knows from the announcement.
            missing.retain(|database, newest| {
                matches!(self.sent.get(database), Some(Sent::UpTo(at)) if !at.reached(newest))
            });
            if missing.is_empty() {
                let (stamp, term) = (*stamp, self.term);
                self.question = None;
                self.sender
                    .send(SourceMessage::Current { stamp, term })
                    .await?;
            }
        }
        if self.question.is_none()
            && let Some(stamp) = self.asked.take()
        {
            let confirm = self.shipper.source.confirm(self.term, CONFIRM_WAIT);
            self.question = Some(Question::Confirming(stamp, confirm));
        }
        Ok(())
    }

    async fn on_message(&mut self, message: ReplicaMessage) -> Result<(), ShipError> {
        self.unanswered = 0;
        match message {
            ReplicaMessage::Hello { .. } => {}
            ReplicaMessage::Follow { database, position } => {
                self.on_follow(database, position).await?;
            }
            ReplicaMessage::Unfollow { database } => {
                self.sent.remove(&database);
                self.images.retain(|(waiting, _)| *waiting != database);
                self.hashes.forget(database);
                self.subscriber.unfollow(database);
            }
            ReplicaMessage::Hashes {
                database,
                first,
                last,
                hashes,
            } => {
                if let Some(hashes) = self.hashes.add(database, first, last, hashes)? {
                    self.images.push_back((database, hashes));
                    self.next_image();
                }
            }
            ReplicaMessage::Applied { confirmations } => {
                for (database, position) in confirmations {
                    self.subscriber.confirmed(database, position);
                }
            }
            ReplicaMessage::Ask { stamp } => self.asked = Some(stamp),
            ReplicaMessage::Echo { stamp } => {
                if let Some(round_trip) = self.sender.heartbeats.age_of(stamp) {
                    self.subscriber.echoed(round_trip);
                }
            }
        }
        Ok(())
    }

    async fn on_follow(
        &mut self,
        database: DatabaseId,
        position: Option<Position>,
    ) -> Result<(), ShipError> {
        let Shipper {
            jurisdictions,
            config,
            source,
            ..
        } = &**self.shipper;
        let may_leave =
            jurisdictions.may_lie_in(database, self.subscriber.region(), &config.regions);
        if !source.has(database) || !may_leave {
            return self.sender.send(SourceMessage::Dropped { database }).await;
        }
        match position {
            Some(position) => {
                self.check_lineage(database, position).await?;
                self.sent.insert(database, Sent::UpTo(position));
            }
            None => {
                self.sent.insert(database, Sent::Image);
                self.sender
                    .send(SourceMessage::NeedHashes { database })
                    .await?;
            }
        }
        // From here on commits mark it; what came before is found by the position.
        self.subscriber.follow(database, position);
        Ok(())
    }

    /// Ends the session if the replica holds a state that this cell lacks. An image would overwrite the only copy of it.
    async fn check_lineage(
        &mut self,
        database: DatabaseId,
        position: Position,
    ) -> Result<(), ShipError> {
        let shipper = self.shipper;
        let mut lineage = pin!(shipper.lineage(database, position));
        loop {
            tokio::select! {
                biased;
                lineage = &mut lineage => return match lineage {
                    Lineage::Lacks => Err(ShipError::Lacks { database, position }),
                    Lineage::Contains | Lineage::Unknown => Ok(()),
                },
                () = self.sender.heartbeats.due() => self.sender.send_heartbeat().await?,
            }
        }
    }

    /// Sends what the databases with news have to send, a turn each, until there is none.
    async fn send_news(&mut self) -> Result<(), ShipError> {
        let (fresh, dropped) = self.subscriber.take_news();
        for database in dropped {
            self.sent.remove(&database);
            self.sender
                .send(SourceMessage::Dropped { database })
                .await?;
        }
        let mut again = HashSet::new();
        for database in fresh {
            if self.send_turn(database).await? {
                again.insert(database);
            }
        }
        for database in again {
            self.subscriber.mark(database);
        }
        Ok(())
    }

    /// True if there is more.
    async fn send_turn(&mut self, database: DatabaseId) -> Result<bool, ShipError> {
        let Some(Sent::UpTo(position)) = self.sent.get(&database) else {
            return Ok(false);
        };
        match self.shipper.feed.after(database, *position, TURN_BYTES_MAX) {
            After::UpToDate => Ok(false),
            After::Gap => {
                self.sent.insert(database, Sent::Image);
                self.sender
                    .send(SourceMessage::NeedHashes { database })
                    .await?;
                Ok(false)
            }
            After::Transactions(transactions) => {
                for transaction in transactions {
                    let next = transaction.header().next;
                    let bytes = transaction.encoded().len() as u64;
                    let term = self.term;
                    let message = SourceMessage::Transaction { term, transaction };
                    self.sender.feed(message).await?;
                    self.subscriber.sent(database, next);
                    self.sent.insert(database, Sent::UpTo(next));
                    self.shipper.metrics.shipped.inc();
                    self.shipper.metrics.shipped_bytes.inc_by(bytes);
                }
                self.sender.flush().await?;
                Ok(true)
            }
        }
    }

    /// Begins the next image, if none is on the way.
    fn next_image(&mut self) {
        while self.image.is_none() {
            let Some((database, hashes)) = self.images.pop_front() else {
                return;
            };
            if !self.shipper.source.has(database) {
                continue;
            }
            let (pieces, receiver) = mpsc::channel(IMAGE_MESSAGES_AHEAD);
            self.image = Some((database, receiver));
            self.shipper.metrics.images.inc();
            let (shipper, term) = (Arc::clone(self.shipper), self.term);
            // Opening it may take long: a task of its own. Heartbeats tell a replica that the work goes on.
            tokio::spawn(async move {
                // Whatever it fails of, the stream of pieces ends without an end: the replica asks again.
                let Some(open) = shipper.source.open(database).await else {
                    return;
                };
                let threads = Arc::clone(&shipper.threads);
                shipper.threads.run(Box::new(move || {
                    let deliver = |piece: Option<SourceMessage>| {
                        let sent = |piece| wait_on(&*threads, pieces.send(piece)).is_ok();
                        !open.is_leaving() && piece.is_none_or(sent)
                    };
                    if let Err(error) = send_image(open.database(), term, &hashes, deliver) {
                        tracing::error!(%database, %error, "cannot read a state to send");
                    }
                }));
            });
        }
    }

    async fn on_image_piece(&mut self, piece: Option<SourceMessage>) -> Result<(), ShipError> {
        let Some(piece) = piece else {
            let made = self.image.take().map(|(database, _)| database);
            let unfinished = made.filter(|id| matches!(self.sent.get(id), Some(Sent::Image)));
            if let Some(database) = unfinished {
                // Others go on. The replica asks again for what its catalogue still lists.
                tracing::warn!(%database, "no whole state could be read for a replica");
                self.sent.remove(&database);
                self.subscriber.unfollow(database);
                self.sender
                    .send(SourceMessage::Dropped { database })
                    .await?;
            }
            self.next_image();
            return Ok(());
        };
        // Before it is sent, which takes it: if that fails, the session ends.
        if let SourceMessage::ImageBegin { position, .. } = &piece {
            self.image_position = Some(*position);
        } else if let SourceMessage::ImageEnd { database } = &piece {
            let position = self
                .image_position
                .take()
                .expect("an image begins before it ends");
            if let Some(sent) = self.sent.get_mut(database) {
                *sent = Sent::UpTo(position);
                self.subscriber.mark(*database);
            }
        }
        self.sender.send(piece).await
    }
}

/// What consensus says to the question that it was asked.
async fn confirmed(question: &mut Option<Question<'_>>) -> bool {
    match question {
        Some(Question::Confirming(_, confirm)) => confirm.await,
        Some(Question::Sending(..)) | None => std::future::pending().await,
    }
}

async fn next_piece(
    image: &mut Option<(DatabaseId, mpsc::Receiver<SourceMessage>)>,
) -> Option<SourceMessage> {
    match image {
        Some((_, pieces)) => pieces.recv().await,
        None => std::future::pending().await,
    }
}
