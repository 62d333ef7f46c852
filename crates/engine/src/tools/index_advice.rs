//! Finds indexes that improve the plan of a query, by asking SQLite's planner.
//!
//! The schema and its statistics are copied to an empty database in memory ([`schema_copy`]). The query never runs, and
//! nothing is written. For each statement:
//!
//! 1. Create all [`candidates`] at once, and keep those that the planner uses. A join may gain only from two together.
//! 2. Add columns to each while that lowers the [`cost`] of the plan.
//! 3. Drop each column, or whole index, without which the plan costs no more.
//!
//! This resembles `sqlite3expert`, which is available only in SQLite's shell.

mod candidates;
mod cost;
mod schema_copy;

use std::time::Instant;

use tidemark_protocol::index_advice::{IndexAdvice, SuggestedIndex};
use tidemark_protocol::sql::{self, Verb};

use self::candidates::{Candidates, Index};
use self::cost::cost;
use self::schema_copy::SchemaCopy;
use crate::database::{Database, read_error};
use crate::error::ReadError;
use crate::read::readers::Reader;
use crate::sql::RunError;
use crate::sql::run_control::Control;

/// The most columns in a suggested index. More seldom narrow a search enough to be worth the space.
const KEYS_MAX: usize = 4;

impl Database {
    /// Suggests indexes for the statements of `sql`. Parameters need no values.
    pub fn suggest_indexes(&self, sql: &str, deadline: Instant) -> Result<IndexAdvice, ReadError> {
        let (shared, control) = (self.shared(), Control::until(deadline));
        let work = || {
            let mut reader = Reader::open(shared).map_err(RunError::Storage)?;
            reader.pin_and_load_schema(&control)?;
            let copy = SchemaCopy::of(reader, &shared.options.limits, deadline)?;
            advise(&copy, &planned_statements(sql))
        };
        work().map_err(|error| read_error(error, shared, &control))
    }
}

/// Returns the statements of a text that search for rows.
fn planned_statements(sql: &str) -> Vec<&str> {
    let searches = |verb: Verb| verb == Verb::Select || verb.changes_rows();
    Vec::from_iter(sql::statements(sql).filter(|it| searches(sql::head(it).action())))
}

fn advise(copy: &SchemaCopy, statements: &[&str]) -> Result<IndexAdvice, RunError> {
    let whole_plan = || {
        let plans: Result<Vec<_>, _> = statements.iter().map(|sql| copy.plan(sql)).collect();
        plans.map(|plans| plans.concat())
    };
    let plan = whole_plan()?;
    let mut created = Vec::new();
    for sql in statements {
        for index in best_indexes(copy, sql)? {
            // Keep the index in the schema copy, so that it is not suggested again for the next statement.
            let statement = index.statement(&copy.unused_name(&index.name())?);
            copy.rows(&statement)?;
            created.push((index.table, statement));
        }
    }
    let improved = whole_plan()?;
    let suggestion = |(table, statement)| SuggestedIndex {
        table,
        statement,
        plan: improved.clone(),
    };
    let suggestions = created.into_iter().map(suggestion).collect();
    Ok(IndexAdvice { plan, suggestions })
}

fn best_indexes(copy: &SchemaCopy, sql: &str) -> Result<Vec<Index>, RunError> {
    let candidates = Candidates::of(copy, sql)?;
    let mut best = Trial::run(copy, sql, &candidates.indexes)?;
    while let Some(better) = best.with_more_keys(copy, sql, &candidates)? {
        best = better;
    }
    if best.cost >= cost(&copy.plan(sql)?) {
        return Ok(Vec::new());
    }
    while let Some(simpler) = best.with_fewer_keys(copy, sql)? {
        best = simpler;
    }
    Ok(best.used)
}

/// The result of planning a statement with candidate indexes: those that were used, and the plan's cost.
struct Trial {
    used: Vec<Index>,
    cost: u64,
}

impl Trial {
    /// Creates the indexes, plans the statement, and drops them again.
    fn run(copy: &SchemaCopy, sql: &str, indexes: &[Index]) -> Result<Self, RunError> {
        let mut created = Vec::new();
        for (number, index) in indexes.iter().enumerate() {
            let name = format!("tidemark_{number}_trial");
            match copy.rows(&index.statement(&name)) {
                Ok(_) => created.push((name, index)),
                // A candidate may call a function that no index can have.
                Err(RunError::Sql(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let plan = copy.plan(sql)?;
        let mut used = Vec::new();
        for (name, index) in created {
            copy.rows(&format!("DROP INDEX {name}"))?;
            if plan.iter().any(|line| line.contains(&name)) {
                used.push(index.clone());
            }
        }
        let cost = cost(&plan);
        Ok(Self { used, cost })
    }

    /// Returns the cheapest trial in which one index has more keys. `None` if none is cheaper than this one.
    fn with_more_keys(
        &self,
        copy: &SchemaCopy,
        sql: &str,
        candidates: &Candidates,
    ) -> Result<Option<Self>, RunError> {
        let mut best = None;
        for (at, index) in self.used.iter().enumerate() {
            if index.keys.len() >= KEYS_MAX {
                continue;
            }
            for longer in candidates.extensions(index) {
                let mut indexes = self.used.clone();
                indexes[at] = longer;
                let trial = Self::run(copy, sql, &indexes)?;
                if trial.cost < best.as_ref().unwrap_or(self).cost {
                    best = Some(trial);
                }
            }
        }
        Ok(best)
    }

    /// Returns a trial that lacks an index or its last keys, and costs no more than this one.
    fn with_fewer_keys(&self, copy: &SchemaCopy, sql: &str) -> Result<Option<Self>, RunError> {
        for (at, index) in self.used.iter().enumerate() {
            for length in 0..index.keys.len() {
                let mut indexes = self.used.clone();
                indexes[at].keys.truncate(length);
                indexes.retain(|index| !index.keys.is_empty());
                let trial = Self::run(copy, sql, &indexes)?;
                if trial.cost <= self.cost {
                    return Ok(Some(trial));
                }
            }
        }
        Ok(None)
    }
}
