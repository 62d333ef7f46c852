//! Encodes the messages for one replica, compresses them where that pays, and writes them to the connection.
//!
//! On a fast link, compressing is slower than sending. Single transactions are always compressed, because traffic between regions
//! costs money. Bulk data (images and transaction backlogs) is compressed only while the link is slower than
//! [`FAST_BYTES_PER_SECOND`].
//!
//! A large message is encoded on a SQL thread, which may take long. Heartbeats continue meanwhile. Otherwise the replica would time
//! out and reconnect, and the message would be encoded again.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::{CloseFrame, Message};
use bytes::Bytes;
use futures_util::{Sink, SinkExt};
use tidemark_host::{Threads, on_thread};
use tidemark_net::Packer;
use tidemark_protocol::Term;
use tokio::task::yield_now;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, timeout};

use super::error::{REPLICA_TIMEOUT, ShipError};
use super::metrics::Metrics;
use crate::stream::SourceMessage;

/// The task yields after a message of this size, so that a socket that never blocks cannot monopolize a Tokio worker.
const YIELD_BYTES: usize = 64 << 10;
/// A message of this size is encoded on another thread.
const LARGE_BYTES: usize = 1 << 20;
/// A message of this size is encoded on another thread if it is compressed, which takes about ten times as long.
const LARGE_PACKED_BYTES: usize = 64 << 10;
/// Smaller messages, such as heartbeats, are not compressed.
const PACKED_BYTES_MIN: usize = 256;

/// From this size on, what is written between two flushes counts as bulk.
const BULK_BYTES: usize = 64 << 10;
/// The link's speed is measured over samples of this many bytes of bulk data.
const SAMPLE_BYTES: usize = 1 << 20;
/// On a faster link, bulk data is sent uncompressed. This is about the speed of compression.
const FAST_BYTES_PER_SECOND: f64 = 200e6;
/// The link speed assumed when computing the send timeout of a large message.
const SLOWEST_BYTES_PER_SECOND: usize = 32 << 10;

type Connection = Pin<Box<dyn Sink<Message, Error = axum::Error> + Send>>;

#[derive(Debug, Default)]
struct LinkSpeed {
    fast: bool,
    /// The bytes of bulk data in the current sample.
    bytes: usize,
    /// The time spent writing the sample's bytes to the connection.
    waited: Duration,
}

impl LinkSpeed {
    fn record(&mut self, bytes: usize, waited: Duration) {
        self.bytes += bytes;
        self.waited += waited;
        if self.bytes >= SAMPLE_BYTES {
            self.fast = self.bytes as f64 > FAST_BYTES_PER_SECOND * self.waited.as_secs_f64();
            (self.bytes, self.waited) = (0, Duration::ZERO);
        }
    }
}

/// The heartbeats of one connection.
pub(crate) struct Heartbeats {
    term: Term,
    /// The origin of the heartbeats' timestamps.
    started: Instant,
    ticks: Interval,
}

impl Heartbeats {
    pub(crate) fn new(term: Term, every: Duration) -> Self {
        let mut ticks = interval(every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            term,
            started: Instant::now(),
            ticks,
        }
    }

    /// Resolves when the next heartbeat is due.
    pub(crate) async fn due(&mut self) {
        self.ticks.tick().await;
    }

    /// Returns how long ago the heartbeat with this stamp was sent, or `None` if the stamp lies in the future.
    pub(crate) fn age_of(&self, stamp: u64) -> Option<Duration> {
        let sent = Duration::from_micros(stamp);
        self.started.elapsed().checked_sub(sent)
    }

    fn message(&self) -> SourceMessage {
        let stamp = u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX);
        let term = self.term;
        SourceMessage::Heartbeat { stamp, term }
    }
}

/// The sending half of the stream to one replica.
pub(crate) struct Sender {
    pub(crate) heartbeats: Heartbeats,
    sink: Connection,
    /// The compressor. `None` while a SQL thread uses it, or if the replica did not request compression.
    packer: Option<Packer>,
    link: LinkSpeed,
    /// The bytes of messages since the last flush.
    unflushed_bytes: usize,
    threads: Arc<dyn Threads>,
    metrics: Metrics,
}

impl Sender {
    /// With a `packer`, large messages are sent as [`SourceMessage::Packed`].
    pub(crate) fn new(
        sink: Connection,
        packer: Option<Packer>,
        heartbeats: Heartbeats,
        threads: Arc<dyn Threads>,
        metrics: Metrics,
    ) -> Self {
        Self {
            heartbeats,
            sink,
            packer,
            link: LinkSpeed::default(),
            unflushed_bytes: 0,
            threads,
            metrics,
        }
    }

    /// Sends a message, and flushes the connection.
    pub(crate) async fn send(&mut self, message: SourceMessage) -> Result<(), ShipError> {
        self.feed(message).await?;
        self.flush().await
    }

    /// Queues a message, which may stay in the buffer until the next [`Self::flush`].
    pub(crate) async fn feed(&mut self, message: SourceMessage) -> Result<(), ShipError> {
        let bytes = approximate_bytes(&message);
        let bulk = self.unflushed_bytes + bytes >= BULK_BYTES;
        let packer = self.packer.take_if(|_| !(bulk && self.link.fast));
        let large = if packer.is_some() {
            LARGE_PACKED_BYTES
        } else {
            LARGE_BYTES
        };
        let (encoded, packer) = if bytes < large {
            encode(&message, packer)
        } else {
            self.on_thread(move || encode(&message, packer)).await?
        };
        if packer.is_some() {
            self.packer = packer;
        }
        let encoded = encoded.map_err(ShipError::Pack)?;
        // The bytes are counted only now, because a heartbeat may have flushed the earlier ones meanwhile.
        self.unflushed_bytes += bytes;
        let sent = encoded.len();
        self.metrics.sent_bytes.inc_by(sent as u64);
        let begun = Instant::now();
        let sending = self.sink.feed(Message::Binary(encoded));
        with_timeout(self.unflushed_bytes, sending).await?;
        if bulk {
            self.link.record(sent, begun.elapsed());
        }
        if bytes >= YIELD_BYTES {
            yield_now().await;
        }
        Ok(())
    }

    /// Runs `work` on a SQL thread, and keeps sending heartbeats meanwhile.
    async fn on_thread<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ShipError> {
        let threads = Arc::clone(&self.threads);
        let mut done = pin!(on_thread(&*threads, work));
        loop {
            tokio::select! {
                done = &mut done => return done.ok_or(ShipError::Thread),
                () = self.heartbeats.due() => self.send_heartbeat().await?,
            }
        }
    }

    /// Sends a heartbeat, which is never compressed.
    pub(crate) async fn send_heartbeat(&mut self) -> Result<(), ShipError> {
        // The flush is separate, so that its time counts for the speed of the link.
        self.flush().await?;
        let encoded = self.heartbeats.message().encode();
        self.metrics.sent_bytes.inc_by(encoded.len() as u64);
        with_timeout(0, self.sink.send(Message::Binary(encoded))).await
    }

    /// Flushes all buffered messages to the connection.
    pub(crate) async fn flush(&mut self) -> Result<(), ShipError> {
        let begun = Instant::now();
        let flushed = with_timeout(self.unflushed_bytes, self.sink.flush()).await;
        if self.unflushed_bytes >= BULK_BYTES {
            self.link.record(0, begun.elapsed());
        }
        self.unflushed_bytes = 0;
        flushed
    }

    /// Closes the connection, and sends the reason if there is one.
    pub(crate) async fn close(&mut self, why: Option<CloseFrame>) {
        let closing = async {
            if why.is_some() {
                self.sink.send(Message::Close(why)).await?;
            }
            self.sink.close().await
        };
        drop(timeout(Duration::from_secs(1), closing).await);
    }
}

/// Returns the approximate size of a message that may be large, and zero for the others.
fn approximate_bytes(message: &SourceMessage) -> usize {
    if let SourceMessage::Transaction { transaction, .. } = message {
        transaction.encoded().len()
    } else if let SourceMessage::Pages { pages, .. } = message {
        pages.bytes()
    } else {
        0
    }
}

/// Encodes a message, and compresses it unless it is small or `packer` is `None`. Also returns `packer` for reuse.
fn encode(
    message: &SourceMessage,
    mut packer: Option<Packer>,
) -> (std::io::Result<Bytes>, Option<Packer>) {
    let encoded = message.encode();
    let sent = match &mut packer {
        Some(packer) if encoded.len() >= PACKED_BYTES_MIN => pack(&encoded, packer),
        Some(_) | None => Ok(encoded),
    };
    (sent, packer)
}

fn pack(message: &Bytes, packer: &mut Packer) -> std::io::Result<Bytes> {
    let message_bytes = u32::try_from(message.len()).expect("bounded by PAYLOAD_BYTES_MAX");
    let packed = packer.pack(message)?.into();
    let packed = SourceMessage::Packed {
        message_bytes,
        packed,
    };
    Ok(packed.encode())
}

/// Awaits a write, with a timeout that grows with `bytes`. The HTTP server closes a completely stalled connection sooner.
async fn with_timeout(
    bytes: usize,
    taken: impl Future<Output = Result<(), axum::Error>>,
) -> Result<(), ShipError> {
    let limit = REPLICA_TIMEOUT + Duration::from_secs((bytes / SLOWEST_BYTES_PER_SECOND) as u64);
    let what = "take a message";
    let taken = timeout(limit, taken).await;
    let taken = taken.map_err(|_| ShipError::Silent { what, limit })?;
    taken.map_err(|error| ShipError::Connection(error.to_string()))
}

#[cfg(test)]
mod tests {
    use futures_util::sink;
    use tidemark_protocol::LocalId;
    use tokio::time::sleep;

    use super::*;
    use crate::feed::tests::transaction;

    /// Runs jobs on the calling thread, so that no time passes while a message is encoded.
    struct InlineThreads;

    impl Threads for InlineThreads {
        fn run(&self, job: Box<dyn FnOnce() + Send>) {
            job();
        }
    }

    /// Sends 8 MiB over a simulated link of the given speed.
    async fn send_at(bytes_per_second: usize) -> Result<(), ShipError> {
        let link = sink::unfold((), move |(), message: Message| async move {
            let seconds = message.into_data().len() / bytes_per_second;
            sleep(Duration::from_secs(seconds as u64)).await;
            Ok(())
        });
        let heartbeats = Heartbeats::new(Term(1), REPLICA_TIMEOUT);
        let threads = Arc::new(InlineThreads);
        let metrics = Metrics::default();
        let mut sender = Sender::new(Box::pin(link), None, heartbeats, threads, metrics);
        let (term, transaction) = (Term(1), transaction(LocalId::CATALOGUE, 1, 2048));
        sender
            .send(SourceMessage::Transaction { term, transaction })
            .await
    }

    /// With a fixed send timeout, a large transaction would time out and be resent forever on a slow link.
    #[tokio::test(start_paused = true)]
    async fn a_large_message_has_the_time_that_a_slow_link_needs_and_no_more() {
        let begun = Instant::now();
        send_at(SLOWEST_BYTES_PER_SECOND).await.expect("it is sent");
        assert!(begun.elapsed() > REPLICA_TIMEOUT);
        let late = send_at(SLOWEST_BYTES_PER_SECOND / 2).await;
        assert!(matches!(late, Err(ShipError::Silent { .. })), "{late:?}");
    }
}
