//! Transactions that stay open: BEGIN in one request of a stream, COMMIT in another.
//!
//! The node that leads has them. The baton says which is the stream's and how many steps it has had, so a stream goes on at
//! any node, which hands its requests on. A baton that was used does not work again: a step is taken once.
//!
//! A transaction that the node ended is not taken for a new one. Whatever its client sends next fails, until it says
//! ROLLBACK or COMMIT, which fails too. But for a COMMIT that was on its way: the node knows by the transaction's name
//! whether it happened, at this node or at its successor.
//!
//! What was done in a transaction and not committed binds nobody, so a request whose node leads no more is done anew as
//! a whole where another leads, and fails there if its transaction was begun before.

use bytes::Bytes;
use md5::{Digest, Md5};
use tidemark_protocol::interactive::{Action, EndReason, Mode, Run, Step, StepResult};
use tidemark_protocol::render::RowShape;
use tidemark_protocol::{Failure, FailureKind, RequestId, Rights, Statement};

use super::baton::Open;
use super::refusal::{of_statement, refusal};
use super::results::elements;
use super::stream::{Failed, NOTHING, Ran, Stop, Stream, no_transaction};
use super::wire::Refusal;
use crate::handover::settled;

/// What the answer to a statement that has none consists of.
const DONE: Bytes = Bytes::from_static(NOTHING.as_bytes());

impl Stream<'_> {
    /// BEGIN.
    pub(super) async fn begin(&mut self, mode: Mode) -> Result<Result<Bytes, Refusal>, Stop> {
        self.kept.open = Some(Open(self.transaction_name(), 0));
        let came = self.step(Action::Begin { mode }).await?;
        let failure = match came {
            Ok(StepResult::Answer(answer)) => {
                self.note_read(&answer);
                return Ok(Ok(DONE));
            }
            Ok(StepResult::Refused { failure, .. }) | Err(failure) => failure,
            Ok(StepResult::Ended(_) | StepResult::OutOfOrder | StepResult::Forward(_)) => {
                let text = "this node leads no more: the transaction did not begin";
                Failure::new(FailureKind::Unavailable, text)
            }
        };
        self.let_go();
        self.not_begun = true;
        Ok(Err(if failure.kind == FailureKind::Deadline {
            // As SQLite says when others write for too long.
            refusal("SQLITE_BUSY", failure.message)
        } else {
            of_statement(&failure)
        }))
    }

    /// Runs statements in the open transaction.
    pub(super) async fn within(
        &mut self,
        statements: Vec<Statement>,
        shape: RowShape,
    ) -> Result<Ran, Stop> {
        let count = statements.len();
        let query = self.gateway.statistics.identify(&statements);
        let action = Action::Run(Run {
            statements,
            shape: shape.into(),
            form: self.ask.form,
            connection: self.kept.connection(),
        });
        let (failure, is_open) = match self.step(action).await? {
            Ok(StepResult::Answer(answer)) => {
                let now_ms = self.gateway.handles.clock.unix_ms();
                let (tally, bytes) = (&answer.tally, answer.results.len());
                let statistics = &self.gateway.statistics;
                statistics.count(self.database, &query, tally, bytes, now_ms);
                self.note_read(&answer);
                return Ok(Ok(elements(&answer.results, count)));
            }
            Ok(StepResult::Ended(EndReason::Committed)) => {
                let text = "an earlier try of this request committed the transaction; what this statement answered \
                            then is lost";
                return Ok(Err(whole(refusal("TRANSACTION_COMMITTED", text))));
            }
            Ok(StepResult::Ended(over)) => {
                self.is_undone();
                return Ok(Err(whole(of_the_end(over))));
            }
            Ok(StepResult::Refused { failure, is_open }) => (failure, is_open),
            Ok(StepResult::OutOfOrder | StepResult::Forward(_)) => (used(), false),
            Err(failure) => (failure, false),
        };
        let failed = self.failed(&failure);
        if !is_open && failed.refusal.code == "SQLITE_CONSTRAINT" {
            // `OR ROLLBACK` or `RAISE(ROLLBACK)`: the client's own SQL has ended the transaction, as on any connection.
            self.let_go();
            self.kept.rolled_back = true;
        } else if !is_open {
            self.is_undone();
        }
        Ok(Err(failed))
    }

    /// COMMIT.
    pub(super) async fn commit(&mut self) -> Result<Result<Bytes, Refusal>, Stop> {
        let (refused, is_open) = match self.step(Action::Commit).await? {
            Ok(StepResult::Answer(answer)) => {
                self.kept.open = None;
                self.note(&answer);
                self.wrote = true;
                return Ok(Ok(DONE));
            }
            // A foreign key that is violated, perhaps: the client can mend it.
            Ok(StepResult::Refused { failure, is_open }) => (of_statement(&failure), is_open),
            Ok(StepResult::Ended(over)) => (of_the_end(over), false),
            Ok(StepResult::OutOfOrder | StepResult::Forward(_)) => (of_statement(&used()), false),
            Err(failure) => {
                // What may have happened must not be done again.
                self.wrote |= failure.kind == FailureKind::Unknown;
                (of_statement(&failure), false)
            }
        };
        if !is_open {
            self.let_go();
        }
        Ok(Err(refused))
    }

    /// ROLLBACK, or the end of the stream.
    pub(super) async fn roll_back(&mut self) -> Result<Result<Bytes, Refusal>, Stop> {
        let came = self.step(Action::RollBack).await?;
        self.kept.open = None;
        Ok(match came {
            Ok(StepResult::Ended(EndReason::Committed)) => Err(no_transaction("rollback")),
            // Whatever else: nobody has it any more.
            Ok(_) | Err(_) => Ok(DONE),
        })
    }

    /// The transaction is over before its client says so: what was meant for it fails from now on.
    fn is_undone(&mut self) {
        self.let_go();
        self.kept.undone = true;
    }

    /// The stream has no transaction any more, nor has the node, should it have had it still.
    fn let_go(&mut self) {
        if let Some(Open(transaction, _)) = self.kept.open.take() {
            self.gateway.node.abandon(self.database, transaction);
        }
    }

    async fn step(&mut self, action: Action) -> Result<Result<StepResult, Failure>, Stop> {
        let Some(Open(transaction, number)) = self.kept.open else {
            let text = "no transaction is open";
            return Ok(Err(Failure::new(FailureKind::Internal, text)));
        };
        let deadline = match self.ask.remaining() {
            Ok(deadline) => deadline,
            Err(failure) => return Ok(Err(failure)),
        };
        let step = Step {
            database: self.database,
            transaction,
            number,
            action,
            read: self.ask.read,
            deadline,
            rights: Rights::NONE,
        };
        let has_begun = std::mem::replace(&mut self.is_at_work, true);
        let begins = matches!(step.action, Action::Begin { .. });
        let came = settled(deadline, self.gateway.node.step(step)).await;
        match came {
            Ok(StepResult::Forward(why)) if !self.wrote => {
                self.is_at_work = has_begun;
                Err(Stop::Elsewhere(why))
            }
            Ok(StepResult::Forward(_)) => Ok(Ok(StepResult::Ended(EndReason::Lost))),
            // Another request has this step, or had it, and goes on.
            Ok(StepResult::OutOfOrder) => {
                self.is_at_work = false;
                Err(Stop::Failed(used()))
            }
            // Nothing that counts has happened: another node may do it all.
            Err(failure) if failure.kind == FailureKind::Unavailable && !self.wrote => {
                Err(Stop::Failed(failure))
            }
            came => {
                let was_taken = matches!(
                    came,
                    Ok(StepResult::Answer(_) | StepResult::Refused { is_open: true, .. })
                );
                if was_taken && !begins {
                    self.kept.open = Some(Open(transaction, number + 1));
                }
                Ok(came)
            }
        }
    }

    /// A name for the transaction that begins here. The same request has the same, however often it comes.
    fn transaction_name(&self) -> RequestId {
        let Some(request) = self.name() else {
            return self.gateway.forwarder.made_up();
        };
        // It is none of the names that writes have.
        let mut named = Md5::new();
        named.update(b"transaction");
        named.update(request.to_bytes());
        let named = uuid::Builder::from_md5_bytes(named.finalize().into());
        RequestId::new(named.into_uuid())
    }
}

fn whole(refusal: Refusal) -> Failed {
    Failed {
        refusal,
        statement: None,
        is_unknown: false,
    }
}

fn of_the_end(over: EndReason) -> Refusal {
    match over {
        EndReason::Committed => refusal(
            "TRANSACTION_COMMITTED",
            "the transaction was committed before",
        ),
        EndReason::Idle { after } => {
            let text = format!("the transaction was undone: nothing came for it in {after:.1?}");
            refusal("TRANSACTION_TIMEOUT", text)
        }
        EndReason::Long { after } => {
            let text = format!("the transaction was undone after {after:.1?}, for others waited");
            refusal("TRANSACTION_TIMEOUT", text)
        }
        EndReason::Lost => {
            let text = "the transaction was undone: the node that had it leads no more, or it ended long ago";
            refusal("STREAM_EXPIRED", text)
        }
    }
}

fn used() -> Failure {
    let text = "Received a baton that has already been used";
    Failure::new(FailureKind::BadRequest, text)
}
