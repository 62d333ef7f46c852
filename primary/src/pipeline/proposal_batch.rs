//! Batches executed transactions before they are proposed to Raft.
//!
//! Each separate proposal costs a wakeup and a log append, so transactions that execute back to back are proposed together. A long
//! execution does not delay the batch, which is proposed before or during it. The responses still wait until that execution ends.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tidemark_consensus::{Command, Proposed, Refusal};
use tidemark_protocol::{Term, Transaction};
use tracing::Span;

use super::context::PipelineContext;
use super::handle::DatabaseHandle;
use super::spans;

/// The largest batch. Its first transaction waits for the others.
const BATCH_MAX: usize = 8;
/// After this time a batch is proposed at the next opportunity.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(1);

#[derive(Debug)]
struct Unproposed {
    term: Term,

    transaction: Transaction,
    /// The span in which the commit is reported.
    stage: Span,
    since: Instant,
}

/// The unproposed transactions of one database, in the order of execution.
#[derive(Debug)]
pub(crate) struct ProposalBatch {
    handle: Weak<DatabaseHandle>,
    context: Arc<PipelineContext>,
    transactions: Vec<Unproposed>,
    /// Consensus refused a proposal at once, and the rest of the batch was dropped.
    refused: bool,
}

impl ProposalBatch {
    pub(crate) fn new(handle: Weak<DatabaseHandle>, context: Arc<PipelineContext>) -> Self {
        Self {
            handle,
            context,
            transactions: Vec::new(),
            refused: false,
        }
    }

    pub(crate) fn push(&mut self, term: Term, transaction: Transaction, stage: Span) {
        self.transactions.push(Unproposed {
            term,
            transaction,
            stage,
            since: Instant::now(),
        });
    }

    pub(crate) fn len(&self) -> usize {
        self.transactions.len()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.len() >= BATCH_MAX
    }

    pub(crate) fn is_refused(&self) -> bool {
        self.refused
    }

    /// Drops the batch, because it was built on a refused transaction.
    pub(crate) fn clear(&mut self) {
        self.transactions.clear();
        self.refused = false;
    }

    pub(crate) fn propose_if_overdue(&mut self) {
        let first = self.transactions.first();
        if first.is_some_and(|first| first.since.elapsed() > BATCH_DELAY_MAX) {
            self.propose();
        }
    }

    /// Whether a further transaction is of no use, because the database is deleted or the voter stops.
    pub(crate) fn is_abandoned(&self) -> bool {
        let is_stopping = self.context.is_stopping.load(Ordering::Relaxed);
        let handle = self.handle.upgrade();
        handle.is_none_or(|it| it.is_deleted() || (is_stopping && !it.id().is_internal()))
    }

    pub(crate) fn propose(&mut self) {
        for executed in std::mem::take(&mut self.transactions) {
            if self.refused {
                return;
            }
            let (up_to, stage) = (executed.transaction.header().next, executed.stage);
            let handle = self.handle.clone();
            let dropped = Arc::new(AtomicBool::new(false));
            let dropped_in_time = Arc::clone(&dropped);
            fail::fail_point!("primary::before_propose");
            let done = move |outcome: Proposed| {
                let Some(handle) = handle.upgrade() else {
                    return;
                };
                match outcome {
                    // The state machine passes the committed transaction to the writer, in log order.
                    Proposed::Committed { index } => return spans::committed(&stage, index),
                    Proposed::Refused(why) => handle.refused(up_to, refused(&why)),
                    Proposed::Unknown => handle.on_proposal_lost(up_to),
                }
                dropped.store(true, Ordering::Release);
            };
            let (term, bytes) = (executed.term, executed.transaction.encoded().len());
            let command = Command::Transaction(executed.transaction);
            match self.context.consensus.get() {
                // A large transaction needs fresh disk reports. Proposing it later is safe: it blocks this database's other writes.
                Some(consensus) if consensus.is_interleaved(bytes) => {
                    let (context, consensus) = (Arc::clone(&self.context), consensus.clone());
                    let handle = self.handle.clone();
                    self.context.runtime.spawn(async move {
                        context.disk_room.refresh().await;
                        if context
                            .disk_room
                            .check(&consensus, bytes as u64, false)
                            .is_ok()
                        {
                            consensus.propose(term, command, done);
                        } else if let Some(handle) = handle.upgrade() {
                            handle.refused(up_to, "a voter's disk is full");
                        }
                    });
                }
                Some(consensus) => consensus.propose(term, command, done),
                None => done(Proposed::Unknown),
            }
            self.refused |= dropped_in_time.load(Ordering::Acquire);
        }
    }
}

/// Explains a refusal to the client.
fn refused(why: &Refusal) -> &'static str {
    match why {
        Refusal::Busy { .. } => "other writes fill the memory that the log has for them: try again",
        Refusal::NotLeader { .. } | Refusal::Lease | Refusal::Stopped => {
            "it was not taken into the log"
        }
    }
}
