//! Keeps a burst of writes to one database from delaying the requests of others.
//!
//! One commit answers hundreds of writes. Their connection tasks all become runnable at once, and a moment later so do their next
//! requests. A request for another database would queue behind them. So these responses are paced: sent one at a time, with Tokio
//! polling its sockets in between. That costs the burst a fifth of its throughput, so it is done only while other databases are in
//! use.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tidemark_protocol::LocalId;
use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tokio::time::timeout;

/// How many responses are paced after a request for another database: about one second of a write burst.
const PACED_ANSWERS: u32 = 16 << 10;
/// The longest that pacing delays a response. Pacing is slow while other work saturates the Tokio workers.
const WAIT_MAX: Duration = Duration::from_millis(50);

/// Paces the responses of a write burst while several databases of the node are in use.
#[derive(Debug, Default)]
pub(crate) struct BurstPacer {
    /// A part of the id of the database that had the last request.
    last: AtomicU64,
    /// How many more responses will be paced.
    to_pace: AtomicU32,
}

impl BurstPacer {
    pub(crate) fn note_request(&self, database: LocalId) {
        let part = u64::from_le_bytes(*database.to_bytes().last_chunk().expect("16 bytes"));
        if self.last.load(Relaxed) != part {
            self.last.store(part, Relaxed);
            self.to_pace.store(PACED_ANSWERS, Relaxed);
        }
    }

    /// Paces a response of a database that has many writes in flight. `turn` is that database's semaphore, with one permit.
    pub(super) async fn pace(&self, turn: &Semaphore) {
        let count_down = |left: u32| left.checked_sub(1);
        if self
            .to_pace
            .try_update(Relaxed, Relaxed, count_down)
            .is_ok()
            && let Ok(_turn) = timeout(WAIT_MAX, turn.acquire()).await
        {
            yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn answers_take_turns_only_for_a_while_after_another_database_was_used() {
        let (burst_pacer, taken) = (BurstPacer::default(), Semaphore::new(0));
        let [noisy, quiet] = [1, 2].map(|it| LocalId::from_bytes([it; 16]));
        let answer = async || {
            let began = Instant::now();
            burst_pacer.note_request(noisy);
            burst_pacer.pace(&taken).await;
            began.elapsed()
        };
        for _ in 0..2 {
            burst_pacer.note_request(quiet);
            for _ in 0..PACED_ANSWERS {
                assert_eq!(answer().await, WAIT_MAX);
            }
            assert_eq!(answer().await, Duration::ZERO);
        }
    }
}
