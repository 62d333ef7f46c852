//! Looks up positions and transactions in a database's history without rebuilding a state.

use std::ops::ControlFlow;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidemark_archive::{ArchiveError, Commit, History, TimeLookup, WalkError};
use tidemark_host::budget::{Holder, Work, WorkingMemory};
use tidemark_protocol::clock::ClockStep;
use tidemark_protocol::node::{HistoryEntry, HistoryQuery, SchemaEdit};
use tidemark_protocol::{LocalId, Position, Seq, with_causes};

use super::{Archive, HistoryError, PAGES};

/// A listing may take this much memory, or an eighth of the memory for answers if that is more.
const LISTING_BYTES: usize = 16 << 20;

/// The recorded states on both sides of a state that the history lacks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Gap {
    /// The newest state before the gap.
    pub before: Option<Position>,
    /// The oldest state after the gap.
    pub after: Option<Position>,
}

/// The result of looking up a database's state by time.
#[derive(Clone, Copy, Debug)]
pub enum StateAtTime {
    Known(Position),
    Missing(Gap),
    /// A wrong clock may have recorded a transaction on the wrong side of the requested time.
    Doubtful,
}

impl Archive {
    /// Returns the state that was the newest at `time_ms`, or the gap in which that time lies.
    ///
    /// The caller reads [`Archive::since_ms`] first, and then the database's `present` position. `present` is `None` for an id that
    /// is no longer in use. If `clock_steps` is given, the recorded times are checked against these known clock jumps.
    pub async fn position_at(
        &self,
        database: LocalId,
        time_ms: u64,
        since_ms: u64,
        present: Option<Position>,
        clock_steps: Option<Vec<ClockStep>>,
    ) -> Result<StateAtTime, HistoryError> {
        let clock = Arc::clone(&self.environment.clock);
        let found = self.read(database, move |history| {
            if let Some(steps) = &clock_steps
                && history.is_doubtful_at(time_ms, steps, clock.unix_ms())?
            {
                return Ok(StateAtTime::Doubtful);
            }
            // An id that is no longer in use has no `present`: its last recorded state is final.
            let state = match present.or_else(|| Some(history.stretches().last()?.last)) {
                Some(newest) => position_at(history, time_ms, since_ms, newest)?,
                None => Err(Gap::default()),
            };
            Ok(state.map_or_else(StateAtTime::Missing, StateAtTime::Known))
        });
        found.await
    }

    /// Lists the transactions between `from` and `until` that the query asks for, newest first. The caller sets the deadline.
    pub fn commits(
        &self,
        database: LocalId,
        (from, until): (Option<Position>, Option<Position>),
        query: HistoryQuery,
    ) -> BoxFuture<'_, Result<Vec<Commit>, HistoryError>> {
        Box::pin(async move {
            if from.is_some() && from == until {
                return Ok(Vec::new());
            }
            // The blocking thread watches this `Arc`, and stops when this future is dropped.
            let caller = Arc::new(());
            let waits = Arc::downgrade(&caller);
            let (budget, holder) = (&self.environment.budget, Holder::of(database));
            let [mut of_schemas, mut of_list] = [&budget.statement_bytes, &budget.answer_bytes]
                .map(|pool| WorkingMemory::new(pool, holder, Work::HISTORY));
            let bytes_max = LISTING_BYTES.max(budget.answer_bytes.size() / 8);
            let permit = budget.history_listings.reserve(1).await;
            let listed = self.read(database, move |history| {
                let _permit = permit;
                let mut commits = Vec::new();
                let walked = history.walk_back(until, PAGES, &mut of_schemas, |commit| {
                    if from.is_some_and(|from| !commit.base.reached(&from)) {
                        return Ok(ControlFlow::Break(()));
                    }
                    // Stop at `from` without reading the previous transaction, which may be as large as the whole database.
                    let is_first = Some(commit.base) == from;
                    if !query.schema_only || !commit.schema.is_empty() {
                        // A search needs two transactions to get ahead, however large they are.
                        if commits.len() >= 2 && of_list.bytes() > bytes_max {
                            return Err(Work::HISTORY.too_large(bytes_max));
                        }
                        // The caller makes an entry of each.
                        let edits = commit.schema.iter().map(SchemaEdit::memory_bytes);
                        of_list.grow(size_of::<(Commit, HistoryEntry)>() + edits.sum::<usize>())?;
                        commits.push(commit);
                    }
                    match !is_first && commits.len() < query.limit && waits.strong_count() > 0 {
                        true => Ok(ControlFlow::Continue(())),
                        false => Ok(ControlFlow::Break(())),
                    }
                });
                match walked {
                    Ok(()) => Ok(Ok((commits, of_list))),
                    Err(WalkError::Memory(failure)) => Ok(Err(HistoryError::Memory(failure))),
                    Err(WalkError::Archive(error)) => Err(error),
                }
            });
            listed.await?.map(|(commits, _memory)| commits)
        })
    }

    /// Whether the database was ever at `state`, or `None` if the history cannot tell. The caller must apply a timeout.
    ///
    /// If a restore ended the epoch of `state`, pass that epoch's last position as `end`. `state` must then be an ancestor of `end`.
    pub fn went_through(
        &self,
        database: LocalId,
        state: Position,
        end: Option<Position>,
    ) -> BoxFuture<'_, Option<bool>> {
        Box::pin(async move {
            let Some(end) = end else {
                let found = self.read(database, move |history| Ok(history.contains(state)));
                return found.await.ok()?;
            };
            let lookups = &self.environment.budget.history_lookups;
            let permit = lookups.reserve(1).await;
            let found = self.read(database, move |history| {
                // The thread holds the permit, because it keeps running if the caller is cancelled.
                let _permit = permit;
                history.went_through(state, end)
            });
            found.await.unwrap_or_else(|error| {
                let error = with_causes(&error);
                tracing::warn!(%database, error, "cannot look up a state from before a restore");
                None
            })
        })
    }
}

/// Finds the state at `time_ms`. Every transaction since `since_ms` was recorded, so a database whose history ends before `present`
/// has been at `present` since `since_ms`.
fn position_at(
    history: &History,
    time_ms: u64,
    since_ms: u64,
    present: Position,
) -> Result<Result<Position, Gap>, ArchiveError> {
    let first = || {
        let stretches = history.stretches();
        stretches.iter().find_map(|stretch| stretch.restorable)
    };
    Ok(match history.at_time(time_ms)? {
        TimeLookup::At(position) => Ok(position),
        TimeLookup::Last(position) if position.reached(&present) => Ok(position),
        TimeLookup::Last(_) if time_ms >= since_ms => Ok(present),
        TimeLookup::Last(position) => Err(Gap {
            before: Some(position),
            after: Some(present),
        }),
        TimeLookup::Gap { before, after } => Err(Gap {
            before: Some(before),
            after: Some(after),
        }),
        TimeLookup::Before if history.database().is_none() && time_ms >= since_ms => Ok(present),
        TimeLookup::Before => match first().unwrap_or(present) {
            // The history begins empty, so the database was empty since its creation, even if this voter saw it only later.
            first if first.seq == Seq::ZERO => Ok(first),
            first => Err(Gap {
                before: None,
                after: Some(first),
            }),
        },
    })
}
