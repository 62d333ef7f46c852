//! Transactions that stay open between requests: a lease on the writer.
//!
//! One that has only read has none yet, unless it was begun to write: see [`mod@crate::pipeline::reading`].
//!
//! 1. Whoever wants to begin one queues ([`Writer::wants_to_begin`]). When it is its turn, nothing else is begun until all
//!    that was proposed is committed and flushed: an open transaction would hold the flush up, and what it reads is
//!    answered at once, so it has to rest on committed state.
//! 2. While it is open its statements run here, one turn after the other ([`Writer::go_on`]). Readers, replicas and other
//!    databases notice nothing. Whatever else would write waits ([`Writer::in_turn`]), within its own deadline.
//! 3. COMMIT makes one record of it ([`Writer::finish`]), and from there on it is a write like any other: proposed, durable
//!    on a majority, flushed, answered. The lease ends when the record is made, so the next write is pipelined behind it.
//!
//! # What is on disk when
//!
//! Nothing of an open transaction, on any node. Its record is in the log of a majority when its COMMIT is answered.
//!
//! # How it ends otherwise
//!
//! | what happens | to the transaction | to its client |
//! |---|---|---|
//! | its client is silent while others wait, or takes too long ([`Writer::end_overdue`]) | undone | [`EndReason::Idle`], [`EndReason::Long`] |
//! | this node leads no more, or a transaction of another leader arrives | undone | [`EndReason::Lost`], from any leader |
//! | the same, but COMMIT was proposed | what the log says | the successor knows: the record has the transaction's name |
//! | the database is deleted, or a peer's copy takes its place | undone | there is no such database; [`EndReason::Lost`] |
//! | a checkpoint is due behind a commit | there is none open then | |
//! | the log wants to be cut | it waits for its turn, as a write does | |
//! | the process dies | nothing of it was anywhere | [`EndReason::Lost`] |
//!
//! A restore, and whatever else changes the database here, has to wait for its turn like a write, or ends the transaction:
//! the engine sees to that.
//!
//! # Who waits for how long
//!
//! Behind a large transaction that is on its way into the log everybody waits, until it has its outcome.
//!
//! Writes go before the next transaction that stays open, so a write waits for one of those at most. Of many clients
//! that all forget to commit, each next one is given half the time of the one before, down to a bound.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_engine::{Control, ExecuteError};
use tidemark_protocol::interactive::{EndReason, Run};
use tidemark_protocol::render::{AnswerShape, Rendered, Renderer, RowShape, ValueForm};
use tidemark_protocol::{
    Failure, FailureKind, Position, RequestId, Right, Rights, Seq, Statement, Term,
};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time;

use super::{InFlight, NOT_KEPT, Waiter, Writer, execute_failure};
use crate::failures::not_leading;
use crate::pipeline::line::{Claim, Written};
use crate::pipeline::open::Listed;
use crate::pipeline::spans::Spans;
use crate::sabotage;

/// How long a client may do nothing within a transaction while others wait.
const IDLE_MAX: Duration = Duration::from_secs(5);
/// The same where those before it forgot to end theirs, at least: a round trip around the world.
const IDLE_MIN: Duration = Duration::from_millis(300);
/// How long it may do nothing if nobody waits: it keeps the log from being cut, and files open.
const ALONE_IDLE_MAX: Duration = Duration::from_secs(10 * 60);
/// How long a transaction may take while others wait.
const LENGTH_MAX: Duration = Duration::from_secs(30);
/// Writes that are done one after the other before what was committed meanwhile gets its turn.
const TOGETHER_MAX: usize = 32;
/// Transactions whose ends are remembered for their clients.
const OVER_MAX: usize = 256;

/// Something that waits until no transaction is open.
type Job = Box<dyn FnOnce(&mut Writer) + Send>;

/// What a transaction goes on from.
#[derive(Debug, Default)]
pub(crate) struct Start {
    /// Turns that it has had.
    pub(crate) number: u32,
    /// It has read this state, and must not begin on another.
    pub(crate) read: Option<Position>,
    /// Its statements about savepoints so far.
    pub(crate) savepoints: Vec<Statement>,
}

/// A transaction that wants to begin.
#[derive(Debug)]
pub(crate) struct Begin {
    pub(crate) name: RequestId,
    pub(crate) start: Start,
    /// The highest sequence number seen in a valid bookmark.
    pub(crate) after: Seq,
    /// Under which it was let in.
    pub(crate) term: Term,
    pub(crate) deadline: Instant,
    pub(crate) limit: Duration,
    pub(crate) claim: Arc<Claim>,
    pub(crate) permit: OwnedSemaphorePermit,
    /// Told the state that it begins on.
    pub(crate) begun: oneshot::Sender<Result<Position, Failure>>,
}

/// What came of a turn.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// It was done, on this state.
    Done(Rendered, Position),
    /// It was refused, and the transaction is open still, or not.
    Refused {
        failure: Failure,
        is_open: bool,
    },
    Ended(EndReason),
    OutOfOrder,
}

/// The open transaction.
#[derive(Debug)]
struct Lease {
    name: RequestId,
    term: Term,
    after: Seq,
    permit: OwnedSemaphorePermit,
    /// Turns that it has had.
    number: u32,
    since: time::Instant,
    /// When the last of them ended.
    used: time::Instant,
    _listed: Listed,
}

/// Who holds the writer.
#[derive(Debug, Default)]
enum Holder {
    #[default]
    Nobody,
    /// What was proposed before it is not flushed yet.
    Next(Begin),
    Lease(Lease),
    /// A large transaction that leads here has no outcome yet: other databases' go before it, this one's must not.
    Large(Position),
}

/// Who may write, and who is next.
#[derive(Default)]
pub(super) struct Turns {
    holder: Holder,
    /// Writes that are done before the next transaction begins.
    due: VecDeque<Job>,
    /// Those that came since.
    writes: VecDeque<Job>,
    begins: VecDeque<Begin>,
    /// How many in a row were undone because their clients did nothing.
    forgotten: u32,
    /// The last ones that ended otherwise than by their clients' will.
    over: VecDeque<(RequestId, EndReason)>,
}

impl std::fmt::Debug for Turns {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Turns")
            .field("holder", &self.holder)
            .field("writes", &(self.due.len() + self.writes.len()))
            .field("begins", &self.begins.len())
            .finish_non_exhaustive()
    }
}

impl Turns {
    pub(super) fn is_free(&self) -> bool {
        matches!(self.holder, Holder::Nobody)
            && self.due.is_empty()
            && self.writes.is_empty()
            && self.begins.is_empty()
    }

    fn keep_waiting(&self) -> bool {
        !(self.due.is_empty() && self.writes.is_empty() && self.begins.is_empty())
    }

    pub(super) fn note_over(&mut self, name: RequestId, over: EndReason) {
        if self.over.len() == OVER_MAX {
            self.over.pop_front();
        }
        self.over.push_back((name, over));
    }
}

impl Writer {
    /// Does it now, or as soon as it is its turn if a transaction is open.
    pub(crate) fn in_turn(&mut self, job: impl FnOnce(&mut Self) + Send + 'static) {
        if self.turns.is_free() {
            job(self);
        } else {
            self.turns.writes.push_back(Box::new(job));
        }
    }

    /// What comes next waits until the transaction that leads here has its outcome.
    pub(super) fn wait_for_large(&mut self, up_to: Position) {
        self.turns.holder = Holder::Large(up_to);
    }

    /// See the module. [`Writer::next_turn`] begins it.
    pub(crate) fn wants_to_begin(&mut self, begin: Begin) {
        // The same request came again: what its first try began nobody knows how to go on with.
        if self.give_up(begin.name) == Some(EndReason::Committed) {
            let text =
                "an earlier try of this request committed the transaction: it is not done again";
            let refused = Failure::new(FailureKind::BadRequest, text);
            // Whoever is gone wants no answer.
            let _ = begin.begun.send(Err(refused));
            return;
        }
        self.turns.begins.push_back(begin);
    }

    /// Goes on with those who wait, as far as nobody holds the writer. To be called after whatever may have changed that.
    pub(crate) fn next_turn(&mut self) {
        if self.turns.is_free() {
            return;
        }
        for _ in 0..TOGETHER_MAX {
            match std::mem::take(&mut self.turns.holder) {
                Holder::Nobody => {}
                Holder::Next(begin) => {
                    if let Some(begin) = self.begin(begin) {
                        self.turns.holder = Holder::Next(begin);
                        return;
                    }
                    continue;
                }
                lease @ Holder::Lease(_) => {
                    self.turns.holder = lease;
                    return;
                }
                Holder::Large(up_to) => {
                    let is_open = |entry: &InFlight| entry.proposed && entry.up_to == up_to;
                    if self.in_flight.iter().any(is_open) {
                        self.turns.holder = Holder::Large(up_to);
                        return;
                    }
                }
            }
            if let Some(write) = self.turns.due.pop_front() {
                write(self);
            } else if let Some(begin) = self.turns.begins.pop_front() {
                self.turns.holder = Holder::Next(begin);
            } else if let Some(write) = self.turns.writes.pop_front() {
                write(self);
            } else {
                return;
            }
        }
        if let Some(line) = self.line.upgrade() {
            line.next_turn();
        }
    }

    /// Gives it back if it is too early.
    fn begin(&mut self, begin: Begin) -> Option<Begin> {
        if begin.begun.is_closed() {
            return None;
        }
        self.propose_held();
        if self.stalled || !self.in_flight.is_empty() {
            return Some(begin);
        }
        let Begin {
            name,
            start,
            after,
            term,
            deadline,
            limit,
            claim,
            permit,
            begun,
        } = begin;
        if !claim.begin() {
            return None;
        }
        let control = Control::until(deadline);
        let ready = self
            .may_run(term)
            .and_then(|()| self.begin_from(&start, &control, limit));
        let position = self.owner.position();
        let ready = ready.and_then(|()| position.ok_or_else(not_leading));
        let Ok(position) = ready else {
            self.end_if_failed();
            // Whoever is gone wants no answer.
            let _ = begun.send(ready);
            return None;
        };
        let now = time::Instant::now();
        let open = &self.context.open;
        self.turns.holder = Holder::Lease(Lease {
            name,
            term,
            after,
            permit,
            number: start.number,
            since: now,
            used: now,
            _listed: open.list(self.database.id(), self.line.clone()),
        });
        if begun.send(Ok(position)).is_err() {
            self.end_lease(None);
        }
        None
    }

    fn begin_from(
        &mut self,
        start: &Start,
        control: &Control,
        limit: Duration,
    ) -> Result<(), Failure> {
        check_unchanged(start.read, self.owner.position())?;
        let begun = self.owner.begin(control);
        begun.map_err(|error| execute_failure(error, limit))?;
        if start.savepoints.is_empty() {
            return Ok(());
        }
        let (answer, served_by) = (self.context.answer, &self.context.served_by);
        let shape = AnswerShape::from(RowShape::Typed);
        let mut unread = Renderer::new(shape, ValueForm::default(), answer, served_by);
        let rights = Right::Write.into();
        let set = self
            .owner
            .go_on(rights, &start.savepoints, control, &mut unread);
        set.map_err(|error| {
            let failure = execute_failure(error, limit);
            if self.owner.give_up().is_err() {
                self.end_if_failed();
            }
            failure
        })
    }

    /// Keeps what the client of a transaction is to be told that had not written.
    pub(crate) fn note_over(&mut self, name: RequestId, over: EndReason) {
        self.turns.note_over(name, over);
    }

    /// Runs statements in a turn of the open transaction.
    pub(crate) fn go_on(
        &mut self,
        (name, number): (RequestId, u32),
        (rights, run): (Rights, &Run),
        (deadline, limit): (Instant, Duration),
    ) -> Outcome {
        if let Err(outcome) = self.take_step(name, number) {
            return outcome;
        }
        let mut sink = run.renderer(self.context.answer, &self.context.served_by);
        let control = Control::until(deadline);
        let ran = self
            .owner
            .go_on(rights, &run.statements, &control, &mut sink);
        self.note_use();
        match (ran, self.owner.position()) {
            (Ok(()), Some(position)) => Outcome::Done(sink.finish(), position),
            (Ok(()), None) => self.lose(),
            (Err(error), _) => self.refuse_turn(error, limit),
        }
    }

    /// Commits the open transaction. `None`: `answer` tells once the log has it, or an earlier try of this told.
    pub(crate) fn finish(
        &mut self,
        name: RequestId,
        number: u32,
        (deadline, limit): (Instant, Duration),
        answer: oneshot::Sender<Result<Written, Failure>>,
        mut spans: Spans,
    ) -> Option<Outcome> {
        if let Err(outcome) = self.take_step(name, number) {
            let is_over = matches!(outcome, Outcome::Ended(_));
            let waiter = Waiter {
                answer,
                _permit: None,
            };
            let earlier = self.earlier_try(Some(name).filter(|_| is_over), waiter);
            return earlier.map(|_| outcome);
        }
        let Holder::Lease(lease) = &self.turns.holder else {
            return Some(Outcome::Ended(EndReason::Lost));
        };
        let (term, after) = (lease.term, lease.after);
        let stamp = self.stamp(Some(name), after);
        spans.enter(crate::metrics::Stage::Execute);
        let transaction = match self.owner.finish(&stamp, &Control::until(deadline)) {
            Ok(transaction) => transaction,
            Err(error) => {
                self.note_use();
                return Some(self.refuse_turn(error, limit));
            }
        };
        let permit = self.release().map(|lease| lease.permit);
        self.turns.forgotten = 0;
        let waiter = Waiter {
            answer,
            _permit: permit,
        };
        let rendered = Rendered {
            results: NOT_KEPT,
            ..Rendered::default()
        };
        self.propose(Some(name), term, rendered, transaction, waiter, spans);
        self.propose_held();
        None
    }

    /// Undoes the open transaction if it has this name. Otherwise tells how that one ended.
    pub(crate) fn give_up(&mut self, name: RequestId) -> Option<EndReason> {
        if matches!(&self.turns.holder, Holder::Lease(lease) if lease.name == name) {
            self.turns.forgotten = 0;
            self.end_lease(None);
            return None;
        }
        Some(self.how_it_ended(name))
    }

    /// Undoes the open transaction, whoever has it: what it rests on is no more, or this node ends.
    pub(crate) fn lose_lease(&mut self) {
        if matches!(self.turns.holder, Holder::Lease(_)) {
            self.end_lease(Some(EndReason::Lost));
        }
    }

    /// Undoes the open transaction if others wait for too long because of it.
    pub(crate) fn end_overdue(&mut self) {
        let Holder::Lease(lease) = &self.turns.holder else {
            return;
        };
        let keeps_waiting = self.turns.keep_waiting();
        let forgotten = self.turns.forgotten;
        let Some(over) = overdue(lease.used, lease.since, keeps_waiting, forgotten) else {
            return;
        };
        if matches!(over, EndReason::Idle { .. }) {
            self.turns.forgotten = forgotten.saturating_add(1);
        }
        tracing::info!(database = %self.database.id(), ?over, "an open transaction was undone");
        self.end_lease(Some(over));
    }

    /// Counts a turn of the open transaction, if it is that one's and the next.
    fn take_step(&mut self, name: RequestId, number: u32) -> Result<(), Outcome> {
        let term = self.context.term();
        if let Holder::Lease(lease) = &mut self.turns.holder
            && lease.name == name
        {
            if lease.number != number {
                return Err(Outcome::OutOfOrder);
            }
            if term == Some(lease.term) && self.owner.is_interactive() {
                lease.number += 1;
                return Ok(());
            }
            return Err(self.lose());
        }
        Err(Outcome::Ended(self.how_it_ended(name)))
    }

    fn how_it_ended(&self, name: RequestId) -> EndReason {
        let is_committed = self.remembered.get(&name).is_some();
        let in_flight = || {
            let mut requests = self.in_flight.iter().map(|entry| entry.request);
            requests.any(|request| request == Some(name))
        };
        if is_committed || in_flight() {
            return EndReason::Committed;
        }
        let mut over = self.turns.over.iter().rev();
        let over = over.find(|(known, _)| *known == name);
        over.map_or(EndReason::Lost, |(_, over)| *over)
    }

    fn note_use(&mut self) {
        if let Holder::Lease(lease) = &mut self.turns.holder {
            lease.used = time::Instant::now();
        }
    }

    fn refuse_turn(&mut self, error: ExecuteError, limit: Duration) -> Outcome {
        self.end_if_failed();
        let is_open = self.owner.is_interactive();
        if !is_open {
            self.end_lease(None);
        }
        Outcome::Refused {
            failure: execute_failure(error, limit),
            is_open,
        }
    }

    fn lose(&mut self) -> Outcome {
        self.end_lease(Some(EndReason::Lost));
        Outcome::Ended(EndReason::Lost)
    }

    /// Undoes the open transaction. `over`: what its client is told when it comes back.
    fn end_lease(&mut self, over: Option<EndReason>) {
        let Some(lease) = self.release() else { return };
        if let Some(over) = over {
            self.turns.note_over(lease.name, over);
        }
        if let Err(error) = self.owner.give_up() {
            tracing::error!(database = %self.database.id(), %error, "a transaction could not be undone");
            self.end_if_failed();
        }
    }

    /// Lets the others write again.
    fn release(&mut self) -> Option<Lease> {
        match std::mem::take(&mut self.turns.holder) {
            Holder::Lease(lease) => {
                self.turns.due.append(&mut self.turns.writes);
                Some(lease)
            }
            other @ (Holder::Nobody | Holder::Next(_) | Holder::Large(_)) => {
                self.turns.holder = other;
                None
            }
        }
    }
}

/// Why a transaction has to end, if it has. `forgotten`: how many before it were ended in a row because their clients did
/// nothing.
pub(crate) fn overdue(
    used: time::Instant,
    since: time::Instant,
    keeps_waiting: bool,
    forgotten: u32,
) -> Option<EndReason> {
    let (idle, length) = (used.elapsed(), since.elapsed());
    let idle_max = if keeps_waiting {
        let halved = IDLE_MAX / 2_u32.saturating_pow(forgotten.min(8));
        halved.max(IDLE_MIN)
    } else {
        ALONE_IDLE_MAX
    };
    if idle >= idle_max {
        Some(EndReason::Idle { after: idle })
    } else if keeps_waiting && length >= LENGTH_MAX {
        Some(EndReason::Long { after: length })
    } else {
        None
    }
}

/// A transaction that wants to write must have read the newest state, if any. Otherwise it fails in SQLite's words.
pub(crate) fn check_unchanged(
    read: Option<Position>,
    newest: Option<Position>,
) -> Result<(), Failure> {
    if read.is_none() || read == newest || sabotage::writes_on_old_states() {
        return Ok(());
    }
    let text = "database is locked: SQLITE_BUSY (extended: SQLITE_BUSY_SNAPSHOT): something was committed since this \
                transaction first read; roll it back and repeat it";
    Err(Failure::new(FailureKind::Sql, text))
}
