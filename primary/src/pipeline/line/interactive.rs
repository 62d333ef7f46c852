//! Asking for a transaction that stays open: see the writer's side of it.

use std::sync::Arc;

use tidemark_host::Deadline;
use tidemark_protocol::interactive::{EndReason, Run};
use tidemark_protocol::{Failure, FailureKind, Position, RequestId, Rights, Seq, Term};
use tokio::sync::oneshot;
use tokio::time::timeout_at;

use super::{Asked, Claim, GRACE, Line, Written, step};
use crate::failures::{deadline, shut_down, unknown};
use crate::pipeline::spans::Spans;
use crate::pipeline::writer::{Begin, Outcome, Start, Writer};

/// What came of a COMMIT.
#[derive(Debug)]
pub(crate) enum Finished {
    /// It is committed: now, or at an earlier try.
    Committed(Written),
    /// Anything else.
    Not(Outcome),
}

impl Line {
    /// Begins a transaction that holds the writer, under `name`. Gives the state that it begins on. `after`: the highest
    /// sequence number seen in a valid bookmark. Only under `term`, in which the request was let in.
    pub(crate) async fn begin(
        &self,
        name: RequestId,
        start: Start,
        (after, term): (Seq, Term),
        until: Deadline,
    ) -> Result<Position, Failure> {
        let Deadline { expires, limit } = until;
        let late = || {
            let text = format!(
                "the transaction did not begin within its deadline of {limit:?}: others are open, or wait longer"
            );
            Failure::new(FailureKind::Deadline, text)
        };
        // Then no SQL of a client runs, which could take long.
        let is_quick = self.is_unused() && start.savepoints.is_empty();
        // Held as long as the transaction is open, and then until the outcome is known.
        let permits = Arc::clone(&self.permits);
        let permit = timeout_at(expires, permits.acquire_owned()).await;
        let permit = permit.map_err(|_| late())?.map_err(|_| shut_down())?;
        let claim = Claim::new();
        let asked = Asked(Arc::clone(&claim));
        let (begun, outcome) = oneshot::channel();
        let begin = Begin {
            name,
            start,
            after,
            term,
            deadline: expires.into_std(),
            limit,
            claim,
            permit,
            begun,
        };
        let job = move |writer: &mut Writer| writer.wants_to_begin(begin);
        if !is_quick {
            self.post(job);
        } else if let Err(error) = self.strand.post_here(step(job)) {
            self.writer_stopped(error);
        }
        match timeout_at(expires, outcome).await {
            Ok(Ok(position)) => position,
            Ok(Err(_closed)) => Err(shut_down()),
            Err(_elapsed) => {
                if !asked.0.withdraw() {
                    self.give_up(name);
                }
                Err(late())
            }
        }
    }

    /// Runs statements in the open transaction of this name, whose turn of this number it is.
    pub(crate) async fn go_on(
        &self,
        (name, number): (RequestId, u32),
        (rights, run): (Rights, Run),
        until: Deadline,
    ) -> Result<Outcome, Failure> {
        let Deadline { expires, limit } = until;
        let ran = self.ask(move |writer| {
            let until = (expires.into_std(), limit);
            writer.go_on((name, number), (rights, &run), until)
        });
        // SQL stops at the deadline by itself and says so a moment later.
        match timeout_at(expires + GRACE, ran).await {
            Ok(outcome) => outcome.map_err(|_| shut_down()),
            Err(_elapsed) => {
                self.give_up(name);
                Err(deadline(limit))
            }
        }
    }

    /// Commits the open transaction of this name, or tells how an earlier try to do so ended.
    pub(crate) async fn finish(
        &self,
        (name, number): (RequestId, u32),
        term: Term,
        until: Deadline,
    ) -> Result<Finished, Failure> {
        let Deadline { expires, limit } = until;
        let (answer, outcome) = oneshot::channel();
        let spans = Spans::begin(self.id, term, Some(name));
        let sealed = self.ask(move |writer| {
            let until = (expires.into_std(), limit);
            writer.finish(name, number, until, answer, spans)
        });
        let lost = || unknown(Some(name), "the writer stopped");
        let committed = async {
            match sealed.await {
                Ok(None) => outcome.await.map_err(|_| lost())?.map(Finished::Committed),
                Ok(Some(outcome)) => Ok(Finished::Not(outcome)),
                Err(_closed) => Err(lost()),
            }
        };
        let committed = timeout_at(expires + GRACE, committed).await;
        committed.unwrap_or_else(|_| Err(unknown(Some(name), "its deadline passed")))
    }

    /// Undoes the open transaction of this name, if there is one.
    pub(crate) fn give_up(&self, name: RequestId) {
        if self.reading().end(name) {
            return;
        }
        self.post(move |writer| {
            // How it ended otherwise nobody asks.
            let _ = writer.give_up(name);
        });
    }

    /// The same for a client that is told if it ended otherwise.
    pub(crate) async fn roll_back(&self, name: RequestId) -> Result<Option<EndReason>, Failure> {
        if self.reading().end(name) {
            return Ok(None);
        }
        let ended = self.ask(move |writer| writer.give_up(name));
        ended.await.map_err(|_| shut_down())
    }

    /// Undoes the open transactions that keep others waiting for too long.
    pub(crate) fn end_overdue(&self) {
        let ended = self.reading().end_overdue(self.database.position());
        self.post(move |writer| {
            for (name, over) in ended {
                writer.note_over(name, over);
            }
            writer.end_overdue();
        });
    }

    /// Undoes the open transactions, whoever has them.
    pub(crate) fn lose_open(&self) {
        self.reading().end_all();
        self.post(Writer::lose_lease);
    }

    /// Has the writer go on with those who wait for their turn.
    pub(crate) fn next_turn(&self) {
        self.post(|_| {});
    }
}
