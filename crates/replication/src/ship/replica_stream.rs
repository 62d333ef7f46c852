//! The stream to one replica: it handles the replica's requests, and sends what the replica lacks.
//!
//! One task owns the connection. It waits for a message, a commit, the next heartbeat or a piece of an image. After each of these
//! it sends the new transactions of every database that changed.
//!
//! ```text
//! confirmed <= sent <= newest in the feed             (per database)
//! ```
//!
//! A replica's freshness [`Probe`] checks that the replica has every committed transaction. It is answered in three steps:
//!
//! 1. The source confirms that it leads, or a parent replica probes its own source. Everything that was committed before is then in
//!    the feed and marked as changed, unless its subscription has ended.
//! 2. The stream sends those of these transactions that it has not sent yet.
//! 3. The stream sends the answer.
//!
//! One probe is handled at a time, and only the newest waiting probe is kept. The answer skips databases that await an image: for
//! those, the replica ignores probes that it sent before the image ended.

use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::{Message, WebSocket};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{SplitSink, SplitStream};
use tidemark_host::budget::Reservation;
use tidemark_net::{AuthorizedPeer, Packer};
use tidemark_protocol::cluster::KnownReplica;
use tidemark_protocol::node::Revocations;
use tidemark_protocol::{LocalId, NodeId, Position, Term};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::Shipper;
use super::error::{REPLICA_TIMEOUT, ShipError};
use super::images::{ImageEvent, Images};
use super::sender::{Heartbeats, Sender};
use crate::feed::{After, Hold, Subscriber};
use crate::source::Withheld;
use crate::stream::{
    Lineage, ReplicaMessage, Restricted, SourceMessage, VOTER_URL_BYTES_MAX,
    VOTERS_PER_MESSAGE_MAX, begins_message,
};

/// The bytes that are sent of one database before the next one is served.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The capacity of the queue of messages received from a replica.
const QUEUE_CAPACITY: usize = 64;
/// The timeout for registering a new replica with the cell. The replica's timeout for `Welcome` is longer.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(4);
/// Time for a replica to close its side of a stream.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The replica is disconnected after this many heartbeats without any message from it. Heartbeat replies are not required, because a
/// replica with a busy disk stops reading but still sends freshness probes.
const MISSED_HEARTBEATS_MAX: u32 = 20;

/// The parameters of a replica's HTTP request for the stream.
#[derive(Debug)]
pub(crate) struct Request {
    /// The proof that the replica has authenticated with a secret.
    pub(crate) admitted: AuthorizedPeer,
    pub(crate) url: Option<String>,
    pub(crate) wants_voters: bool,
    /// Whether the replica accepts compressed messages.
    pub(crate) packed: bool,
    /// Whether the replica accepts an image's pages before `ImageBegin`.
    pub(crate) resumes: bool,
    /// The permit that a child replica holds while connected. It limits the children that fall back to the leader.
    pub(crate) _orphan: Option<Reservation>,
}

/// Serves one replica until either side ends the stream.
pub(crate) async fn serve(shipper: Arc<Shipper>, request: Request, socket: WebSocket) {
    let (sink, stream) = socket.split();
    let (messages, inbox) = mpsc::channel(QUEUE_CAPACITY);
    // Reading has a task of its own, so that a large send never keeps echoes from being read.
    let reading = tokio::spawn(read(stream, messages));
    let result = ReplicaStream::begin(&shipper, &request, sink, inbox).await;
    let (node, error) = match result {
        Ok(stream) => {
            let node = stream.subscriber.node;
            (Some(node), stream.run(request.admitted).await)
        }
        Err(error) => (None, error),
    };
    reading.abort();
    if !shipper.stop.is_cancelled() {
        tracing::info!(replica = ?node, %error, "replica disconnected");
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
            // Ignore a proxy's keep-alive frames. The WebSocket library answers pings.
            Ok(Message::Ping(bytes) | Message::Pong(bytes)) if !begins_message(&bytes) => continue,
            // Replicas never send these frames, so this may be a binary message with a corrupt frame type.
            Ok(Message::Text(_) | Message::Ping(_) | Message::Pong(_)) => Err(ShipError::Frame),
            Err(error) => Err(ShipError::Connection(error.to_string())),
        };
        // Drop freshness probes when the queue is half full. They keep coming while a large message is sent, and would block the
        // replica's other messages.
        if matches!(result, Ok(ReplicaMessage::Ask { .. })) && to.capacity() <= QUEUE_CAPACITY / 2 {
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
enum SendState {
    /// Everything up to this position was sent.
    UpTo(Position),
    /// The replica's page hashes are awaited, or its image is being sent.
    Image,
}

/// The progress of the answer to a freshness probe, with the probe's stamp.
enum Probe<'a> {
    /// The source is confirming that it leads.
    Confirming(u64, BoxFuture<'a, bool>),
    /// These databases must be sent up to these positions first.
    Sending(u64, HashMap<LocalId, Position>),
}

struct ReplicaStream<'a> {
    shipper: &'a Arc<Shipper>,
    sender: Sender,
    inbox: mpsc::Receiver<Result<ReplicaMessage, ShipError>>,
    subscriber: Arc<Subscriber>,
    term: Term,
    sent: HashMap<LocalId, SendState>,
    images: Images,
    /// Guards that keep a database's transactions in the feed, from the start of its image until the replica has been sent them all.
    holds: HashMap<LocalId, Hold>,
    /// The newest probe that waits to be handled.
    next_probe: Option<Probe<'a>>,
    probe: Option<Probe<'a>>,
    /// The list of voters last sent, or `None` if the replica did not request such lists.
    voters_sent: Option<Vec<(NodeId, String)>>,
    /// The revoked tokens last sent.
    revoked_sent: Revocations,
    restricted_sent: HashMap<LocalId, Restricted>,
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
        let hello = timeout(REPLICA_TIMEOUT, inbox.recv())
            .await
            .map_err(|_| ShipError::Silent {
                what: "say hello",
                limit: REPLICA_TIMEOUT,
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
        let packer = if shipper.is_parent {
            Packer::small
        } else {
            Packer::new
        };
        let packer = request.packed.then(packer).transpose();
        let packer = packer.map_err(ShipError::Pack)?;
        let url = request.url.clone();
        let replica = KnownReplica {
            node,
            region: region.clone(),
            url: url.clone(),
            unlisted: None,
        };
        let mut stream = Self {
            shipper,
            sender: Sender::new(Box::pin(sink), packer, heartbeats, threads, metrics),
            inbox,
            subscriber: shipper.feed.subscribe(node, region, url),
            term,
            sent: HashMap::new(),
            images: Images::new(Arc::clone(shipper), term, request.resumes),
            holds: HashMap::new(),
            next_probe: None,
            probe: None,
            voters_sent: request.wants_voters.then(Vec::new),
            revoked_sent: Revocations::default(),
            restricted_sent: HashMap::new(),
            unanswered: 0,
        };
        if let Err(error) = stream.register_replica(replica).await {
            stream.sender.close(error.close_frame()).await;
            return Err(error);
        }
        let heartbeat_ms = u32::try_from(shipper.config.heartbeat.as_millis()).unwrap_or(u32::MAX);
        stream
            .sender
            .send(SourceMessage::Welcome {
                node: shipper.config.node,
                term,
                region: shipper.config.region.clone(),
                heartbeat_ms,
            })
            .await?;
        Ok(stream)
    }

    /// Waits until the cell has registered a replica. Operators cannot remove it meanwhile, as it already counts as connected.
    fn register_replica(
        &self,
        replica: KnownReplica,
    ) -> impl Future<Output = Result<(), ShipError>> + 'a {
        let (shipper, node) = (self.shipper, replica.node);
        async move {
            let recorded = timeout(REGISTER_TIMEOUT, shipper.source.record_replica(replica)).await;
            recorded.map_err(|_| {
                let error = ShipError::Unrecorded {
                    limit: REGISTER_TIMEOUT,
                };
                tracing::warn!(replica = %node, %error, "a replica must connect again");
                error
            })
        }
    }

    async fn run(mut self, mut admitted: AuthorizedPeer) -> ShipError {
        let (shipper, term) = (self.shipper, self.term);
        let mut serving = shipper.source.term();
        shipper.metrics.replicas.inc();
        // The first three branches end the stream even in mid-message, because heartbeats must stop when the term is over.
        let error = tokio::select! {
            biased;
            () = shipper.stop.cancelled() => ShipError::SteppedDown,
            _ = serving.wait_for(|serving| *serving != Some(term)) => ShipError::SteppedDown,
            () = admitted.revoked() => ShipError::Expelled,
            Err(error) = self.work() => error,
        };
        shipper.metrics.replicas.dec();
        self.sender.close(error.close_frame()).await;
        if matches!(error, ShipError::Lacks { .. }) {
            tracing::error!(%error, "a replica has more than this cell");
            // Drain the socket: closing it with unread bytes resets it, and the replica would not receive the close reason.
            let drained = async { while self.inbox.recv().await.is_some() {} };
            let _ = timeout(CLOSE_TIMEOUT, drained).await;
        }
        error
    }

    async fn work(&mut self) -> Result<!, ShipError> {
        let subscriber = Arc::clone(&self.subscriber);
        loop {
            tokio::select! {
                message = self.inbox.recv() => {
                    self.on_message(message.ok_or(ShipError::Closed)??).await?;
                }
                event = self.images.next() => self.on_image_event(event).await?,
                () = subscriber.wait_for_changes() => {}
                leads = confirmed(&mut self.probe) => self.on_leadership_checked(leads),
                () = self.sender.heartbeats.due() => {
                    self.sender.send_heartbeat().await?;
                    self.send_voters().await?;
                    // The timeout counts heartbeats instead of time, so it pauses while a large message is being sent.
                    self.unanswered += 1;
                    if self.unanswered > MISSED_HEARTBEATS_MAX {
                        let limit = self.shipper.config.heartbeat * MISSED_HEARTBEATS_MAX;
                        return Err(ShipError::Silent { what: "say anything", limit });
                    }
                }
            }
            self.send_changes().await?;
            self.answer_probe().await?;
        }
    }

    /// Sends the list of voters, if the replica requested it and it has changed.
    async fn send_voters(&mut self) -> Result<(), ShipError> {
        let Some(voters_sent) = &mut self.voters_sent else {
            return Ok(());
        };
        let voters = self.shipper.source.voters().into_iter();
        // Skip voters without a usable URL. A node that started as the only voter may have none.
        let reached = voters.filter(|(_, url)| (1..=VOTER_URL_BYTES_MAX).contains(&url.len()));
        let voters: Vec<_> = reached.take(VOTERS_PER_MESSAGE_MAX).collect();
        if voters != *voters_sent {
            voters_sent.clone_from(&voters);
            self.sender.send(SourceMessage::Voters { voters }).await?;
        }
        Ok(())
    }

    /// Sends the revocations and a database's restrictions if they have changed. Call this after choosing the state to send next.
    async fn send_restrictions(&mut self, database: LocalId) -> Result<(), ShipError> {
        let (tokens, restricted) = self.shipper.source.restrictions(database);
        if std::mem::replace(&mut self.revoked_sent, Arc::clone(&tokens)) != tokens {
            self.sender.send(SourceMessage::Revoked { tokens }).await?;
        }
        if let Some(restricted) = restricted
            && self.restricted_sent.insert(database, restricted) != Some(restricted)
        {
            let message = SourceMessage::Restricted {
                database,
                restricted,
            };
            self.sender.send(message).await?;
        }
        Ok(())
    }

    /// Continues a freshness probe once the source's leadership check has finished.
    fn on_leadership_checked(&mut self, leads: bool) {
        let Some(Probe::Confirming(stamp, _)) = self.probe.take() else {
            return;
        };
        if !leads {
            return; // the replica asks again
        }
        let missing = self
            .subscriber
            .changed()
            .into_iter()
            .filter_map(|database| {
                let newest = self.shipper.feed.newest(database)?;
                Some((database, newest))
            });
        self.probe = Some(Probe::Sending(stamp, missing.collect()));
    }

    /// Answers the current probe if everything was sent, and starts on the next one.
    async fn answer_probe(&mut self) -> Result<(), ShipError> {
        if let Some(Probe::Sending(stamp, missing)) = &mut self.probe {
            // The answer does not cover a database that awaits an image. The replica knows which those are.
            missing.retain(|database, newest| {
                matches!(self.sent.get(database), Some(SendState::UpTo(at)) if !at.reached(newest))
            });
            if missing.is_empty() {
                let (stamp, term) = (*stamp, self.term);
                self.probe = None;
                self.sender
                    .send(SourceMessage::Current { stamp, term })
                    .await?;
            }
        }
        if self.probe.is_none() {
            self.probe = self.next_probe.take();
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
                self.forget(database);
                self.subscriber.unfollow(database);
                self.shipper.source.unfollow(database);
            }
            ReplicaMessage::Hashes {
                database,
                first,
                last,
                hashes,
            } => {
                self.images.add_hashes(database, first, last, hashes)?;
                if last && matches!(self.sent.get(&database), Some(SendState::Image)) {
                    self.holds
                        .insert(database, self.shipper.feed.hold(database));
                }
            }
            ReplicaMessage::Applied { confirmations } => {
                for (database, position) in confirmations {
                    self.subscriber.confirmed(database, position);
                }
            }
            ReplicaMessage::Ask { stamp } => {
                let confirm = self.shipper.source.confirm(self.term, stamp % 2 == 1);
                self.next_probe = Some(Probe::Confirming(stamp, confirm));
            }
            ReplicaMessage::Children { children } => {
                // Register new children before continuing: the parent takes the reply to its next probe as proof that they are registered.
                for child in self.subscriber.set_children(children) {
                    self.register_replica(child).await?;
                }
            }
            ReplicaMessage::Echo { stamp } => {
                if let Some(round_trip) = self.sender.heartbeats.age_of(stamp) {
                    self.subscriber.set_round_trip(round_trip);
                }
            }
        }
        Ok(())
    }

    async fn on_follow(
        &mut self,
        database: LocalId,
        position: Option<Position>,
    ) -> Result<(), ShipError> {
        // Subscribe before the checks, so that the stream is notified if the database is withheld just after them. From now on
        // commits mark the database as changed; earlier ones are found by the position.
        self.subscriber.follow(database, position);
        let (shipper, region) = (self.shipper, &self.subscriber.region);
        let regions = &shipper.config.regions;
        if !shipper.is_parent
            && !shipper
                .jurisdictions
                .allow_region(database, region, regions)
        {
            return self.withhold(database, Withheld::Dropped).await;
        }
        if let Err(why) = shipper.source.follow(database, position, region) {
            return self.withhold(database, why).await;
        }
        self.forget(database);
        match position {
            Some(position) => {
                if !shipper.is_parent {
                    self.check_lineage(database, position).await?;
                }
                if self.images.prefers_image(database, position) {
                    self.ask_for_hashes(database).await?;
                } else {
                    self.sent.insert(database, SendState::UpTo(position));
                }
            }
            None => self.ask_for_hashes(database).await?,
        }
        Ok(())
    }

    /// Ends the subscription to a database, and sends the reason to the replica.
    async fn withhold(&mut self, database: LocalId, why: Withheld) -> Result<(), ShipError> {
        self.forget(database);
        self.subscriber.unfollow(database);
        let message = match why {
            Withheld::Dropped => SourceMessage::Dropped { database },
            Withheld::NotYet => SourceMessage::NotYet { database },
        };
        self.sender.send(message).await
    }

    /// Stops sending a database, and drops the stream's state for it.
    fn forget(&mut self, database: LocalId) {
        self.sent.remove(&database);
        self.restricted_sent.remove(&database);
        self.images.cancel(database);
        self.holds.remove(&database);
    }

    async fn ask_for_hashes(&mut self, database: LocalId) -> Result<(), ShipError> {
        self.assert_within_jurisdiction(database);
        self.sent.insert(database, SendState::Image);
        self.images.expect(database);
        let message = SourceMessage::NeedHashes { database };
        self.sender.send(message).await
    }

    fn assert_within_jurisdiction(&self, database: LocalId) {
        let (shipper, region) = (self.shipper, &self.subscriber.region);
        debug_assert!(
            !shipper
                .jurisdictions
                .forbids_region(database, region, &shipper.config.regions),
            "pages of database {database} are about to leave for {region}"
        );
    }

    /// Ends the stream if the replica holds a state that this cell lacks. An image would overwrite the only copy of it.
    async fn check_lineage(
        &mut self,
        database: LocalId,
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

    /// Notifies the replica of ended subscriptions, and sends one batch of each changed database.
    async fn send_changes(&mut self) -> Result<(), ShipError> {
        let (changed, withheld) = self.subscriber.take_changes();
        for (database, why) in withheld {
            self.withhold(database, why).await?;
        }
        let mut again = HashSet::new();
        for database in changed {
            if self.send_batch(database).await? {
                again.insert(database);
            }
        }
        for database in again {
            self.subscriber.mark_changed(database);
        }
        Ok(())
    }

    /// Sends the next transactions of a database. Returns whether there may be more.
    async fn send_batch(&mut self, database: LocalId) -> Result<bool, ShipError> {
        let Some(SendState::UpTo(position)) = self.sent.get(&database) else {
            return Ok(false);
        };
        let after = (self.shipper.feed).after(database, *position, BATCH_BYTES_MAX);
        self.send_restrictions(database).await?;
        match after {
            After::UpToDate => {
                self.holds.remove(&database);
                Ok(false)
            }
            After::Gap => {
                self.ask_for_hashes(database).await?;
                Ok(false)
            }
            After::Transactions(transactions) => {
                self.assert_within_jurisdiction(database);
                for transaction in transactions {
                    let next = transaction.header().next;
                    let bytes = transaction.encoded().len() as u64;
                    let term = self.term;
                    let message = SourceMessage::Transaction { term, transaction };
                    self.sender.feed(message).await?;
                    self.subscriber.record_sent(database, next);
                    self.sent.insert(database, SendState::UpTo(next));
                    self.shipper.metrics.shipped.inc();
                    self.shipper.metrics.shipped_bytes.inc_by(bytes);
                }
                self.sender.flush().await?;
                Ok(true)
            }
        }
    }

    async fn on_image_event(&mut self, event: ImageEvent) -> Result<(), ShipError> {
        let message = match event {
            ImageEvent::Message(message) => message,
            ImageEvent::End(database, position) => {
                self.send_restrictions(database).await?;
                self.sent.insert(database, SendState::UpTo(position));
                self.subscriber.mark_changed(database);
                SourceMessage::ImageEnd { database }
            }
            ImageEvent::Failed(database) => {
                // End only this subscription. The replica subscribes again if its catalogue still lists the database.
                tracing::warn!(%database, "no whole state could be read for a replica");
                let why = if self.shipper.is_parent {
                    Withheld::NotYet
                } else {
                    Withheld::Dropped
                };
                return self.withhold(database, why).await;
            }
        };
        self.sender.send(message).await
    }
}

/// Resolves with the source's confirmation, if a probe waits for one.
async fn confirmed(probe: &mut Option<Probe<'_>>) -> bool {
    match probe {
        Some(Probe::Confirming(_, confirm)) => confirm.await,
        Some(Probe::Sending(..)) | None => std::future::pending().await,
    }
}
