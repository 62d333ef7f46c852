//! Transactions that stay open between requests, on the node that leads.
//!
//! What is read in one is as fresh as `first-primary`: it begins on everything that was committed, and a quorum says
//! afterwards that nobody else led by then. Later steps ask nobody: they see that state, and the transaction's own
//! changes. A COMMIT needs the quorum anyway.
//!
//! One that was not begun to write sees the state of its first statement, which is as fresh, until it writes
//! ([`reading`]).

use tidemark_host::Deadline;
use tidemark_protocol::interactive::{Action, Mode, Step, StepResult};
use tidemark_protocol::node::Answer;
use tidemark_protocol::render::Rendered;
use tidemark_protocol::{
    Bookmark, Catalogue, DatabaseId, Delivered, Executed, Failure, Position, RequestId,
};
use tokio::time::Instant;

use super::unfilled::is_unfilled;
use crate::cell::Primary;
use crate::failures::{no_database, not_leading};
use crate::pipeline::{Begun, Finished, Line, Outcome, Start, Taken};

mod reading;

impl Primary {
    pub(super) async fn take_step(&self, step: Step) -> Result<StepResult, Failure> {
        let Step {
            database,
            transaction,
            number,
            action,
            read,
            deadline: limit,
            rights,
        } = step;
        let expires = Instant::now() + limit;
        let until = Deadline { expires, limit };
        if !self.serves() {
            let within = self.contact.patience().min(limit / 4 * 3);
            Box::pin(self.wait_for_a_leader(within)).await;
        }
        let Some(term) = *self.serving.borrow() else {
            return self.turn_elsewhere();
        };
        if !self.contact.is_certainly_fresh(&self.consensus).await {
            return self.turn_elsewhere();
        }
        let catalogue = self.catalogue().ok_or_else(not_leading)?;
        if catalogue.get(database).is_none() {
            return Err(no_database(&database.to_string()));
        }
        let line = self.line(database).await?;
        if is_unfilled(&catalogue, &line) {
            // Its reader may stay for minutes, and would keep the files of the origin as they are.
            Box::pin(self.filled(&line, expires)).await?;
        }
        let answered = |rendered, position| {
            Ok(StepResult::Answer(answer(
                &catalogue, &line, rendered, position,
            )))
        };
        let came = match action {
            Action::Begin { mode } => {
                let Some(after) = self.seen(&catalogue, &line, read, term, until).await? else {
                    return self.turn_elsewhere();
                };
                if mode != Mode::Write {
                    let begun = Begun {
                        mode,
                        after,
                        reader: None,
                    };
                    let position = self.begin_reading(&line, transaction, begun)?;
                    return answered(nothing(), position);
                }
                let begun = line.begin(transaction, Start::default(), (after, term), until);
                let position = begun.await?;
                let leads = self.leads_in_time(term, until).await;
                if !matches!(leads, Ok(true)) {
                    line.give_up(transaction);
                    return leads.and_then(|_| self.turn_elsewhere());
                }
                return answered(nothing(), position);
            }
            Action::Run(run) => {
                let run = (rights, run);
                match line.reading().take(transaction, number) {
                    Taken::OutOfOrder => Outcome::OutOfOrder,
                    Taken::NotHere => {
                        let ran = line.go_on((transaction, number), run, until);
                        ran.await?
                    }
                    Taken::Here(work) => {
                        let ran = self.read_on(&line, work, run, term, until);
                        match Box::pin(ran).await? {
                            Some(outcome) => outcome,
                            None => return self.turn_elsewhere(),
                        }
                    }
                }
            }
            Action::Commit => match line.reading().take(transaction, number) {
                Taken::Here(mut work) => {
                    let position = work.position().or_else(|| line.database().position());
                    return answered(nothing(), position.ok_or_else(not_leading)?);
                }
                Taken::OutOfOrder => Outcome::OutOfOrder,
                Taken::NotHere => match line.finish((transaction, number), term, until).await? {
                    Finished::Committed(written) => return answered(nothing(), written.position),
                    Finished::Not(outcome) => outcome,
                },
            },
            Action::RollBack => {
                if let Some(over) = line.roll_back(transaction).await? {
                    return Ok(StepResult::Ended(over));
                }
                let position = line.database().position().ok_or_else(not_leading)?;
                return answered(nothing(), position);
            }
        };
        match came {
            Outcome::Done(rendered, position) => answered(rendered, position),
            Outcome::Refused { failure, is_open } => Ok(StepResult::Refused { failure, is_open }),
            Outcome::Ended(over) => Ok(StepResult::Ended(over)),
            Outcome::OutOfOrder => Ok(StepResult::OutOfOrder),
        }
    }

    fn turn_elsewhere(&self) -> Result<StepResult, Failure> {
        match self.elsewhere()? {
            Executed::Forward(why) => Ok(StepResult::Forward(why)),
            Executed::Answer(_) => unreachable!("it is another node's to answer"),
        }
    }

    pub(super) fn give_up(&self, database: DatabaseId, transaction: RequestId) {
        if let Some(line) = self.databases.get(database) {
            line.give_up(transaction);
        }
    }
}

/// The results of what has none.
fn nothing() -> Rendered {
    Rendered {
        results: b"[]".as_slice().into(),
        ..Rendered::default()
    }
}

fn answer(catalogue: &Catalogue, line: &Line, rendered: Rendered, position: Position) -> Answer {
    Answer {
        results: rendered.results,
        bookmark: Bookmark::issue(catalogue.bookmark_key(), line.id(), position),
        repeated: false,
        tally: rendered.tally,
        connection: rendered.connection,
        delivered: Delivered::default(),
    }
}
