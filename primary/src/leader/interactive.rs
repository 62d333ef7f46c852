//! Passes one request of an interactive transaction (BEGIN, statements, COMMIT or ROLLBACK) to `pipeline::interactive`.

use tidemark_host::Deadline;
use tidemark_protocol::interactive::{Action, EndReason, Step, StepResult};

use super::holders::depends_on_content;
use super::{Leader, LeaderError, Pending};
use crate::pipeline::{StepOutcome, StepRunner, WriteResult};

impl Leader<'_> {
    pub(crate) async fn step(&self, step: Step, deadline: Deadline) -> Pending<StepResult> {
        let ran = self.run_step(step, deadline).await;
        ran.unwrap_or_else(Pending::from)
    }

    async fn run_step(
        &self,
        step: Step,
        deadline: Deadline,
    ) -> Result<Pending<StepResult>, LeaderError> {
        // This waits until a new branch has its pages. A reader may stay for minutes, and would block the checkpoints of the origin.
        let (catalogue, handle) = self.open(step.database, deadline).await?;
        if step.action != Action::RollBack {
            // A retried COMMIT must not be reported as rolled back if it committed before the database was deleted and undeleted.
            self.check_not_written_before(&handle, Some(step.transaction))
                .await?;
        }
        let runner = StepRunner {
            handle: &handle,
            name: step.transaction,
            number: step.number,
            term: self.term,
            deadline,
            confirm: || self.confirm_or_time_out(deadline),
        };
        let commits = matches!(step.action, Action::Commit);
        let outcome = match step.action {
            Action::Begin { mode } => {
                let after = self.check_bookmark(&catalogue, &handle, step.read, deadline);
                runner.begin(mode, after.await?).await
            }
            Action::Run(run) => runner.run(step.call.rights, run).await,
            Action::Commit => runner.commit(step.call.rights).await,
            Action::RollBack => runner.roll_back().await,
        };
        // The runner confirms the term when a transaction takes its snapshot or the write lock. That holds for its later steps too.
        let confirmed = |result| Pending::confirmed(Ok(result));
        let database = handle.id();
        Ok(match outcome {
            Ok(StepOutcome::Done(rendered, position)) => {
                // `of_read` also suits a COMMIT, because an answer does not show whether its request wrote.
                let result = WriteResult::of_read(rendered, position);
                let answer = result.into_answer(catalogue.bookmark_key(), database);
                let pending = confirmed(StepResult::Answer(answer));
                match commits {
                    true => pending.showing(database, Some(position)),
                    false => pending,
                }
            }
            Ok(StepOutcome::Refused { failure, is_open }) => {
                let shows_content = depends_on_content(&failure);
                let pending = confirmed(StepResult::Refused { failure, is_open });
                match shows_content {
                    true => pending.showing(database, None),
                    false => pending,
                }
            }
            Ok(StepOutcome::Ended(reason @ EndReason::Committed)) => {
                confirmed(StepResult::Ended(reason)).showing(database, None)
            }
            // A later leader may have begun or committed a transaction that this node does not know.
            Ok(StepOutcome::Ended(reason)) => Pending::unconfirmed(Ok(StepResult::Ended(reason))),
            Ok(StepOutcome::OutOfOrder) => Pending::unconfirmed(Ok(StepResult::OutOfOrder)),
            Ok(StepOutcome::NotLeading) => return Err(LeaderError::NotLeading),
            Err(failure) => Pending::unconfirmed(Err(failure)).showing(database, None),
        })
    }
}
