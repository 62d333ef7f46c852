//! Maintains the connection to the source (the leader or a parent replica), and reconnects whenever it ends.
//!
//! 1. The client tries several [`Sources`](crate::sources::Sources) until one accepts it ([`search`], [`handshake`]). It rejects a
//!    source of another cluster or an older term, and one that lacks transactions that this replica has ([`mod@check_source`]).
//! 2. After a restore it [sets copies aside](after_restore). It makes a newer term durable. Then every copy sends its position.
//! 3. It decodes each message, checks its term, and puts it into the inbox of its copy. The bytes in all inboxes are bounded. At the
//!    bound the client stops reading, and TCP holds the source back.
//! 4. It sends what the copies put into the [`Outbox`].
//! 5. Any fault ends the connection, but no complete message is lost. While a source is quiet, or answers no freshness probes, the
//!    client tries other nodes. The first that accepts it replaces the source.
//!
//! A child prefers its [`parents`] to the leader.
//!
//! The term is a fence: once the replica has seen a newer one, it applies nothing of an older one, even after a restart.

mod after_restore;
mod ancestry;
mod byte_counter;
mod check_source;
mod decoder;
mod error;
mod handshake;
mod lease_connection;
mod parents;
mod search;
mod source_catalogue;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use tidemark_host::budget::Permit;
use tidemark_host::{Backoff, Environment, Io};
use tidemark_protocol::{LocalId, PAGE_SIZE, Term};
use tidemark_replication::stream::{
    self, CLOSE_LACKS, CLOSE_UNRECORDED, Introduction, SourceMessage,
};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::{self, Message};
use tokio_util::sync::CancellationToken;

use crate::config::BACKOFF_MIN;

pub(crate) use self::after_restore::count_set_aside;
use self::after_restore::set_aside;
use self::ancestry::AncestryClient;
use self::byte_counter::ByteCounter;
use self::decoder::Decoder;
use self::error::ConnectionError;
use self::handshake::OpenStream;
pub(crate) use self::source_catalogue::SCRATCH;
use crate::cell_stream::CellStream;
use crate::copy::set_aside::Restore;
use crate::copy::{Command, DatabaseCopy};
use crate::freshness::PROBE_EVERY;
use crate::outbox::{Outbox, Welcome};
use crate::sabotage;
use crate::sources::Source;
use crate::state::ReplicaState;

/// The number of missed heartbeats after which the connection times out.
const HEARTBEATS_MISSED_MAX: u32 = 3;

/// The task yields after reading this many bytes, so that a long backlog cannot monopolize a Tokio worker.
const YIELD_BYTES: u64 = 256 << 10;

/// A source that sends this much while a probe waits is making progress: its answer is queued behind data on a slow link.
const BUSY_BYTES: u64 = 16 << 10;

type Socket = WebSocketStream<Box<dyn Io>>;

pub(crate) struct StreamClient {
    state: Arc<ReplicaState>,
    stream: Arc<CellStream>,
    environment: Environment,
    connections: u64,
}

enum ConnectionEnd {
    Lost(ConnectionError),
    /// The source had gone quiet or answered no probes, and another node has accepted this replica.
    NewLeader(Box<OpenStream>),
    /// A parent that is preferred over the current source has accepted this replica.
    BetterParent(Box<OpenStream>),
}

/// The timeouts for receiving nothing from the source.
#[derive(Clone, Copy)]
struct IdleTimeouts {
    /// After this time the client also tries other nodes.
    suspect_after: Duration,
    /// After this time the client closes the connection.
    max: Duration,
}

impl IdleTimeouts {
    /// Waits for a message for as long as bytes arrive. Sets `quiet` while none do.
    async fn wait(
        self,
        read: &ByteCounter,
        quiet: &watch::Sender<bool>,
        message: impl Future<Output = Result<SourceMessage, ConnectionError>>,
    ) -> Result<SourceMessage, ConnectionError> {
        let mut message = pin!(message);
        loop {
            if let Ok(message) = read.wait(self.suspect_after, &mut message).await {
                return message;
            }
            quiet.send_replace(true);
            let before = read.total();
            let outcome = timeout(self.max - self.suspect_after, &mut message).await;
            if outcome.is_err() && read.total() == before {
                return Err(ConnectionError::Silent { silence: self.max });
            }
            quiet.send_replace(false);
            if let Ok(message) = outcome {
                return message;
            }
        }
    }
}

impl StreamClient {
    pub(crate) fn new(state: Arc<ReplicaState>, stream: Arc<CellStream>) -> Self {
        Self {
            environment: state.environment.clone(),
            state,
            stream,
            connections: 0,
        }
    }

    /// Replicates from the cell whenever its stream is needed, until `stop`.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let stream = Arc::clone(&self.stream);
        while stop
            .run_until_cancelled(stream.wait_until_needed(true))
            .await
            .is_some()
        {
            tokio::select! {
                never = self.follow_forever() => match never {},
                () = stream.wait_until_needed(false) => {}
                () = stop.cancelled() => return,
            }
        }
    }

    async fn follow_forever(&mut self) -> ! {
        let mut backoff = Backoff::new(BACKOFF_MIN, self.state.config.backoff_max);
        let mut source = self.find_source(Duration::ZERO, &mut backoff).await;
        loop {
            let url = source.source.url.clone();
            source = match self.run_connection(source, &mut backoff).await {
                ConnectionEnd::NewLeader(successor) => {
                    self.state.metrics().disconnect("silent");
                    tracing::warn!(
                        upstream = url,
                        "a source that had gone quiet has a successor"
                    );
                    *successor
                }
                ConnectionEnd::BetterParent(parent) => *parent,
                ConnectionEnd::Lost(error) => {
                    if let ConnectionError::Silent { silence } = &error {
                        self.stream.note_timeout(*silence);
                    }
                    let reason = tidemark_protocol::with_causes(&error);
                    tracing::warn!(upstream = url, reason, "cannot replicate");
                    let pause = self.record_failure(&url, &error, &mut backoff);
                    self.find_source(pause, &mut backoff).await
                }
            };
        }
    }

    /// Runs one connection, from the source's `Welcome` until it ends.
    async fn run_connection(&mut self, opened: OpenStream, backoff: &mut Backoff) -> ConnectionEnd {
        let OpenStream {
            source,
            node,
            region,
            term,
            restore,
            introduction,
            socket,
            mut decoder,
            heartbeat,
            has_probes,
            resumes,
            takes_children,
            grants_leases,
            read,
            written,
        } = opened;
        if let Err(error) = self.accept(&source, term, restore, introduction).await {
            return ConnectionEnd::Lost(error);
        }
        if let Some(voters) = decoder.voters.take() {
            self.stream.sources.set_voters(voters);
        }
        let source = Source {
            node: Some(node),
            ..source
        };
        let slack = self.state.config.silence_slack;
        let silence = IdleTimeouts {
            suspect_after: heartbeat + slack / 2,
            max: heartbeat * HEARTBEATS_MISSED_MAX + slack,
        };
        self.connections += 1;
        let mut outbox = Outbox::new(self.connections);
        outbox.resumes = resumes;
        outbox.takes_children = takes_children;
        outbox.source = introduction.map(|introduction| Welcome {
            introduction,
            node,
            region: region.clone(),
            heartbeat,
        });
        let outbox = Arc::new(outbox);
        match introduction.and_then(|introduction| introduction.parent) {
            Some(parent) => self.stream.sources.follow_parent(&source, parent.leader),
            None => self.stream.sources.follow(&source),
        }
        self.stream.heartbeat.set(Instant::now());
        self.state.notify_connected(&self.stream, &outbox, region);
        if has_probes {
            self.stream.probes.begin(&outbox);
        }
        let _guard = DisconnectGuard {
            state: &self.state,
            stream: &self.stream,
            outbox: &outbox,
        };
        // A child leaves the leader as soon as a parent can serve it, and writes would then wait for its lease.
        let takes_lease = grants_leases && self.state.config.parents.is_empty();
        let (sink, stream) = socket.split();
        let (quiet, is_quiet) = watch::channel(false);
        let unanswered = self.wait_for_probe_timeout(read.clone());
        let probe_timeout = has_probes.then_some(silence.max);
        let successor = self.find_new_leader(&source, is_quiet, read.clone(), probe_timeout);
        // Dropping either half in the middle is safe: the connection ends with it.
        tokio::select! {
            error = self.read((stream, decoder), &outbox, (silence, read, quiet), backoff) => ConnectionEnd::Lost(error),
            error = write(sink, &outbox, silence.max, &written) => ConnectionEnd::Lost(error),
            problem = outbox.broken() => ConnectionEnd::Lost(match outbox.lacking() {
                Some(database) => ConnectionError::Lacks { database },
                None => ConnectionError::Protocol(problem),
            }),
            successor = successor, if !source.is_parent => ConnectionEnd::NewLeader(Box::new(successor)),
            parent = self.find_better_parent(&source) => ConnectionEnd::BetterParent(Box::new(parent)),
            error = unanswered, if source.is_parent => ConnectionEnd::Lost(error),
            never = self.ask(&source) => match never {},
            never = self.hold_lease(&source, introduction), if takes_lease => match never {},
        }
    }

    /// Before anything from this source is applied: sets copies aside after a restore, and persists the epoch and the term.
    async fn accept(
        &self,
        source: &Source,
        term: Term,
        restore: Option<Restore>,
        introduction: Option<Introduction>,
    ) -> Result<(), ConnectionError> {
        check_term(&self.state, &self.stream, term)?;
        if let Some(restore) = restore {
            let ancestry = AncestryClient {
                connector: &*self.environment.connector,
                upstream: &source.upstream,
            };
            let kept = set_aside(&self.state, &self.stream, restore, ancestry).await;
            kept.map_err(ConnectionError::SetAside)?;
        }
        let first = introduction.map(|source| (source.cluster, source.epoch));
        if let Some((cluster, epoch)) = first
            && !self.stream.holds_catalogue
            && self.stream.cluster_file.get() != first
        {
            // Save the cluster and epoch in the cluster file, because this stream has no local catalogue that records them.
            let stream = Arc::clone(&self.stream);
            let saved = self
                .state
                .on_disk_thread(move || stream.cluster_file.save(cluster, epoch));
            saved.await.map_err(ConnectionError::Term)?;
        }
        self.stream.set_disputed(None);
        observe_term(&self.state, &self.stream, term).await
    }

    /// Searches for a new leader whenever the current source goes quiet, because an election ends long before the connection times
    /// out. The search skips the current source, as reconnecting to it would restart any transfer in progress.
    ///
    /// It also searches once the source has answered no probe for `probe_timeout`. A deposed leader may still send heartbeats, but it
    /// cannot confirm that it leads.
    async fn find_new_leader(
        &self,
        source: &Source,
        mut quiet: watch::Receiver<bool>,
        read: ByteCounter,
        probe_timeout: Option<Duration>,
    ) -> OpenStream {
        let sources = &self.stream.sources;
        loop {
            let limit = probe_timeout.unwrap_or_default();
            let is_quiet = tokio::select! {
                biased;
                _ = quiet.wait_for(|quiet| *quiet) => true,
                () = self.probes_unanswered(&read, limit), if probe_timeout.is_some() => false,
            };
            if quiet.has_changed().is_err() || !sources.has_several() {
                // The connection has ended, or there is no other node.
                return std::future::pending().await;
            }
            if is_quiet {
                sources.mark_silent(source);
            } else {
                tracing::info!(
                    upstream = source.url,
                    "the source does not confirm that it leads; asking the other voters"
                );
            }
            let mut answers = self.stream.probes.answers();
            let mut backoff = Backoff::new(BACKOFF_MIN, self.state.config.backoff_max);
            tokio::select! {
                successor = self.search(Duration::ZERO, Some(source), &mut backoff) => return successor,
                _ = quiet.wait_for(|quiet| *quiet != is_quiet) => {}
                _ = answers.changed() => {}
            }
            sources.follow(source);
        }
    }

    /// Resolves when the source has answered no probe for `limit`, and has sent little else in that time.
    async fn probes_unanswered(&self, read: &ByteCounter, limit: Duration) {
        let mut answers = self.stream.probes.answers();
        loop {
            let before = read.total();
            let is_late = timeout(limit, answers.changed()).await.is_err();
            if is_late && read.total() - before < BUSY_BYTES {
                return;
            }
        }
    }

    /// Sends freshness probes at a fixed interval.
    async fn ask(&self, source: &Source) -> ! {
        // A parent holds a child's probe until its own next one. Use another interval, so that some probes measure the bare round trip.
        let every = if source.is_parent {
            PROBE_EVERY * 11 / 10
        } else {
            PROBE_EVERY
        };
        loop {
            self.stream.probes.ask();
            tokio::time::sleep(every).await;
        }
    }

    async fn read(
        &self,
        (mut stream, mut decoder): (SplitStream<Socket>, Decoder),
        outbox: &Arc<Outbox>,
        (silence, read, quiet): (IdleTimeouts, ByteCounter, watch::Sender<bool>),
        backoff: &mut Backoff,
    ) -> ConnectionError {
        let mut yielded_at = 0;
        loop {
            // Time spent waiting for queue space or receiving a large message does not count towards the timeout.
            let message = silence.wait(&read, &quiet, receive(&mut stream)).await;
            let received = match message {
                Ok(message) => self.dispatch(message, &mut decoder, outbox, backoff).await,
                Err(error) => Err(error),
            };
            if let Err(error) = received {
                return error;
            }
            let moved = read.total() + decoder.unpacked_bytes();
            if moved - yielded_at >= YIELD_BYTES {
                yielded_at = moved;
                tokio::task::yield_now().await;
            }
        }
    }

    async fn dispatch(
        &self,
        message: SourceMessage,
        decoder: &mut Decoder,
        outbox: &Arc<Outbox>,
        backoff: &mut Backoff,
    ) -> Result<(), ConnectionError> {
        let message = decoder
            .decompress(message, &*self.environment.threads)
            .await?;
        match message {
            SourceMessage::Transaction { term, transaction } => {
                observe_term(&self.state, &self.stream, term).await?;
                let database = transaction.header().database;
                let permit = self.reserve(transaction.encoded().len()).await;
                self.deliver(database, Command::Transaction(transaction, permit));
            }
            SourceMessage::NeedHashes { database } => self.need_hashes(database, outbox),
            SourceMessage::ImageBegin {
                database,
                term,
                position,
                page_count,
            } => {
                observe_term(&self.state, &self.stream, term).await?;
                self.deliver(database, Command::ImageBegin(position, page_count));
            }
            SourceMessage::Pages { database, pages } => {
                let permit = self.reserve(pages.iter().count() * PAGE_SIZE).await;
                self.deliver(database, Command::Pages(pages, permit));
            }
            SourceMessage::ImageEnd { database } => self.deliver(database, Command::ImageEnd),
            SourceMessage::Dropped { database } => {
                self.state.demand.dropped(database);
                self.state
                    .resources
                    .children
                    .announce_edit(&self.stream, database);
                self.deliver(database, Command::Dropped);
            }
            SourceMessage::NotYet { database } => self.deliver(database, Command::NotYet),
            SourceMessage::Heartbeat { stamp, term } => {
                observe_term(&self.state, &self.stream, term).await?;
                self.stream.heartbeat.set(Instant::now());
                outbox.echo(stamp);
                self.state.resources.children.report(&self.stream, outbox);
                backoff.reset(); // the connection works
            }
            SourceMessage::Current { stamp, term } => {
                observe_term(&self.state, &self.stream, term).await?;
                self.stream.probes.record_reply(stamp);
            }
            SourceMessage::Voters { voters } => self.stream.sources.set_voters(voters),
            SourceMessage::Revoked { tokens } => {
                self.stream.revoked.set(tokens, outbox.is_to_parent());
                let stream = Arc::clone(&self.stream);
                let stored = self.state.on_disk_thread(move || stream.revoked.store());
                stored.await.map_err(ConnectionError::Revoked)?;
            }
            SourceMessage::Restricted {
                database,
                restricted,
            } => {
                if let Some(copy) = self.copy(database) {
                    copy.restricted.set(restricted);
                    self.state
                        .demand
                        .compare_restrictions(database, restricted.restrictions);
                }
            }
            SourceMessage::Welcome { .. } => {
                return Err(ConnectionError::Protocol("a second welcome".to_owned()));
            }
            SourceMessage::Packed { .. } => {
                return Err(ConnectionError::Protocol(
                    "a packed message in a packed one".to_owned(),
                ));
            }
        }
        Ok(())
    }

    fn copy(&self, database: LocalId) -> Option<Arc<DatabaseCopy>> {
        let copy = self.state.copy(database);
        copy.filter(|copy| Arc::ptr_eq(copy.stream(), &self.stream))
    }

    fn deliver(&self, database: LocalId, command: Command) {
        // The source may still send a database that this replica has dropped.
        if let Some(copy) = self.copy(database) {
            copy.send(command);
        }
    }

    /// Delivers `NeedHashes` once a resync permit is free. The source pauses this database meanwhile, so messages stay in order.
    fn need_hashes(&self, database: LocalId, outbox: &Arc<Outbox>) {
        let Some(copy) = self.copy(database) else {
            return;
        };
        let request = copy.record_gap();
        let permits = self.state.environment.budget.resyncs.clone();
        if let Some(permit) = permits.try_reserve(1) {
            copy.send(Command::NeedHashes(outbox.number(), permit));
            return;
        }
        let outbox = Arc::clone(outbox);
        tokio::spawn(async move {
            tokio::select! {
                permit = permits.reserve(1) => {
                    // The source may have withdrawn its request meanwhile.
                    if copy.interruptions() == request {
                        copy.send(Command::NeedHashes(outbox.number(), permit));
                    }
                }
                () = outbox.ended() => {}
            }
        });
    }

    /// Reserves `bytes` in the pool for received messages, and waits while it is full.
    async fn reserve(&self, bytes: usize) -> Permit {
        let memory = &self.state.environment.budget.received_bytes;
        memory.reserve(bytes).await
    }
}

/// A guard that notifies the copies when the connection ends, for whatever reason.
struct DisconnectGuard<'a> {
    state: &'a ReplicaState,
    stream: &'a CellStream,
    outbox: &'a Outbox,
}

impl Drop for DisconnectGuard<'_> {
    fn drop(&mut self) {
        self.outbox.end();
        self.stream.probes.end();
        self.stream.lease.end();
        self.state.notify_disconnected(self.stream, self.outbox);
    }
}

/// Refuses a term that is older than one seen before.
fn check_term(
    state: &ReplicaState,
    stream: &CellStream,
    term: Term,
) -> Result<(), ConnectionError> {
    let newest = stream.terms.newest();
    if term < newest && !sabotage::takes_old_terms() {
        state.metrics().old_terms.inc();
        return Err(ConnectionError::OldTerm { got: term, newest });
    }
    Ok(())
}

/// Refuses a term that is older than the newest seen, and makes a newer one durable.
async fn observe_term(
    state: &ReplicaState,
    stream: &Arc<CellStream>,
    term: Term,
) -> Result<(), ConnectionError> {
    check_term(state, stream, term)?;
    let newest = stream.terms.newest();
    if term <= newest {
        return Ok(());
    }
    let writing = Arc::clone(stream);
    let written = state
        .on_disk_thread(move || writing.terms.raise(term))
        .await;
    written.map_err(ConnectionError::Term)?;
    tracing::info!(old = %newest, new = %term, "the term rose");
    Ok(())
}

async fn receive(
    socket: &mut (impl StreamExt<Item = Result<Message, tungstenite::Error>> + Unpin),
) -> Result<SourceMessage, ConnectionError> {
    Ok(SourceMessage::decode(&receive_bytes(socket).await?)?)
}

/// Receives the next message. Pings of proxies are skipped, and the socket answers them. Any other frame is an error: it may be a
/// message whose frame type was damaged, and skipping it would lose that message for the rest of the connection.
async fn receive_bytes(
    socket: &mut (impl StreamExt<Item = Result<Message, tungstenite::Error>> + Unpin),
) -> Result<Bytes, ConnectionError> {
    loop {
        return match socket.next().await {
            Some(Ok(Message::Binary(bytes))) => Ok(bytes),
            Some(Ok(Message::Close(Some(why)))) if u16::from(why.code) == CLOSE_LACKS => {
                let database = why.reason.as_str().parse();
                let lacks = |database| ConnectionError::Lacks { database };
                Err(database.map_or(ConnectionError::Closed, lacks))
            }
            Some(Ok(Message::Close(Some(why)))) if u16::from(why.code) == CLOSE_UNRECORDED => {
                Err(ConnectionError::Unrecorded)
            }
            Some(Ok(Message::Close(_))) | None => Err(ConnectionError::Closed),
            Some(Ok(Message::Ping(bytes) | Message::Pong(bytes)))
                if !stream::begins_message(&bytes) =>
            {
                continue;
            }
            Some(Ok(
                Message::Text(_) | Message::Ping(_) | Message::Pong(_) | Message::Frame(_),
            )) => Err(ConnectionError::Protocol(
                "a frame that is no binary message".to_owned(),
            )),
            Some(Err(error)) => Err(error.into()),
        };
    }
}

/// Sends what the outbox holds, as it fills.
async fn write(
    mut sink: SplitSink<Socket, Message>,
    outbox: &Outbox,
    wait: Duration,
    written: &ByteCounter,
) -> ConnectionError {
    loop {
        outbox.wait_for_message().await;
        let sending = async {
            while let Some(message) = outbox.next() {
                sink.feed(Message::Binary(message.encode())).await?;
            }
            sink.flush().await
        };
        match written.wait(wait, sending).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return error.into(),
            Err(_) => {
                return ConnectionError::Slow {
                    doing: "sending",
                    wait,
                };
            }
        }
    }
}
