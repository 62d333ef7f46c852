//! Commands that would hold up others: their parts are spread over the log, with others' entries between them.
//!
//! 1. Whoever leads asks the other members once whether they can read such parts: a voter of an earlier version could not
//!    follow the log from there on.
//! 2. A few parts are on their way at a time ([`AHEAD_MAX`]), so that whatever else is proposed waits for the disk no
//!    longer than these take. One that is refused is sent again, with all that follow it.
//! 3. The last part is proposed when all others are committed. Until then nothing can take effect, which makes every
//!    failure before a certain refusal; from then on the proposal is like any other.
//!
//! One command at a time goes this way. Its order to others of the same caller is the caller's affair: it has to wait for
//! the outcome before it proposes what rests on it.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tidemark_protocol::{Incarnation, NodeId, Term};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::command::KIND_SPREAD;
use super::completion::Promise;
use super::network::TransportError;
use super::parts::{COMMAND_BYTES_MAX, Part};
use super::proposal::Proposal;
use super::proposing::AROUND_BYTES;
use super::wire::{Answer, Request};
use super::{Command, Consensus, Proposed, Refusal};

/// Parts on their way at a time.
const AHEAD_MAX: usize = 4;
/// Pause before a refused part is sent again.
const PAUSE: Duration = Duration::from_millis(20);
/// Time for a member to say what it can read.
const ASK_WAIT: Duration = Duration::from_secs(2);

/// Members that can read parts with others between them.
#[derive(Debug, Default)]
pub(crate) struct Readers(Mutex<HashSet<Incarnation>>);

impl Consensus {
    /// Whether a command of so many bytes goes this way.
    pub fn is_interleaved(&self, bytes: usize) -> bool {
        bytes > self.inner.spread_from
    }

    /// This member is known to read such parts, and need not be asked: it may be down.
    pub fn note_supports_interleaving(&self, member: Incarnation) {
        self.inner.readers.lock().insert(member);
    }

    /// See the module. `done` is called once.
    pub(crate) fn spread(
        &self,
        term: Term,
        command: Command,
        done: impl FnOnce(Proposed) + Send + 'static,
    ) {
        let budget = &self.inner.budget;
        let Some(share) = budget.take(AROUND_BYTES) else {
            let (bytes, count) = (budget.bytes(), budget.count());
            return done(Proposed::Refused(Refusal::Busy { bytes, count }));
        };
        let promise = Promise::new(done, share);
        let consensus = self.clone();
        let spreading = async move {
            match consensus.all_read_parts().await {
                Ok(()) => promise.keep(consensus.spread_now(term, command).await),
                Err(unknown) if command.body().len() <= COMMAND_BYTES_MAX => {
                    tracing::info!(%unknown, "a large command holds up others: not every member can take it otherwise");
                    consensus.propose_in_a_row(term, command, |outcome| promise.keep(outcome));
                }
                Err(unknown) => {
                    tracing::warn!(%unknown, "a command is too large for a member, as far as is known");
                    promise.keep(Proposed::Refused(Refusal::Member));
                }
            }
        };
        let stopping = self.inner.stopping.clone();
        // Dropped where it stands when consensus stops: the promise answers.
        let spreading = async move { stopping.run_until_cancelled(spreading).await };
        drop(self.inner.runtime.spawn(spreading));
    }

    /// Asks those that have not said so yet.
    async fn all_read_parts(&self) -> Result<(), TransportError> {
        let inner = &*self.inner;
        let membership = inner.metrics().membership_config;
        for (id, member) in membership.nodes() {
            let known = |readers: &HashSet<_>| readers.contains(&member.incarnation);
            if *id == inner.node.0 || known(&inner.readers.lock()) {
                continue;
            }
            let node = NodeId(*id);
            let failed = |reason: String| TransportError {
                node,
                address: member.address.clone(),
                reason,
            };
            let question = Request::Reads.encode();
            let question = question.map_err(|error| failed(error.to_string()))?;
            let asked = inner.transport.call(node, member, question, ASK_WAIT);
            let answer = timeout(ASK_WAIT, asked).await;
            let answer = answer.map_err(|late| failed(late.to_string()))??;
            match Answer::decode(&answer) {
                Ok(Answer::Reads { kind }) if kind >= KIND_SPREAD => {}
                answer => return Err(failed(format!("it answered {answer:?}"))),
            }
            inner.readers.lock().insert(member.incarnation);
        }
        Ok(())
    }

    async fn spread_now(&self, term: Term, command: Command) -> Proposed {
        let inner = &*self.inner;
        let _one_at_a_time = inner.spreading.lock().await;
        let number = inner.next_number();
        let _at_hand = inner.at_hand.hold(term, number, command.clone());
        let parts = Parts {
            size: inner.entry_bytes_max,
            number,
            command,
        };
        let last = parts.count() - 1;
        let mut next = 0;
        while next < last {
            next = match self.send(term, &parts, next..last).await {
                Ok(next) => next,
                Err(refusal) => return Proposed::Refused(refusal),
            };
        }
        loop {
            match self.propose_part(term, &parts, last).await.await {
                Ok(Proposed::Refused(Refusal::Lease | Refusal::Busy { .. }))
                    if self.refuses(term).is_none() =>
                {
                    sleep(PAUSE).await;
                }
                Ok(outcome) => return outcome,
                Err(_dropped) => return Proposed::Unknown,
            }
        }
    }

    /// Sends parts until one is not committed. Answers which, or the end. It fails when the term is over.
    async fn send(
        &self,
        term: Term,
        parts: &Parts,
        range: std::ops::Range<usize>,
    ) -> Result<usize, Refusal> {
        let mut committed = range.start;
        let mut rest = range;
        let mut sent = VecDeque::new();
        loop {
            while sent.len() < AHEAD_MAX
                && let Some(next) = rest.next()
            {
                sent.push_back(self.propose_part(term, parts, next).await);
            }
            let Some(first) = sent.pop_front() else {
                return Ok(committed);
            };
            if let Ok(Proposed::Committed { .. }) = first.await {
                committed += 1;
                continue;
            }
            // What is behind it continues nothing.
            for useless in sent {
                let _ = useless.await;
            }
            // The leadership is over, or about to be handed over.
            if let Some(refusal) = self.refuses(term) {
                return Err(refusal);
            }
            sleep(PAUSE).await;
            return Ok(committed);
        }
    }

    /// Proposes one part. Cut off on a thread that may block: what is in a file may have to be read.
    async fn propose_part(
        &self,
        term: Term,
        parts: &Parts,
        index: usize,
    ) -> oneshot::Receiver<Proposed> {
        let (done, outcome) = oneshot::channel();
        let parts = parts.clone();
        if let Ok(part) = self.inner.disk.run(move || parts.part(index)).await {
            // Whoever is gone wants no answer.
            let tell = |outcome| drop(done.send(outcome));
            self.propose_entry(term, Proposal::Spread(part), tell);
        }
        outcome
    }
}

impl Readers {
    fn lock(&self) -> parking_lot::MutexGuard<'_, HashSet<Incarnation>> {
        self.0.lock()
    }
}

/// A command, as parts.
#[derive(Clone)]
struct Parts {
    command: Command,
    number: u64,
    /// Bytes of each but the last.
    size: usize,
}

impl Parts {
    fn count(&self) -> usize {
        self.command.body().len().div_ceil(self.size)
    }

    /// With a copy of its piece: the log keeps that for a while, and must not keep the file.
    fn part(&self, index: usize) -> Part {
        let body = self.command.body();
        let begin = index * self.size;
        let end = (begin + self.size).min(body.len());
        let piece = Bytes::copy_from_slice(&body[begin..end]);
        Part::cut(&self.command, self.number, begin, piece)
    }
}
