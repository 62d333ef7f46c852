//! Keeps a flood of writes to one database from delaying the requests of others.
//!
//! One commit answers hundreds of writes. Their connections then all want the runtime at once, and a moment later so do their next
//! requests. A request of another database would wait behind them. So these answers leave one at a time, and the runtime looks at
//! its sockets in between. That costs the flood a fifth of its rate, so it is done only while other databases are in use.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tidemark_protocol::LocalId;
use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tokio::time::timeout;

/// So many answers take turns after a request of another database. A flood has them in about a second.
const ANSWERS_IN_TURN: u32 = 16 << 10;
/// An answer leaves without its turn after this wait. Turns are slow while other work fills the runtime.
const WAIT_MAX: Duration = Duration::from_millis(50);

/// Knows whether several databases of a node are in use.
#[derive(Debug, Default)]
pub(crate) struct Floods {
    /// A part of the id of the database that had the last request.
    last: AtomicU64,
    /// The number of answers that have yet to take turns.
    in_turn: AtomicU32,
}

impl Floods {
    pub(crate) fn note_request(&self, database: LocalId) {
        let part = u64::from_le_bytes(*database.to_bytes().last_chunk().expect("16 bytes"));
        if self.last.load(Relaxed) != part {
            self.last.store(part, Relaxed);
            self.in_turn.store(ANSWERS_IN_TURN, Relaxed);
        }
    }

    /// Delays an answer of a database that has many writes in flight. `turn` is that database's, and has one permit.
    pub(super) async fn wait_for_turn(&self, turn: &Semaphore) {
        let count_down = |left: u32| left.checked_sub(1);
        if self
            .in_turn
            .fetch_update(Relaxed, Relaxed, count_down)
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
        let (floods, taken) = (Floods::default(), Semaphore::new(0));
        let [noisy, quiet] = [1, 2].map(|it| LocalId::from_bytes([it; 16]));
        let answer = async || {
            let began = Instant::now();
            floods.note_request(noisy);
            floods.wait_for_turn(&taken).await;
            began.elapsed()
        };
        for _ in 0..2 {
            floods.note_request(quiet);
            for _ in 0..ANSWERS_IN_TURN {
                assert_eq!(answer().await, WAIT_MAX);
            }
            assert_eq!(answer().await, Duration::ZERO);
        }
    }
}
