//! Counts a connection's bytes, to distinguish a slow link from a dead one.
//!
//! One large message can take very long on a slow link, and heartbeats queue behind it. So the idle timeout fires only if no byte is
//! transferred, not if no message completes.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tidemark_host::Io;
use tokio::time::sleep;
use tokio_util::io::{InspectReader, InspectWriter};

/// Bytes that went through a connection so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct ByteCounter(Arc<AtomicU64>);

/// The error that no byte was transferred within the time limit.
#[derive(Debug)]
pub(crate) struct Stalled;

impl ByteCounter {
    /// Waits for `future`, and fails if no byte is transferred during a period of `limit`.
    pub(crate) async fn wait<F: Future>(
        &self,
        limit: Duration,
        future: F,
    ) -> Result<F::Output, Stalled> {
        let mut future = pin!(future);
        let mut seen = self.total();
        loop {
            tokio::select! {
                biased;
                output = &mut future => return Ok(output),
                () = sleep(limit) => {
                    let moved = self.total();
                    if moved == seen {
                        return Err(Stalled);
                    }
                    seen = moved;
                }
            }
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// Wraps a connection. Returns it with the counters of the bytes that it reads and writes.
pub(crate) fn counted(io: Box<dyn Io>) -> (Box<dyn Io>, ByteCounter, ByteCounter) {
    let (read, written) = (ByteCounter::default(), ByteCounter::default());
    let (reading, writing) = (read.clone(), written.clone());
    let io = InspectReader::new(io, move |bytes| reading.add(bytes.len()));
    let io = InspectWriter::new(io, move |bytes| writing.add(bytes.len()));
    (Box::new(io), read, written)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(1);

    #[tokio::test]
    async fn slow_bytes_are_waited_for_and_silence_is_not() {
        let (mut far, near) = duplex(64);
        let (mut near, progress, _) = counted(Box::new(near));
        let sending = tokio::spawn(async move {
            for _ in 0..10 {
                sleep(LIMIT / 7).await;
                far.write_all(b"x").await.unwrap();
            }
            far // open, and silent from here on
        });
        let mut message = [0; 10];
        let got = progress.wait(LIMIT, near.read_exact(&mut message)).await;
        assert!(
            got.unwrap().is_ok(),
            "longer than the limit in all, but never silent for so long"
        );
        let _open = sending.await.unwrap();
        let mut more = [0; 1];
        assert!(
            progress
                .wait(LIMIT, near.read_exact(&mut more))
                .await
                .is_err()
        );
    }
}
