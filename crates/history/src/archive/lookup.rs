//! Answers questions about the past of a database without rebuilding a state.

use std::ops::ControlFlow;
use std::sync::Arc;

use tidemark_archive::{ArchiveError, Commit, Found, History};
use tidemark_host::budget::Holder;
use tidemark_protocol::node::HistoryQuery;
use tidemark_protocol::{LocalId, Position, Seq, with_causes};

use super::{Archive, HistoryError, PAGES};

/// The recorded states on both sides of a state that the history lacks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Gap {
    /// The newest state before it.
    pub before: Option<Position>,
    /// The oldest state after it.
    pub after: Option<Position>,
}

impl Archive {
    /// Returns the state that was the newest at `time_ms`, or the gap in which that time lies.
    ///
    /// The caller reads [`Archive::since_ms`] first, and then the database's `present` position. A former UUID has none.
    pub async fn position_at(
        &self,
        database: LocalId,
        time_ms: u64,
        since_ms: u64,
        present: Option<Position>,
    ) -> Result<Result<Position, Gap>, HistoryError> {
        let found = self.read(database, move |history| {
            // Under a former UUID nothing follows the last recorded state.
            match present.or_else(|| Some(history.stretches().last()?.last)) {
                Some(newest) => position_at(history, time_ms, since_ms, newest),
                None => Ok(Err(Gap::default())),
            }
        });
        found.await
    }

    /// Lists the transactions between `from` and `until` that the query asks for, newest first. The caller sets the deadline.
    pub async fn commits(
        &self,
        database: LocalId,
        (from, until): (Option<Position>, Option<Position>),
        query: HistoryQuery,
    ) -> Result<Vec<Commit>, HistoryError> {
        if from.is_some() && from == until {
            return Ok(Vec::new());
        }
        // The thread stops when this future is dropped.
        let caller = Arc::new(());
        let waits = Arc::downgrade(&caller);
        let listings = &self.environment.budget.history_listings;
        let permit = listings.reserve(Holder::REQUEST.of(database), 1).await;
        let listed = self.read(database, move |history| {
            let _permit = permit;
            let mut commits = Vec::new();
            history.walk_back(until, PAGES, |commit| {
                if from.is_some_and(|from| !commit.base.reached(&from)) {
                    return ControlFlow::Break(());
                }
                // The transaction before it may hold a whole database.
                let is_first = Some(commit.base) == from;
                if !query.schema_only || !commit.schema.is_empty() {
                    commits.push(commit);
                }
                match !is_first && commits.len() < query.limit && waits.strong_count() > 0 {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            })?;
            Ok(commits)
        });
        listed.await
    }

    /// Whether a database went through `state`. `None` means that the history cannot tell. The caller sets the deadline.
    ///
    /// With `end`, only the transactions that led to that position count: it is where a restore ended the epoch of `state`.
    pub async fn went_through(
        &self,
        database: LocalId,
        state: Position,
        end: Option<Position>,
    ) -> Option<bool> {
        let Some(end) = end else {
            let found = self.read(database, move |history| Ok(history.contains(state)));
            return found.await.ok()?;
        };
        let lookups = &self.environment.budget.history_lookups;
        let permit = lookups.reserve(Holder::REQUEST.of(database), 1).await;
        let found = self.read(database, move |history| {
            // The thread continues if the caller gives up, so it holds the permit.
            let _permit = permit;
            history.went_through(state, end)
        });
        found.await.unwrap_or_else(|error| {
            let error = with_causes(&error);
            tracing::warn!(%database, error, "cannot look up a state from before a restore");
            None
        })
    }
}

/// Every transaction since `since_ms` was recorded. So a database whose history ends before `present` was at `present` all
/// that time.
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
        Found::At(position) => Ok(position),
        Found::Last(position) if position.reached(&present) => Ok(position),
        Found::Last(_) if time_ms >= since_ms => Ok(present),
        Found::Last(position) => Err(Gap {
            before: Some(position),
            after: Some(present),
        }),
        Found::Gap { before, after } => Err(Gap {
            before: Some(before),
            after: Some(after),
        }),
        Found::Before if history.database().is_none() && time_ms >= since_ms => Ok(present),
        Found::Before => match first().unwrap_or(present) {
            // The database was empty from its creation, whenever this voter learned of it.
            first if first.seq == Seq::ZERO => Ok(first),
            first => Err(Gap {
                before: None,
                after: Some(first),
            }),
        },
    })
}
