//! One direction of one connection: forwards bytes with a delay.
//!
//! The end of the stream is delayed like the bytes, so a peer sees a closed connection only after the delay, and not while the link
//! is cut. Memory is bounded by [`IN_FLIGHT_BYTES_MAX`]: with that much in flight the source is not read, and TCP applies backpressure.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep_until};

use crate::link::Lane;

/// The limit on bytes in flight per direction of a connection: 180 Mbit/s at a round trip of 180 ms.
const IN_FLIGHT_BYTES_MAX: usize = 4 << 20;
/// The size limit of one read. Each read becomes a chunk with its own arrival time.
const CHUNK_BYTES: usize = 16 << 10;
/// The limit on chunks in flight, however small they are.
const IN_FLIGHT_CHUNKS_MAX: usize = 16 << 10;

/// Bytes in flight, with their arrival time. An empty chunk marks the end of the stream.
struct Chunk {
    bytes: Bytes,
    arrival: Instant,
}

/// Moves bytes from `source` to `sink` until the source ends, or a write to the sink fails. Nothing is sent before `established`.
pub(crate) async fn pipe(
    source: impl AsyncRead + Unpin,
    sink: impl AsyncWrite + Unpin,
    lane: &Lane,
    established: Instant,
    delivered: &AtomicU64,
) -> std::io::Result<()> {
    let permits = Arc::new(Semaphore::new(IN_FLIGHT_BYTES_MAX));
    let (chunks, held) = mpsc::channel(IN_FLIGHT_CHUNKS_MAX);
    let receive = async {
        receive(source, lane, established, chunks, &permits).await;
        Ok(())
    };
    let deliver = deliver(sink, lane, held, &permits, delivered);
    tokio::try_join!(receive, deliver).map(drop)
}

async fn receive(
    mut source: impl AsyncRead + Unpin,
    lane: &Lane,
    established: Instant,
    chunks: mpsc::Sender<Chunk>,
    permits: &Semaphore,
) {
    let mut last = established;
    loop {
        let mut buffer = BytesMut::with_capacity(CHUNK_BYTES);
        // Treat a read error as the end of the stream, so that the bytes read before it are still delivered.
        let ended = !matches!(source.read_buf(&mut buffer).await, Ok(1..));
        lane.damage().corrupt(&mut buffer);
        let sent = Instant::now().max(established);
        last = lane.schedule_arrival(sent, buffer.len()).max(last);
        let size = u32::try_from(buffer.len()).expect("at most CHUNK_BYTES were read");
        let Ok(permit) = permits.acquire_many(size).await else {
            return;
        };
        permit.forget(); // returned by `deliver`, when the bytes have left
        let chunk = Chunk {
            bytes: buffer.freeze(),
            arrival: last,
        };
        if chunks.send(chunk).await.is_err() || ended {
            return;
        }
    }
}

async fn deliver(
    mut sink: impl AsyncWrite + Unpin,
    lane: &Lane,
    mut held: mpsc::Receiver<Chunk>,
    permits: &Semaphore,
    delivered: &AtomicU64,
) -> std::io::Result<()> {
    let mut cut = lane.cut();
    while let Some(Chunk { mut bytes, arrival }) = held.recv().await {
        if arrival > Instant::now() {
            // Sleep only if the chunk is not due yet, because the timer rounds up to a millisecond.
            sleep_until(arrival).await;
        }
        let size = bytes.len();
        while bytes.has_remaining() {
            wait_open(&mut cut).await;
            tokio::select! {
                biased;
                _ = cut.changed() => {} // cut, perhaps: look again
                written = sink.write_buf(&mut bytes) => {
                    delivered.fetch_add(written? as u64, Ordering::Relaxed);
                }
            }
        }
        permits.add_permits(size);
    }
    wait_open(&mut cut).await;
    sink.shutdown().await
}

async fn wait_open(cut: &mut tokio::sync::watch::Receiver<bool>) {
    // An error means that the relay is gone, and this task with it.
    let _ = cut.wait_for(|cut| !cut).await;
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::time::Duration;

    use tokio::io::duplex;

    use super::*;
    use crate::link::Link;

    #[tokio::test(start_paused = true)]
    async fn bytes_pay_the_current_delay_once_and_do_not_wait_for_each_other() {
        let ((mut near, source), (sink, mut far)) = (duplex(64), duplex(64));
        let (lane, delivered) = (Lane::new(Link::default(), 1), AtomicU64::new(0));
        let exchange = async {
            for delay in [100, 0, 150].map(Duration::from_millis) {
                lane.set_link(Link::with_delay(delay));
                let sent = Instant::now();
                for _ in 0..20 {
                    near.write_all(b"a").await.unwrap();
                    tokio::task::yield_now().await;
                }
                far.read_exact(&mut [0; 20]).await.unwrap();
                assert_eq!(sent.elapsed(), delay);
            }
            near.shutdown().await.unwrap();
        };
        let carry = pipe(source, sink, &lane, Instant::now(), &delivered);
        tokio::join!(carry, exchange).0.unwrap();
    }
}
