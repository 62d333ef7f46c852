//! The connection to the source: made, kept, and made again for ever.
//!
//! 1. [`search`]: several of the [`Sources`](crate::sources::Sources) are tried until one lets this node in ([`mod@dial`]). A
//!    source of another cluster or an older term is left, and so is one that lacks what is here ([`mod@vet`]).
//! 2. After a restore, copies are [set aside](crate::set_aside). A newer term is written down. Then every copy learns of the connection and says where it stands.
//! 3. What arrives is decoded, checked for its term, and put into the inbox of its database. Bytes that
//!    wait there are bounded over all databases: at the bound the socket is read no further, and TCP
//!    holds the source back.
//! 4. What the copies have to say goes out from the [`Outbox`].
//! 5. Any fault ends the connection; nothing that came in whole before it is lost. While a source is quiet, others are
//!    looked at, and the first that lets this node in takes its place.
//!
//! The term fences: once a newer leadership was seen, nothing of an older one is applied, not even after
//! a restart.

mod dial;
mod probe;
mod search;
mod vet;

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use tidemark_protocol::{DatabaseId, PAGE_SIZE, Term};
use tidemark_replication::stream::{self, CLOSE_LACKS, SourceMessage};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::{self, Message};
use tokio_util::sync::CancellationToken;

use self::dial::Welcomed;
pub(crate) use self::probe::SCRATCH;
use tidemark_host::Backoff;

use crate::config::Environment;
use crate::copy::Item;
use crate::core::Core;
use crate::descent::Witness;
use crate::inlet::Inlet;
use crate::lost::Lost;
use crate::outbox::Outbox;
use crate::progress::{Counted, Progress};
use crate::sabotage;
use crate::set_aside::{Restore, set_aside};
use crate::soundings::ASK_EVERY;
use crate::sources::Source;

/// Heartbeats that may fail to come before the connection is given up.
const HEARTBEATS_MISSED_MAX: u32 = 3;

/// Bytes read after which this task lets others of its thread have their turn: a source that is ahead would keep it
/// for as long as there is something to read.
const YIELD_BYTES: u64 = 256 << 10;

type Socket = WebSocketStream<Counted>;

/// Keeps the connection to the source.
pub(crate) struct Follower {
    core: Arc<Core>,
    environment: Environment,
    connections: u64,
}

/// How a connection ended.
enum Ended {
    Lost(Lost),
    /// It had gone quiet, and another node has let this one in.
    Succeeded(Box<Welcomed>),
}

/// How long nothing may come from the source.
#[derive(Clone, Copy)]
struct Silence {
    /// From then on others are looked at as well.
    doubtful: Duration,
    /// Then the connection is given up.
    max: Duration,
}

impl Silence {
    /// Waits for a message as long as bytes come, and tells `quiet` while none do.
    async fn wait(
        self,
        read: &Progress,
        quiet: &watch::Sender<bool>,
        message: impl Future<Output = Result<SourceMessage, Lost>>,
    ) -> Result<SourceMessage, Lost> {
        let mut message = pin!(message);
        loop {
            if let Ok(message) = read.wait(self.doubtful, &mut message).await {
                return message;
            }
            quiet.send_replace(true);
            let before = read.moved();
            let heard = timeout(self.max - self.doubtful, &mut message).await;
            if heard.is_err() && read.moved() == before {
                return Err(Lost::Silent { silence: self.max });
            }
            quiet.send_replace(false);
            if let Ok(message) = heard {
                return message;
            }
        }
    }
}

impl Follower {
    pub(crate) fn new(core: Arc<Core>, environment: Environment) -> Self {
        Self {
            core,
            environment,
            connections: 0,
        }
    }

    /// Follows until `stop`.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        tokio::select! {
            never = self.follow_for_ever() => match never {},
            () = stop.cancelled() => {}
        }
    }

    async fn follow_for_ever(&mut self) -> Infallible {
        let mut backoff = Backoff::new(self.core.config.backoff_min, self.core.config.backoff_max);
        let mut source = self.search(Duration::ZERO, None, &mut backoff).await;
        loop {
            let url = source.source.url.clone();
            source = match self.connection(source, &mut backoff).await {
                Ended::Succeeded(successor) => {
                    self.core.metrics().disconnect("silent");
                    tracing::warn!(
                        upstream = url,
                        "a source that had gone quiet has a successor"
                    );
                    *successor
                }
                Ended::Lost(lost) => {
                    let pause = self.note(&url, &lost, &mut backoff);
                    self.search(pause, None, &mut backoff).await
                }
            };
        }
    }

    /// One connection, from the welcome to its end.
    async fn connection(&mut self, welcomed: Welcomed, backoff: &mut Backoff) -> Ended {
        let Welcomed {
            source,
            node,
            region,
            term,
            restore,
            socket,
            mut inlet,
            heartbeat,
            asks,
            read,
            written,
        } = welcomed;
        if let Err(lost) = self.accept(&source, term, restore).await {
            return Ended::Lost(lost);
        }
        if let Some(voters) = inlet.voters.take() {
            self.core.sources.told(voters);
        }
        let source = Source {
            node: Some(node),
            ..source
        };
        let slack = self.core.config.silence_slack;
        let silence = Silence {
            doubtful: heartbeat + slack / 2,
            max: heartbeat * HEARTBEATS_MISSED_MAX + slack,
        };
        self.connections += 1;
        let outbox = Arc::new(Outbox::new(self.connections));
        self.core.sources.follow(&source);
        self.core.heartbeat.heard();
        self.core.connected(&outbox, region);
        if asks {
            self.core.site.soundings.begin(&outbox);
        }
        let _down = Down {
            core: &self.core,
            outbox: &outbox,
        };
        let (sink, stream) = socket.split();
        let (quiet, is_quiet) = watch::channel(false);
        // Dropping either half in the middle is safe: the connection ends with it.
        tokio::select! {
            lost = self.read((stream, inlet), &outbox, (silence, read, quiet), backoff) => Ended::Lost(lost),
            lost = write(sink, &outbox, silence.max, &written) => Ended::Lost(lost),
            complaint = outbox.broken() => Ended::Lost(match outbox.lacking() {
                Some(database) => Lost::Lacks { database },
                None => Lost::Protocol { complaint },
            }),
            successor = self.successor(&source, is_quiet) => Ended::Succeeded(Box::new(successor)),
            never = self.ask() => match never {},
        }
    }

    /// Makes durable what has to be before anything of a source is applied.
    async fn accept(
        &self,
        source: &Source,
        term: Term,
        restore: Option<Restore>,
    ) -> Result<(), Lost> {
        check_term(&self.core, term)?;
        if let Some(restore) = restore {
            let witness = Witness {
                connector: &*self.environment.connector,
                upstream: &source.upstream,
            };
            let kept = set_aside(&self.core, restore, witness).await;
            kept.map_err(Lost::SetAside)?;
        }
        self.core.dispute(None);
        see(&self.core, term).await
    }

    /// Looks for another source whenever this one is quiet: by the time that it may be given up, a successor has
    /// long been elected. It is not its own successor: a new stream would begin anew what is on its way.
    async fn successor(&self, source: &Source, mut quiet: watch::Receiver<bool>) -> Welcomed {
        let sources = &self.core.sources;
        loop {
            if quiet.wait_for(|quiet| *quiet).await.is_err() || !sources.several() {
                // The connection is at its end, or there is nobody else.
                return std::future::pending().await;
            }
            sources.miss(source);
            let mut backoff =
                Backoff::new(self.core.config.backoff_min, self.core.config.backoff_max);
            tokio::select! {
                successor = self.search(Duration::ZERO, Some(source), &mut backoff) => return successor,
                _ = quiet.wait_for(|quiet| !*quiet) => sources.follow(source),
            }
        }
    }

    /// Asks the source time and again whether everything is here.
    async fn ask(&self) -> Infallible {
        loop {
            self.core.site.soundings.ask();
            tokio::time::sleep(ASK_EVERY).await;
        }
    }

    async fn read(
        &self,
        (mut stream, mut inlet): (SplitStream<Socket>, Inlet),
        outbox: &Arc<Outbox>,
        (silence, read, quiet): (Silence, Progress, watch::Sender<bool>),
        backoff: &mut Backoff,
    ) -> Lost {
        let mut yielded_at = 0;
        loop {
            // The time that a full queue takes does not count as silence, nor does a large message.
            let message = silence.wait(&read, &quiet, receive(&mut stream)).await;
            let received = match message {
                Ok(message) => self.dispatch(message, &mut inlet, outbox, backoff).await,
                Err(lost) => Err(lost),
            };
            if let Err(lost) = received {
                return lost;
            }
            let moved = read.moved() + inlet.unpacked_bytes();
            if moved - yielded_at >= YIELD_BYTES {
                yielded_at = moved;
                tokio::task::yield_now().await;
            }
        }
    }

    async fn dispatch(
        &self,
        message: SourceMessage,
        inlet: &mut Inlet,
        outbox: &Arc<Outbox>,
        backoff: &mut Backoff,
    ) -> Result<(), Lost> {
        let message = inlet.unpacked(message, &*self.environment.threads).await?;
        match message {
            SourceMessage::Transaction { term, transaction } => {
                see(&self.core, term).await?;
                let database = transaction.header().database;
                let share = self.share(transaction.encoded().len()).await;
                self.feed(database, Item::Transaction(transaction, share));
            }
            SourceMessage::NeedHashes { database } => self.need_hashes(database, outbox),
            SourceMessage::ImageBegin {
                database,
                term,
                position,
                page_count,
            } => {
                see(&self.core, term).await?;
                self.feed(database, Item::ImageBegin(position, page_count));
            }
            SourceMessage::Pages { database, pages } => {
                let share = self.share(pages.iter().count() * PAGE_SIZE).await;
                self.feed(database, Item::Pages(pages, share));
            }
            SourceMessage::ImageEnd { database } => self.feed(database, Item::ImageEnd),
            SourceMessage::Dropped { database } => self.feed(database, Item::Dropped),
            SourceMessage::Heartbeat { stamp, term } => {
                see(&self.core, term).await?;
                self.core.heartbeat.heard();
                outbox.echo(stamp);
                backoff.reset(); // it has lived for a while
            }
            SourceMessage::Current { stamp, term } => {
                see(&self.core, term).await?;
                self.core.site.soundings.answered(stamp);
            }
            SourceMessage::Voters { voters } => self.core.sources.told(voters),
            SourceMessage::Welcome { .. } => {
                return Err(Lost::Protocol {
                    complaint: "a second welcome".to_owned(),
                });
            }
            SourceMessage::Packed { .. } => {
                return Err(Lost::Protocol {
                    complaint: "a packed message in a packed one".to_owned(),
                });
            }
        }
        Ok(())
    }

    fn feed(&self, database: DatabaseId, item: Item) {
        // One that was dropped here, and not yet there, has no copy any more.
        if let Some(copy) = self.core.copy(database) {
            copy.feed(item);
        }
    }

    /// Waits for a place among the databases that resynchronise. The source sends nothing of this
    /// database meanwhile, so nothing is overtaken.
    fn need_hashes(&self, database: DatabaseId, outbox: &Arc<Outbox>) {
        let Some(copy) = self.core.copy(database) else {
            return;
        };
        copy.interrupted();
        let places = Arc::clone(&self.core.site.resyncs);
        if let Ok(place) = Arc::clone(&places).try_acquire_owned() {
            copy.feed(Item::NeedHashes(outbox.number(), place));
            return;
        }
        let outbox = Arc::clone(outbox);
        tokio::spawn(async move {
            tokio::select! {
                place = places.acquire_owned() => {
                    let Ok(place) = place else { return };
                    copy.feed(Item::NeedHashes(outbox.number(), place));
                }
                () = outbox.ended() => {}
            }
        });
    }

    /// Waits until so many bytes may queue.
    async fn share(&self, bytes: usize) -> OwnedSemaphorePermit {
        let bytes = bytes.min(self.core.config.queue_bytes_max);
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let semaphore = Arc::clone(&self.core.site.queue_bytes);
        let permit = semaphore.acquire_many_owned(bytes).await;
        permit.expect("the semaphore is never closed")
    }
}

/// Tells the copies when the connection is over, however it ends.
struct Down<'a> {
    core: &'a Core,
    outbox: &'a Outbox,
}

impl Drop for Down<'_> {
    fn drop(&mut self) {
        self.outbox.end();
        self.core.site.soundings.end();
        self.core.disconnected(self.outbox);
    }
}

/// Refuses a term that is older than one seen before.
fn check_term(core: &Core, term: Term) -> Result<(), Lost> {
    let newest = core.terms.newest();
    if term < newest && !sabotage::takes_old_terms() {
        core.metrics().old_terms.inc();
        return Err(Lost::OldTerm { got: term, newest });
    }
    Ok(())
}

/// Takes note of a term: an older one than seen before is refused, a newer one made durable.
async fn see(core: &Arc<Core>, term: Term) -> Result<(), Lost> {
    check_term(core, term)?;
    let newest = core.terms.newest();
    if term <= newest {
        return Ok(());
    }
    let writing = Arc::clone(core);
    let written = core.on_disk_thread(move || writing.terms.raise(term)).await;
    written.map_err(Lost::Term)?;
    tracing::info!(old = %newest, new = %term, "the term rose");
    Ok(())
}

/// The next message of the source. Proxies on the way may send pings, which the socket answers. No source sends frames
/// of other kinds: one may be a message whose kind was damaged, and a message that is passed over would be missed for
/// as long as the connection lasts.
async fn receive(
    socket: &mut (impl StreamExt<Item = Result<Message, tungstenite::Error>> + Unpin),
) -> Result<SourceMessage, Lost> {
    loop {
        return match socket.next().await {
            Some(Ok(Message::Binary(bytes))) => Ok(SourceMessage::decode(&bytes)?),
            Some(Ok(Message::Close(Some(why)))) if u16::from(why.code) == CLOSE_LACKS => {
                let database = why.reason.as_str().parse();
                Err(database.map_or(Lost::Closed, |database| Lost::Lacks { database }))
            }
            Some(Ok(Message::Close(_))) | None => Err(Lost::Closed),
            Some(Ok(Message::Ping(bytes) | Message::Pong(bytes)))
                if !stream::begins_message(&bytes) =>
            {
                continue;
            }
            Some(Ok(
                Message::Text(_) | Message::Ping(_) | Message::Pong(_) | Message::Frame(_),
            )) => Err(Lost::Protocol {
                complaint: "a frame that is no binary message".to_owned(),
            }),
            Some(Err(error)) => Err(error.into()),
        };
    }
}

/// Sends what the outbox holds, as it fills.
async fn write(
    mut sink: SplitSink<Socket, Message>,
    outbox: &Outbox,
    wait: Duration,
    written: &Progress,
) -> Lost {
    loop {
        outbox.filled().await;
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
                return Lost::Slow {
                    doing: "sending",
                    wait,
                };
            }
        }
    }
}
