//! Passes one request of an interactive transaction (BEGIN, statements, COMMIT or ROLLBACK) to `pipeline::interactive`.

use tidemark_host::Deadline;
use tidemark_protocol::interactive::{Action, EndReason, Step, StepResult};
use tidemark_protocol::{Call, Failure};

use super::Leader;
use crate::pipeline::{StepOutcome, StepRunner, WriteResult};

impl Leader<'_> {
    pub(crate) async fn step(&self, step: Step, deadline: Deadline) -> Result<StepResult, Failure> {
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
                match after.await? {
                    Some(after) => runner.begin(mode, after).await,
                    None => Ok(StepOutcome::NotLeading),
                }
            }
            Action::Run(run) => runner.run(step.call.rights, run).await,
            Action::Commit => runner.commit().await,
            Action::RollBack => runner.roll_back().await,
        };
        if let Ok(StepOutcome::Refused { failure, .. }) | Err(failure) = &outcome {
            self.await_holders(handle.id(), Err(failure), &step.call)
                .await?;
        }
        Ok(match outcome? {
            StepOutcome::Done(rendered, position) => {
                // `of_read` also suits a COMMIT, because an answer does not show whether its request wrote.
                let result = WriteResult::of_read(rendered, position);
                let mut answer = result.into_answer(catalogue.bookmark_key(), handle.id());
                if commits {
                    answer.lease = self
                        .await_holders(handle.id(), Ok(position), &step.call)
                        .await?;
                }
                StepResult::Answer(answer)
            }
            StepOutcome::Refused { failure, is_open } => StepResult::Refused { failure, is_open },
            StepOutcome::Ended(reason) => {
                if reason == EndReason::Committed
                    && let Some(position) = self.databases.newest_committed(handle.id())
                {
                    // This answer has no bookmark, so the forwarding replica must confirm too.
                    let call = Call {
                        ticket: None,
                        ..step.call
                    };
                    self.await_holders(handle.id(), Ok(position), &call).await?;
                }
                StepResult::Ended(reason)
            }
            StepOutcome::OutOfOrder => StepResult::OutOfOrder,
            StepOutcome::NotLeading => StepResult::Forward(self.tracker.forward()?),
        })
    }
}
