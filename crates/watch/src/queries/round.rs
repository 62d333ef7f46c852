//! A *round* reruns a database's invalidated live queries, all on one read snapshot.
//!
//! Rounds of different databases take turns in time slices. A round's results are published together at its end, and writes that
//! commit meanwhile wait for the next round. So load delays results, but never makes them inconsistent.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_engine::{Control, ReadError};
use tidemark_host::on_thread;
use tidemark_protocol::failure_texts::needs_interval;

use super::database::WatchedDatabase;
use super::observer::ObservedRun;
use super::patch::Patch;
use super::query::Answer;
use super::run::{RunError, Runner, deadline_exceeded, timed};
use super::table::{DueQuery, EntryId, ShownAnswer};

/// A query that times out on a busy machine is retried with twice the timeout, up to this limit.
const TIME_MAX: Duration = Duration::from_secs(10);

struct Round {
    runner: Runner,
    /// The queries left to run. The last `new` of them have no published result yet, and may wait for the next round.
    due: VecDeque<EntryId>,
    new: usize,
    answers: Vec<(EntryId, ShownAnswer)>,
}

enum Turn {
    Paused(Box<Round>),
    Ended,
}

/// Runs one round. Returns `false` if the copy could not be read.
pub(super) async fn run(database: &Arc<WatchedDatabase>) -> bool {
    let has_ended = take_turns(database).await.is_some();
    if !has_ended {
        database.table.lock().leave_round();
    }
    database.advanced.notify_waiters();
    has_ended
}

async fn take_turns(database: &Arc<WatchedDatabase>) -> Option<()> {
    let shared = &database.shared;
    let (copy, held) = (database.open().await?, Arc::clone(database));
    let mut permit = shared.turns.reserve(1).await;
    let begun = tokio::time::Instant::now();
    let first = move || {
        held.table.lock().begin_round();
        let runner = Runner::new(held, copy, begun).ok()?;
        let (hit, new) = runner.database.table.lock().all_due();
        Round {
            runner,
            new: new.len(),
            due: hit.into_iter().chain(new).collect(),
            answers: Vec::new(),
        }
        .run_slice()
    };
    shared.metrics.rounds.inc();
    let mut turn = on_thread(&*shared.threads, first).await??;
    while let Turn::Paused(round) = turn {
        drop(permit);
        permit = shared.turns.reserve(1).await;
        turn = on_thread(&*shared.threads, || round.run_slice()).await??;
    }
    Some(())
}

impl Round {
    fn run_slice(mut self) -> Option<Turn> {
        let database = Arc::clone(&self.runner.database);
        let ends = Instant::now() + database.shared.config.turn;
        while let Some(id) = self.due.pop_front() {
            let Some(due) = database.table.lock().due(id) else {
                continue;
            };
            match self.refresh_answer(id, due) {
                Ok(shown) => self.answers.push((id, shown)),
                Err(RunError::Failed(failure)) => {
                    database
                        .table
                        .lock()
                        .refuse(id, &failure, self.runner.begun);
                }
                Err(RunError::Unreadable) => return None,
            }
            if Instant::now() >= ends && !self.due.is_empty() {
                // Only new queries are left. Defer them, so that they do not delay the results of the others.
                if self.due.len() < self.new {
                    break;
                }
                return Some(Turn::Paused(Box::new(self)));
            }
        }
        let view = self.runner.position();
        drop(self.runner);
        let sockets = database.table.lock().end_round(view, self.answers);
        sockets.iter().for_each(|socket| socket.notify_one());
        Some(Turn::Ended)
    }

    fn refresh_answer(&self, id: EntryId, due: DueQuery) -> Result<ShownAnswer, RunError> {
        let shared = &self.runner.database.shared;
        let answer = match self.runner.cached(&due.query) {
            Some(answer) if !answer.is_slow => Some(answer),
            // Retry a slow run once, because the caches may have been cold.
            _ => match self.run(id, &due)? {
                None => self.run(id, &due)?,
                quick => quick,
            },
        };
        let answer = answer.ok_or_else(|| self.too_slow())?;
        if answer.is_volatile {
            let reason = "depends on more than the database's rows, such as the time or chance (vector_top_k begins at a random row)";
            return Err(RunError::Failed(needs_interval(reason)));
        }
        // Check the memory limit only if the result is new or has grown. Its bytes are already charged to the budget.
        if due
            .shown
            .as_ref()
            .is_none_or(|old| old.answer.bytes() < answer.bytes())
        {
            shared
                .metrics
                .check_budget(self.runner.database.id, 0, 1)
                .map_err(RunError::Failed)?;
        }
        let patch = match due.shown {
            Some(old) if old.answer.body.etag == answer.body.etag => old.patch,
            Some(old) if due.wants_patch => {
                Patch::between(&old.answer.body, &answer.body).map(Arc::new)
            }
            _ => None,
        };
        Ok(ShownAnswer { answer, patch })
    }

    /// Returns `None` if the run was too slow.
    fn run(&self, id: EntryId, due: &DueQuery) -> Result<Option<Arc<Answer>>, RunError> {
        let database = &self.runner.database;
        let observed = ObservedRun::begin(database, &due.query);
        let ran = self.run_within_limit(id, due);
        if let Ok(None) = ran {
            let late = deadline_exceeded(database.shared.config.live_run_max);
            observed.end(Err(&RunError::Failed(late)));
        } else {
            observed.end(ran.as_ref().map(Option::as_deref));
        }
        ran
    }

    fn run_within_limit(
        &self,
        id: EntryId,
        due: &DueQuery,
    ) -> Result<Option<Arc<Answer>>, RunError> {
        let work_max = self.runner.database.shared.config.live_run_max;
        let time_max = due.run_max.map_or(TIME_MAX, |max| max.min(TIME_MAX));
        let mut limit = work_max;
        loop {
            limit = time_max.min(2 * limit);
            let control = Control::until(Instant::now() + limit);
            let (ran, cpu_time) = timed(|| {
                self.runner.run(&due.query, |view, statement, sink| {
                    view.read_tracked(statement, &control, sink)
                })
            });
            if let Some(payer) = &due.payer {
                self.runner
                    .database
                    .table
                    .lock()
                    .charge_time(id, cpu_time, &**payer);
            }
            match ran {
                Err(ReadError::Deadline) if cpu_time > work_max => return Ok(None),
                Err(ReadError::Deadline) if limit < time_max => {}
                Err(error) => return Err(RunError::new(error, limit)),
                Ok(answer) => {
                    let table = &self.runner.database.table;
                    table.lock().charge(id, answer.tally.rows_read);
                    return Ok((!answer.is_slow).then_some(answer));
                }
            }
        }
    }

    fn too_slow(&self) -> RunError {
        let max = self.runner.database.shared.config.live_run_max;
        RunError::Failed(needs_interval(&format!("takes more than {max:?}")))
    }
}
