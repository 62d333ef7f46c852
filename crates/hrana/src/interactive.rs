//! Interactive transactions: BEGIN comes in one HTTP request, and COMMIT in a later one.
//!
//! The transaction lives at the leader, and other nodes forward its requests. Its operations (*steps*) are numbered. The baton, which
//! the client sends back with each request, has the transaction's id and step number, so a reused baton is rejected.
//!
//! If the server rolls a transaction back, the client's later statements must not run in autocommit mode. They fail until the client
//! sends ROLLBACK or COMMIT. If a COMMIT was already in flight, the current leader looks up its outcome by the transaction's id.
//!
//! A change of leader or a move of the database loses an open transaction. If it has not yet read or written, it restarts at the new
//! leader, unnoticed by the client. Otherwise it fails.

use bytes::Bytes;
use md5::{Digest, Md5};
use tidemark_protocol::failure_texts::committed_by_earlier_try;
use tidemark_protocol::interactive::{Action, EndReason, Mode, Run, Step, StepResult};
use tidemark_protocol::render::RowShape;
use tidemark_protocol::{Failure, FailureKind, RequestId, Statement};
use tidemark_router::outcome::await_outcome;

use super::baton::{Open, Restartable};
use super::classify::{Kind, only_statement};
use super::refusal::{of_statement, refusal};
use super::results::split_results;
use super::stream::{EMPTY_RESULT, Failed, RunResult, Stop, Stream, no_transaction};
use super::wire::Refusal;

/// The result of a statement that returns nothing.
const DONE: Bytes = Bytes::from_static(EMPTY_RESULT.as_bytes());
/// The most bytes of savepoint statements that a baton carries to restart a transaction that has not read or written.
const REPLAYED_BYTES_MAX: usize = 4 << 10;

impl Stream<'_> {
    pub(super) async fn begin(&mut self, mode: Mode) -> Result<Result<Bytes, Refusal>, Stop> {
        self.state.open = Some(Open(self.transaction_id(), 0));
        let result = self.step(Action::Begin { mode }).await?;
        let failure = match result {
            Ok(StepResult::Answer(answer)) => {
                self.note_read(&answer);
                let savepoints = Vec::new();
                self.state.unused = Some(Restartable { mode, savepoints });
                return Ok(Ok(DONE));
            }
            Ok(StepResult::Refused { failure, .. }) | Err(failure) => failure,
            Ok(StepResult::Ended(_) | StepResult::OutOfOrder | StepResult::Forward(_)) => {
                Failure::unavailable("this node leads no more: the transaction did not begin")
            }
        };
        self.abandon();
        self.begin_failed = true;
        Ok(Err(if failure.kind == FailureKind::Deadline {
            // SQLite reports this code when other writers take too long.
            refusal("SQLITE_BUSY", failure.message)
        } else {
            of_statement(&failure)
        }))
    }

    /// Runs statements in the open transaction.
    pub(super) async fn run_in_transaction(
        &mut self,
        statements: Vec<Statement>,
        shape: RowShape,
    ) -> Result<RunResult, Stop> {
        let count = statements.len();
        let query = self.gateway.statistics.identify(&statements);
        let unused = self.state.unused.clone();
        let unused = unused.and_then(|unused| add_savepoint(unused, &statements));
        let action = self.run_action(statements, shape);
        let gateway = self.gateway;
        let run = gateway.begin_query(self.database, Some(query), None);
        let result = self.step_or_begin_again(action).await;
        match &result {
            Ok(Ok(StepResult::Answer(answer))) => run.answered(answer),
            Ok(Ok(StepResult::Refused { failure, .. }) | Err(failure)) => run.failed(failure),
            Ok(Ok(_)) | Err(_) => run.forget(),
        }
        let (failure, is_open) = match result? {
            Ok(StepResult::Answer(answer)) => {
                self.state.unused = unused;
                self.note_read(&answer);
                return Ok(Ok(split_results(&answer.results, count)));
            }
            Ok(StepResult::Ended(EndReason::Committed)) => {
                let text = "an earlier try of this request committed the transaction; what this statement answered \
                            then is lost";
                return Ok(Err(general_failure(refusal("TRANSACTION_COMMITTED", text))));
            }
            Ok(StepResult::Ended(over)) => {
                self.mark_undone();
                return Ok(Err(general_failure(ended_error(over))));
            }
            Ok(StepResult::Refused { failure, is_open }) => (failure, is_open),
            Ok(StepResult::OutOfOrder | StepResult::Forward(_)) => (baton_reused(), false),
            Err(failure) => (failure, false),
        };
        let failed = self.record_failure(&failure);
        if !is_open && failed.refusal.code == "SQLITE_CONSTRAINT" {
            // `OR ROLLBACK` or `RAISE(ROLLBACK)`: the client's own SQL has ended the transaction, as on any connection.
            self.abandon();
            self.state.rolled_back = true;
        } else if !is_open {
            self.mark_undone();
        }
        Ok(Err(failed))
    }

    pub(super) async fn commit(&mut self) -> Result<Result<Bytes, Refusal>, Stop> {
        let (refused, is_open) = match self.step_or_begin_again(Action::Commit).await? {
            Ok(StepResult::Answer(answer)) => {
                self.state.open = None;
                self.note(&answer);
                self.wrote = true;
                return Ok(Ok(DONE));
            }
            // The transaction may stay open, so that the client can fix the cause, such as a violated foreign key.
            Ok(StepResult::Refused { failure, is_open }) => (of_statement(&failure), is_open),
            Ok(StepResult::Ended(over)) => (ended_error(over), false),
            Ok(StepResult::OutOfOrder | StepResult::Forward(_)) => {
                (of_statement(&baton_reused()), false)
            }
            Err(failure) => {
                // The commit may have taken effect, so the request must not run again.
                self.wrote |= failure.kind == FailureKind::Unknown;
                (of_statement(&failure), false)
            }
        };
        if !is_open {
            self.abandon();
        }
        Ok(Err(refused))
    }

    /// Runs ROLLBACK, also at the end of a stream.
    pub(super) async fn roll_back(&mut self) -> Result<Result<Bytes, Refusal>, Stop> {
        let result = self.step(Action::RollBack).await?;
        self.state.open = None;
        Ok(match result {
            Ok(StepResult::Ended(EndReason::Committed)) => Err(no_transaction("rollback")),
            // After any other result the transaction no longer exists.
            Ok(_) | Err(_) => Ok(DONE),
        })
    }

    /// Marks the transaction as rolled back by the server, so that the client's remaining statements in it fail.
    fn mark_undone(&mut self) {
        self.abandon();
        self.state.undone = true;
    }

    /// Clears the stream's transaction, and rolls it back on the node if it is still open.
    fn abandon(&mut self) {
        if let Some(Open(transaction, _)) = self.state.open.take() {
            self.caller.abandon(self.database, transaction);
        }
    }

    fn run_action(&self, statements: Vec<Statement>, shape: RowShape) -> Action {
        Action::Run(Run {
            statements,
            shape: shape.into(),
            form: self.options.form,
            connection: self.connection(),
            tables: None,
            hides_traces: true,
        })
    }

    /// Runs a step. If the transaction was lost before it read or wrote, restarts the transaction first.
    async fn step_or_begin_again(
        &mut self,
        action: Action,
    ) -> Result<Result<StepResult, Failure>, Stop> {
        // The name in the request may belong to another database by now.
        let is_same_database = self.seen.is_some_and(|it| it.tag() == self.database.tag());
        let unused = self.state.unused.take().filter(|_| is_same_database);
        let (Some(unused), Some(open)) = (unused, self.state.open) else {
            return self.step(action).await;
        };
        let mut result = self.step(action.clone()).await;
        if matches!(result, Ok(Ok(StepResult::Ended(EndReason::Lost)))) {
            result = Box::pin(self.begin_again(open, &unused, action)).await;
        }
        if result.is_err() {
            // Restore the state from before this step, since another node will continue from it.
            (self.state.open, self.state.unused) = (Some(open), Some(unused));
        }
        result
    }

    /// Replays a transaction that has not yet read or written, then runs `action`. The transaction keeps its id and step numbers, so
    /// a retry of this request still takes effect once.
    async fn begin_again(
        &mut self,
        Open(transaction, _): Open,
        unused: &Restartable,
        action: Action,
    ) -> Result<Result<StepResult, Failure>, Stop> {
        let savepoints = unused.savepoints.iter().map(|sql| {
            let (sql, params) = (sql.clone(), Vec::new());
            self.run_action(vec![Statement { sql, params }], RowShape::Typed)
        });
        let begin = Action::Begin { mode: unused.mode };
        let earlier: Vec<_> = [begin].into_iter().chain(savepoints).collect();
        self.state.open = Some(Open(transaction, 0));
        for step in earlier {
            match self.step(step).await? {
                Ok(StepResult::Answer(_)) => {}
                Ok(StepResult::Refused { failure, .. }) => return Ok(Err(failure)),
                ended => return Ok(ended),
            }
        }
        self.step(action).await
    }

    async fn step(&mut self, action: Action) -> Result<Result<StepResult, Failure>, Stop> {
        let Some(Open(transaction, number)) = self.state.open else {
            return Ok(Err(Failure::internal("no transaction is open")));
        };
        let deadline = match self.options.left() {
            Ok(deadline) => deadline,
            Err(failure) => return Ok(Err(failure)),
        };
        let mut call = self.caller.call(self.database, deadline, None);
        call.ticket = self.options.ticket;
        let step = Step {
            call,
            database: self.database,
            transaction: transaction.with_digest(self.options.request.map_or(0, RequestId::digest)),
            number,
            action,
            read: self.options.read,
        };
        let has_begun = std::mem::replace(&mut self.is_mid_step, true);
        let begins = matches!(step.action, Action::Begin { .. });
        let rolls_back = matches!(step.action, Action::RollBack);
        let result = await_outcome(deadline.limit, self.caller.step(step)).await;
        match result {
            Ok(StepResult::Forward(why)) if !self.wrote => {
                self.is_mid_step = has_begun;
                Err(Stop::Forward(why))
            }
            Ok(StepResult::Forward(_)) => Ok(Ok(StepResult::Ended(EndReason::Lost))),
            // The baton was reused. Leave the transaction open, since the request that used it first is continuing it.
            Ok(StepResult::OutOfOrder) => {
                self.is_mid_step = false;
                Err(Stop::Failed(baton_reused()))
            }
            Ok(StepResult::Refused { failure, .. }) | Err(failure)
                if failure == committed_by_earlier_try() =>
            {
                Err(Stop::results_lost())
            }
            Err(failure) if self.may_have_moved(&failure) && !self.wrote => {
                Err(Stop::Failed(failure))
            }
            Err(failure) if self.may_have_moved(&failure) && !rolls_back => {
                self.state.open.take_if(|_| begins);
                Err(Stop::Moved(Vec::new()))
            }
            // Nothing was committed, so another node may run the whole request.
            Err(failure) if failure.kind == FailureKind::Unavailable && !self.wrote => {
                Err(Stop::Failed(failure))
            }
            result => {
                let was_taken = matches!(
                    result,
                    Ok(StepResult::Answer(_) | StepResult::Refused { is_open: true, .. })
                );
                if was_taken && !begins {
                    self.state.open = Some(Open(transaction, number + 1));
                }
                Ok(result)
            }
        }
    }

    /// Returns the id for a transaction that begins here. Every try of the same request gets the same id.
    fn transaction_id(&self) -> RequestId {
        let Some(request) = self.statement_id() else {
            return self.gateway.forwarder.new_request_id();
        };
        // The prefix keeps transaction ids distinct from the request ids of writes.
        let mut named = Md5::new();
        named.update(b"transaction");
        named.update(request.to_bytes());
        let named = uuid::Builder::from_md5_bytes(named.finalize().into());
        RequestId::new(named.into_uuid())
    }
}

/// Records a savepoint statement in `unused`. Returns `None` for anything else, as the transaction then cannot be replayed.
fn add_savepoint(mut unused: Restartable, statements: &[Statement]) -> Option<Restartable> {
    let [Statement { sql, .. }] = statements else {
        return None;
    };
    let bytes = sql.len() + unused.savepoints.iter().map(String::len).sum::<usize>();
    if bytes > REPLAYED_BYTES_MAX || only_statement(sql).ok()?.kind != Kind::Savepoint {
        return None;
    }
    unused.savepoints.push(sql.clone());
    Some(unused)
}

fn general_failure(refusal: Refusal) -> Failed {
    Failed {
        refusal,
        statement: None,
        is_unknown: false,
    }
}

fn ended_error(over: EndReason) -> Refusal {
    match over {
        EndReason::Committed => refusal(
            "TRANSACTION_COMMITTED",
            "the transaction was committed before",
        ),
        EndReason::Idle { after, blocked } => {
            let why = match blocked {
                Some(blocked) => format!("and {blocked}"),
                None => "which is the limit even if nothing waits for it".to_owned(),
            };
            let text = format!(
                "the transaction was undone: nothing came for it in {after:.1?}, {why}. Repeat it with shorter pauses"
            );
            refusal("TRANSACTION_TIMEOUT", text)
        }
        EndReason::Long { after, blocked } => {
            let text = format!(
                "the transaction was undone after {after:.1?}, because {blocked}. Split it into shorter ones"
            );
            refusal("TRANSACTION_TIMEOUT", text)
        }
        EndReason::RolledBack => {
            refusal("STREAM_EXPIRED", "the transaction was rolled back before")
        }
        EndReason::Lost => {
            let text = "the transaction was undone: the node that had it leads no more, its database has moved, \
                        or it ended long ago";
            refusal("STREAM_EXPIRED", text)
        }
    }
}

fn baton_reused() -> Failure {
    Failure::bad_request("Received a baton that has already been used")
}
