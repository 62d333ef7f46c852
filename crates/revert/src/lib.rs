//! Undoes what some transactions did to rows, by one new transaction that keeps the later ones.
//!
//! 1. [`Revert::begin`] makes a *plan*: each changed row, as it was before and after the
//!    transactions.
//! 2. [`Revert::follow`] replays those transactions and all later ones, one by one. It marks each
//!    row that was written since, or whose key may have passed to another. Writes go on meanwhile.
//! 3. [`Revert::finish`] runs on the database's writer. It follows the last few transactions,
//!    committed or not, so none is missed. It then applies the plan without triggers and without
//!    the actions of foreign keys, because the plan has their effects already. Only search
//!    indexes follow by their triggers.
//!
//! The history has each transaction's pages, not its statements. A row that was updated thus looks
//! like one whose key has passed to another row, and wherever that matters it is a conflict.
//!
//! Nothing is stored before step 3 ends. Its record commits like any other write, or is lost with the writes that it builds on.
//!
//! The rows of the plan are in a temporary file. Memory grows by some 60 bytes for each, and is charged to the node's budget.

mod alterations;
mod apply;
mod children;
mod decision;
mod decoding;
mod foreign_keys;
mod later;
mod parents;
mod plan;
mod schema;
mod search;
mod session;
mod states;
mod values;

use std::sync::Arc;

use tidemark_engine::{Control, ExecuteError, Owner, Stamp};
use tidemark_host::{Threads, on_thread};
use tidemark_protocol::revert::{OnConflict, RevertedTable};
use tidemark_protocol::{DatabaseId, Failure, Position, Rights, Transaction};
use tidemark_watch::changes::past::{Past, Replay, differing_pages};

use self::later::Follower;
use self::plan::Plan;
pub use self::states::Resources;
use self::states::Tail;

/// The transactions that are followed on one snapshot of the live database.
const STEPS_PER_JOB: usize = 1000;

/// What to revert.
#[derive(Debug)]
pub struct Request {
    pub database: DatabaseId,
    /// The states before and after the transactions.
    pub states: [Position; 2],
    /// The chosen tables, or none for all.
    pub tables: Vec<String>,
    /// The names of the database's present tables, among which a renamed one is found.
    pub present_tables: Vec<String>,
    pub conflicts: OnConflict,
    /// Nothing is overwritten that was written after this state.
    pub previewed: Option<Position>,
}

/// What a revert does.
#[derive(Clone, Debug)]
pub struct Report {
    pub later_transactions: u64,
    pub tables: Vec<RevertedTable>,
    pub notes: Vec<String>,
}

/// A revert that has followed the history up to some state.
#[allow(missing_debug_implementations)] // It holds users' rows.
pub struct Revert {
    follower: Follower,
    replay: Replay,
    resources: Resources,
}

impl Revert {
    /// Decodes the transactions. Fails by name for a table whose change cannot be undone.
    pub async fn begin(
        past: Arc<dyn Past>,
        request: Request,
        resources: Resources,
        threads: &dyn Threads,
    ) -> Result<Self, Failure> {
        let (database, [before, after]) = (request.database, request.states);
        let old = past.state(database, before).await?;
        let new = past.state(database, after).await?;
        let (follower, resources) = run(threads, move || {
            let written = differing_pages(old.hashes(), new.hashes());
            let states = [&*old, &*new].map(|it| resources.bounded(it));
            let [old, new] = &states;
            let (plan, decoder) = Plan::decode(old, new, &written, &request, &resources)?;
            Ok((Follower::new(plan, decoder, &request), resources))
        })
        .await?;
        let replay = Replay::begin(past, database, before, &resources.folder).await?;
        Ok(Self {
            follower,
            replay,
            resources,
        })
    }

    /// Returns the state up to which the transactions were followed.
    pub fn position(&self) -> Position {
        self.replay.position()
    }

    /// Follows the history up to `until`, or as far as it goes. The result holds a snapshot of the database.
    pub async fn follow(mut self, until: Position, threads: &dyn Threads) -> Result<Self, Failure> {
        while !self.position().reached(&until) && self.replay.load().await? {
            self = run(threads, move || self.follow_some(until).map(|()| self)).await?;
        }
        self.replay.resume().await?;
        Ok(self)
    }

    fn follow_some(&mut self, until: Position) -> Result<(), Failure> {
        for _ in 0..STEPS_PER_JOB {
            let Some(step) = self.replay.step()? else {
                break;
            };
            let [old, new] = [&step.old, &step.new].map(|it| self.resources.bounded(it));
            let position = step.commit.position;
            self.follower.step(&old, &new, step.written, position)?;
            if position.reached(&until) {
                break;
            }
        }
        self.replay.release();
        Ok(())
    }

    /// Applies the revert to the owner's newest state, to which `tail` must lead from [`Self::position`].
    ///
    /// `decide` returns the answer to record with the transaction, or `None` to roll it back.
    pub fn finish(
        self,
        tail: &[Transaction],
        owner: &mut Owner,
        (rights, stamp, control): (Rights, &Stamp, &Control),
        decide: impl Fn(&Report) -> Result<Option<Vec<u8>>, Failure>,
    ) -> Result<Option<Transaction>, ExecuteError> {
        let Self {
            mut follower,
            replay,
            resources,
        } = self;
        let base = replay.state();
        let mut old = Tail::on(&base);
        for transaction in tail {
            let written = Vec::from_iter(transaction.pages().map(|(page, _)| page));
            let new = Tail::on(&old).with(transaction);
            let [before, after] = [&old, &new].map(|it| resources.bounded(it));
            let followed = follower.step(&before, &after, &written, transaction.header().next);
            followed.map_err(ExecuteError::Refused)?;
            drop(new);
            old = old.with(transaction);
        }
        drop(old);
        drop(replay);
        let plan = follower.finish().map_err(ExecuteError::Refused)?;
        apply::apply(&plan, owner, (rights, stamp, control), &resources, decide)
    }
}

async fn run<T: Send + 'static>(
    threads: &dyn Threads,
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let stopped = || Failure::unavailable("this node has stopped, and nothing was reverted");
    on_thread(threads, work).await.ok_or_else(stopped)?
}

/// Returns the refusal of a table's revert.
fn refusal(table: &str, problem: &str) -> Failure {
    Failure::bad_request(format!(
        "table {} cannot be reverted: {problem}. Nothing was changed. Choose only the other tables, or copy its rows from a past state",
        tidemark_protocol::dump::quoted(table)
    ))
}
