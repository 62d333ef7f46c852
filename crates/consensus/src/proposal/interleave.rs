//! Proposes a very large command in chunks, with other entries between them, so that it does not block other writes.
//!
//! 1. At most [`IN_FLIGHT_MAX`] chunks are in flight. If one is refused, the leader resends from that chunk on.
//! 2. The last chunk, which makes the command take effect, is proposed only when all others are committed. So after any earlier
//!    failure, the command has certainly not been applied.
//!
//! Only one command is interleaved at a time. Later proposals may commit before it, so wait for its outcome before building on it.

use std::collections::VecDeque;
use std::time::Duration;

use tidemark_protocol::Term;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::outcome::{Promise, Proposed, Refusal};
use super::{OVERHEAD_BYTES, share};
use crate::entry::Proposal;
use crate::entry::chunk::Chunk;
use crate::{Command, Consensus};

/// Chunks in flight at a time.
const IN_FLIGHT_MAX: usize = 4;
/// Pause before a refused chunk is sent again.
const RETRY_DELAY: Duration = Duration::from_millis(20);

impl Consensus {
    /// Whether the chunks of a command of this size are interleaved with other entries.
    pub fn is_interleaved(&self, bytes: usize) -> bool {
        bytes > self.inner.interleave_from
    }

    /// Proposes a command in interleaved chunks. `done` is called once.
    pub(crate) fn interleave(
        &self,
        term: Term,
        command: Command,
        done: impl FnOnce(Proposed) + Send + 'static,
    ) {
        let budget = &self.inner.budget;
        let Some(share) = share::take(budget, OVERHEAD_BYTES) else {
            return done(Proposed::Refused(share::busy(budget)));
        };
        let promise = Promise::new(done, share);
        let consensus = self.clone();
        let interleaving = async move {
            promise.resolve(consensus.propose_interleaved(term, command).await);
        };
        let stopping = self.inner.stopping.clone();
        // When consensus stops, the task is dropped and its promise reports an unknown outcome.
        let interleaving = async move { stopping.run_until_cancelled(interleaving).await };
        drop(self.inner.runtime.spawn(interleaving));
    }

    async fn propose_interleaved(&self, term: Term, command: Command) -> Proposed {
        let inner = &*self.inner;
        let _one_at_a_time = inner.interleaving.lock().await;
        let number = inner.next_number();
        let _registered = inner.own_command.register(term, number, command.clone());
        let chunks = Chunks {
            size: inner.entry_bytes_max,
            number,
            command,
        };
        let last = chunks.count() - 1;
        let mut next = 0;
        while next < last {
            next = match self.send(term, &chunks, next..last).await {
                Ok(next) => next,
                Err(refusal) => return Proposed::Refused(refusal),
            };
        }
        loop {
            match self.propose_chunk(term, &chunks, last).await.await {
                Ok(Proposed::Refused(Refusal::Lease | Refusal::Busy { .. }))
                    if self.refusal_for(term).is_none() =>
                {
                    sleep(RETRY_DELAY).await;
                }
                Ok(outcome) => return outcome,
                Err(_dropped) => return Proposed::Unknown,
            }
        }
    }

    /// Sends chunks until one is not committed, and returns its index or the end of the range. It fails when the term
    /// is over.
    async fn send(
        &self,
        term: Term,
        chunks: &Chunks,
        range: std::ops::Range<usize>,
    ) -> Result<usize, Refusal> {
        let mut committed = range.start;
        let mut rest = range;
        let mut sent = VecDeque::new();
        loop {
            while sent.len() < IN_FLIGHT_MAX
                && let Some(next) = rest.next()
            {
                sent.push_back(self.propose_chunk(term, chunks, next).await);
            }
            let Some(first) = sent.pop_front() else {
                return Ok(committed);
            };
            if let Ok(Proposed::Committed { .. }) = first.await {
                committed += 1;
                continue;
            }
            // The chunks in flight after the failed one have no effect. Wait for them before resending.
            for useless in sent {
                let _ = useless.await;
            }
            // The leadership is over, or is being transferred.
            if let Some(refusal) = self.refusal_for(term) {
                return Err(refusal);
            }
            sleep(RETRY_DELAY).await;
            return Ok(committed);
        }
    }

    /// Proposes one chunk. Its data is copied on a thread that may block, because the command may lie in a file.
    async fn propose_chunk(
        &self,
        term: Term,
        chunks: &Chunks,
        index: usize,
    ) -> oneshot::Receiver<Proposed> {
        let (done, outcome) = oneshot::channel();
        let chunks = chunks.clone();
        if let Ok(chunk) = self.inner.disk.run(move || chunks.chunk(index)).await {
            // The receiver may be gone.
            let callback = |outcome| drop(done.send(outcome));
            self.propose_entry(term, Proposal::Interleaved(chunk), callback);
        }
        outcome
    }
}

/// A command, seen as chunks.
#[derive(Clone)]
struct Chunks {
    command: Command,
    number: u64,
    /// Bytes of each chunk but the last.
    size: usize,
}

impl Chunks {
    fn count(&self) -> usize {
        self.command.body().len().div_ceil(self.size)
    }

    /// Returns a chunk with a copy of its data, so that the Raft log's cache does not keep the command's temporary file alive.
    fn chunk(&self, index: usize) -> Chunk {
        let body = self.command.body();
        let begin = index * self.size;
        let end = (begin + self.size).min(body.len());
        let data = body.slice(begin..end).copy().into();
        Chunk::cut(&self.command, self.number, begin, data)
    }
}
