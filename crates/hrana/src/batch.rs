//! Runs a Hrana batch: a list of *steps*, each a statement with an optional condition on the outcome of earlier steps.
//!
//! - Outside a transaction, each step is a separate request to the node.
//! - If the batch has both BEGIN and COMMIT, the steps between them go to the node as one atomic request. Their conditions are
//!   evaluated in advance, assuming that no step fails.
//! - If such a step does fail, the whole transaction is rolled back, whereas SQLite would continue it. Its earlier steps report empty
//!   results. Later conditions see the failure, and any remaining step of the transaction fails, except ROLLBACK.
//! - A transaction that outlasts its batch, or has savepoints, runs statement by statement at the leader, with SQLite's usual
//!   behaviour ([`super::interactive`]).

use bytes::Bytes;
use tidemark_protocol::Statement;
use tidemark_protocol::interactive::Mode;
use tidemark_protocol::render::RowShape;

use super::baton::check_expanded;
use super::classify::{Kind, certainly_reads};
use super::stream::{BoundStmt, EMPTY_RESULT, Failed, JOURNAL_MODE, Stop, Stream, apply_want_rows};
use super::wire::{Batch, Condition, Refusal, Step};

/// The outcome of one step of a batch.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Outcome {
    /// The step's condition was false.
    Skipped,
    Done(Bytes),
    Failed(Refusal),
}

pub(super) const DONE: Outcome = Outcome::Done(Bytes::from_static(EMPTY_RESULT.as_bytes()));

impl From<Result<Bytes, Refusal>> for Outcome {
    fn from(result: Result<Bytes, Refusal>) -> Self {
        match result {
            Ok(result) => Self::Done(result),
            Err(refusal) => Self::Failed(refusal),
        }
    }
}

/// The steps from a BEGIN to its COMMIT within one batch, which go to the node as one transaction.
struct BatchTransaction {
    /// The index and statement of each step that runs if none fails.
    runs: Vec<(usize, Statement)>,
    /// Set if the step after `runs` is invalid, and so fails the whole transaction.
    broken: Option<Refusal>,
}

/// Runs all steps, and returns an outcome for each.
pub(super) async fn run(stream: &mut Stream<'_>, batch: &Batch) -> Result<Vec<Outcome>, Stop> {
    let mut outcomes = Vec::with_capacity(batch.steps.len());
    while let Some(step) = batch.steps.get(outcomes.len()) {
        if !should_run(step, &outcomes, stream.is_autocommit()) {
            outcomes.push(Outcome::Skipped);
            continue;
        }
        let at = outcomes.len();
        stream.place.1 = at;
        let ready = stream.bind_stmt(&step.stmt);
        if let Ok(Kind::Begin(mode)) = ready.as_ref().map(|ready| ready.kind)
            && stream.state.may_begin(mode)
            && stream.is_autocommit()
            && !stream.is_aborted()
            && let Some(program) = plan_transaction(stream, batch, mode, &mut outcomes)
        {
            let ran = transact(stream, batch, program, &mut outcomes).await;
            ran.map_err(|stop| stop.after(&outcomes[..at]))?;
        } else {
            let ran = stream.execute(&step.stmt, ready).await;
            outcomes.push(ran.map_err(|stop| stop.after(&outcomes))?.into());
        }
    }
    Ok(outcomes)
}

/// Whether a step runs after these outcomes.
fn should_run(step: &Step, outcomes: &[Outcome], is_autocommit: bool) -> bool {
    let condition = step.condition.as_ref();
    condition.is_none_or(|condition| holds(condition, outcomes, is_autocommit))
}

/// Whether a condition on the steps so far is met.
pub(super) fn holds(condition: &Condition, outcomes: &[Outcome], is_autocommit: bool) -> bool {
    let each = |condition: &Condition| holds(condition, outcomes, is_autocommit);
    match condition {
        Condition::Ok { step } => matches!(outcomes.get(*step), Some(Outcome::Done(_))),
        Condition::Error { step } => matches!(outcomes.get(*step), Some(Outcome::Failed(_))),
        Condition::Not { cond } => !each(cond),
        Condition::And { conds } => conds.iter().all(each),
        Condition::Or { conds } => conds.iter().any(each),
        Condition::IsAutocommit => is_autocommit,
    }
}

/// Collects the steps from the next BEGIN up to its COMMIT or the first invalid step, and appends their predicted `outcomes`. Returns
/// `None` and appends nothing if the transaction must run interactively, for example because the batch does not commit it.
fn plan_transaction(
    stream: &Stream<'_>,
    batch: &Batch,
    mode: Mode,
    outcomes: &mut Vec<Outcome>,
) -> Option<BatchTransaction> {
    let begin = outcomes.len();
    outcomes.push(DONE);
    let mut program = BatchTransaction {
        runs: Vec::new(),
        broken: None,
    };
    let mut bytes = 0;
    for step in &batch.steps[begin + 1..] {
        if !should_run(step, outcomes, false) {
            outcomes.push(Outcome::Skipped);
            continue;
        }
        let ready = stream.bind_stmt(&step.stmt).and_then(|ready| {
            bytes += ready.statement.sql.len();
            check_expanded(bytes, stream.gateway.admission.limits()).map(|()| ready)
        });
        let BoundStmt { kind, statement } = match ready {
            Ok(ready) => ready,
            Err(refusal) => {
                program.broken = Some(refusal);
                return Some(program);
            }
        };
        match kind {
            Kind::Plain if mode == Mode::Read && !certainly_reads(&statement.sql) => break,
            Kind::Plain => program.runs.push((outcomes.len(), statement)),
            Kind::JournalMode => {
                outcomes.push(Outcome::Done(Bytes::from_static(JOURNAL_MODE.as_bytes())));
                continue;
            }
            // SQLite ignores `PRAGMA foreign_keys` within a transaction.
            Kind::ForeignKeys(_) => {}
            Kind::Commit => {
                outcomes.push(DONE);
                return Some(program);
            }
            Kind::Begin(_) | Kind::Rollback | Kind::Savepoint | Kind::Vacuum => break,
        }
        outcomes.push(DONE);
    }
    outcomes.truncate(begin);
    None
}

/// Runs a batch's transaction on the node, and replaces the predicted `outcomes` with the real ones.
async fn transact(
    stream: &mut Stream<'_>,
    batch: &Batch,
    program: BatchTransaction,
    outcomes: &mut Vec<Outcome>,
) -> Result<(), Stop> {
    stream.foreign_keys.begin();
    if let Some(refusal) = program.broken {
        outcomes.push(Outcome::Failed(refusal));
        stream.state.undone = true;
        return Ok(());
    }
    let (steps, statements): (Vec<usize>, Vec<Statement>) = program.runs.into_iter().unzip();
    let ran = match statements.is_empty() {
        true => Ok(Vec::new()),
        false => stream.run(statements, RowShape::Typed).await?,
    };
    stream.state.end_transaction();
    match ran {
        Ok(results) => {
            for (step, result) in steps.into_iter().zip(results) {
                outcomes[step] = Outcome::Done(apply_want_rows(&batch.steps[step].stmt, result));
            }
        }
        Err(Failed {
            refusal,
            statement,
            is_unknown,
        }) => {
            // A failure that belongs to no statement belongs to the commit.
            let commit = outcomes.len() - 1;
            let failed = statement.and_then(|statement| steps.get(statement).copied());
            outcomes.truncate(failed.unwrap_or(commit));
            outcomes.push(Outcome::Failed(refusal));
            // If the transaction may have committed, do not report it as rolled back.
            stream.state.undone = !is_unknown;
        }
    }
    Ok(())
}
