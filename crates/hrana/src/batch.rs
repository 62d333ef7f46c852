//! Runs batches: statements with conditions.
//!
//! 1. Outside a transaction, each step is a request of its own to the node.
//! 2. BEGIN starts a *program*: the steps up to its COMMIT that run if none fails. They go to the node together, as one
//!    transaction, which is atomic and takes no longer than any other write.
//! 3. If one of them fails, the conditions of the later steps see that failure. Every step that would still run fails
//!    too, except ROLLBACK, because the transaction is rolled back already. SQLite itself would continue and commit the
//!    rest.
//! 4. The steps before the failed one report no rows and no changes, since they were rolled back.
//!
//! A transaction that does not end within its batch, or has savepoints, stays open at the leader
//! ([`super::interactive`]). There SQLite itself decides what each step does.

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
struct Program {
    /// The index and statement of each step that runs if none fails.
    runs: Vec<(usize, Statement)>,
    /// Set if the step after `runs` is invalid, and so fails the whole transaction.
    broken: Option<Refusal>,
}

/// Runs all steps, and returns an outcome for each.
pub(super) async fn run(stream: &mut Stream<'_>, batch: &Batch) -> Result<Vec<Outcome>, Stop> {
    let mut outcomes = Vec::with_capacity(batch.steps.len());
    while let Some(step) = batch.steps.get(outcomes.len()) {
        if !runs(step, &outcomes, stream.is_autocommit()) {
            outcomes.push(Outcome::Skipped);
            continue;
        }
        let at = outcomes.len();
        stream.place.1 = at;
        let ready = stream.ready(&step.stmt);
        if let Ok(Kind::Begin(mode)) = ready.as_ref().map(|ready| ready.kind)
            && stream.state.may_begin(mode)
            && stream.is_autocommit()
            && !stream.is_interrupted()
            && let Some(program) = program(stream, batch, mode, &mut outcomes)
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
fn runs(step: &Step, outcomes: &[Outcome], is_autocommit: bool) -> bool {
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

/// Collects the transaction that begins with the next step. Adds the outcomes that its steps have if none fails, up to its COMMIT or
/// the first step that cannot run. Returns `None` and adds nothing if the batch does not commit it, or if a read-only transaction may
/// write: the leader decides those cases.
fn program(
    stream: &Stream<'_>,
    batch: &Batch,
    mode: Mode,
    outcomes: &mut Vec<Outcome>,
) -> Option<Program> {
    let begin = outcomes.len();
    outcomes.push(DONE);
    let mut program = Program {
        runs: Vec::new(),
        broken: None,
    };
    let mut bytes = 0;
    for step in &batch.steps[begin + 1..] {
        if !runs(step, outcomes, false) {
            outcomes.push(Outcome::Skipped);
            continue;
        }
        let ready = stream.ready(&step.stmt).and_then(|ready| {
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
    program: Program,
    outcomes: &mut Vec<Outcome>,
) -> Result<(), Stop> {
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
