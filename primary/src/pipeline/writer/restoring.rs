//! Going back to a past state, or beginning with one: a write without statements.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use tidemark_archive::State;
use tidemark_engine::{Stamp, StatePages};
use tidemark_protocol::render::{Rendered, Tally};
use tidemark_protocol::{Failure, Position, RequestId, Seq, Term, Transaction};

use super::{Waiter, Writer, execute_failure};
use crate::pipeline::spans::Spans;

impl Writer {
    /// As [`Writer::execute`]. The answer is what `answer` makes of the position before.
    pub(crate) fn restore(
        &mut self,
        past: &State,
        answer: impl FnOnce(Position) -> Vec<u8>,
        request: Option<RequestId>,
        term: Term,
        waiter: Waiter,
        spans: Spans,
    ) {
        self.held().propose_if_overdue();
        let Some(waiter) = self.earlier_try(request, waiter) else {
            spans.repeated();
            return;
        };
        let restored = self.run_restore(past, answer, request, term);
        self.conclude(restored, request, term, waiter, spans);
    }

    /// Proposes what was made, or refuses.
    fn conclude(
        &mut self,
        made: Result<(Bytes, Option<Transaction>), Failure>,
        request: Option<RequestId>,
        term: Term,
        waiter: Waiter,
        spans: Spans,
    ) {
        match made {
            Ok((results, transaction)) => {
                let tally = Tally::default();
                let rendered = Rendered {
                    results,
                    tally,
                    connection: None,
                };
                self.propose(request, term, rendered, transaction, waiter, spans);
            }
            Err(failure) => self.refuse(failure, waiter, spans),
        }
        self.meter.overlay(self.owner.overlay_bytes());
        self.propose_held();
    }

    fn run_restore(
        &mut self,
        past: &State,
        answer: impl FnOnce(Position) -> Vec<u8>,
        request: Option<RequestId>,
        term: Term,
    ) -> Result<(Bytes, Option<Transaction>), Failure> {
        self.may_run(term)?;
        let stamp = self.stamp(request, Seq::ZERO);
        let answer = self.owner.tip().map(answer).unwrap_or_default();
        let read = |page, into: &mut _| past.page(page, into).map_err(io::Error::other);
        let hashes = past.hashes();
        let restored = self.owner.restore(hashes, read, &stamp, &answer);
        let transaction = restored
            .inspect_err(|_| self.end_if_failed())
            .map_err(|error| execute_failure(error, Duration::ZERO))?;
        Ok((Bytes::from(answer), transaction))
    }

    /// As [`Writer::restore`], for the first transaction of a branch. Writes nothing if there is one already.
    pub(crate) fn fill(
        &mut self,
        content: &dyn StatePages,
        hashes: &[u64],
        term: Term,
        waiter: Waiter,
        spans: Spans,
    ) {
        let filled = self.run_fill(content, hashes, term);
        let filled = filled.map(|transaction| (Bytes::new(), transaction));
        self.conclude(filled, None, term, waiter, spans);
    }

    fn run_fill(
        &mut self,
        content: &dyn StatePages,
        hashes: &[u64],
        term: Term,
    ) -> Result<Option<Transaction>, Failure> {
        self.may_run(term)?;
        if self.owner.tip().is_some_and(|tip| tip.seq != Seq::ZERO) {
            return Ok(None);
        }
        // Bookmarks name its position already, so every try has the sequence number 1. They all have the same content.
        let stamp = Stamp {
            after: Seq::ZERO,
            ..self.stamp(None, Seq::ZERO)
        };
        let read = |page, into: &mut _| content.page(page, into);
        let filled = self.owner.restore(hashes, read, &stamp, &[]);
        filled
            .inspect_err(|_| self.end_if_failed())
            .map_err(|error| execute_failure(error, Duration::ZERO))
    }
}
