//! Runs generated programs on the node and on the current SQLite.

use std::time::{Duration, Instant};

use super::generator::{self, Generated};
use super::{Answer, Comparison, show};
use crate::shrink::{SHRINK_TIME, reduce};

/// The programs of a run without a duration.
const PROGRAMS: u64 = 30;
const STATEMENTS_PER_REQUEST: usize = 100;

/// A statement with the answers that it got.
struct Answered<'a> {
    statement: &'a Generated,
    of_node: Answer,
    of_sqlite: Answer,
}

/// What a run has compared, by SQLite's answers.
#[derive(Default)]
struct Counts {
    statements: usize,
    with_rows: usize,
    errors: usize,
}

impl Comparison {
    /// Runs the programs of consecutive seeds. Prints the first difference of each, and returns a line for each failure.
    pub async fn check_generated(
        &self,
        first_seed: u64,
        duration: Option<Duration>,
    ) -> Vec<String> {
        let started = Instant::now();
        let (mut counts, mut failures, mut programs) = (Counts::default(), Vec::new(), 0);
        while duration.map_or(programs < PROGRAMS, |duration| started.elapsed() < duration) {
            let seed = first_seed.wrapping_add(programs);
            programs += 1;
            let found = self
                .check_program(&generator::program(seed), &mut counts)
                .await;
            if let Some(report) = found.unwrap_or_else(|error| Some(format!("{error:#}"))) {
                let failure = format!("FAILED: TIDEMARK_SEED={seed}");
                eprintln!("{failure}\n{report}");
                failures.push(failure);
                if duration.is_none() || self.on_node(&["SELECT 1"], 1).await.is_err() {
                    break;
                }
            }
        }
        let Counts {
            statements,
            with_rows,
            errors,
        } = counts;
        eprintln!(
            "{programs} programs and {statements} statements, of which {with_rows} gave rows and {errors} errors, in {:.0?}",
            started.elapsed()
        );
        if with_rows * 2 <= statements || errors * 20 > statements {
            failures.push("too few of the generated statements are valid and give rows".to_owned());
        }
        failures
    }

    /// Returns a report of the first difference, with the statements that it needs.
    async fn check_program(
        &self,
        program: &[Generated],
        counts: &mut Counts,
    ) -> anyhow::Result<Option<String>> {
        let answers = self.on_both(program).await?;
        for Answered { of_sqlite, .. } in &answers {
            counts.statements += 1;
            counts.with_rows += usize::from(of_sqlite.as_ref().is_ok_and(|rows| !rows.is_empty()));
            counts.errors += usize::from(of_sqlite.is_err());
        }
        let Some(at) = answers.iter().position(Answered::differs) else {
            return Ok(None);
        };
        let first = &answers[at];
        let shows = async |mut fewer: Vec<Generated>| {
            fewer.push(first.statement.clone());
            let last = self.on_both(&fewer).await.unwrap_or_default().pop();
            last.is_some_and(|last| {
                last.of_node == first.of_node && last.of_sqlite == first.of_sqlite
            })
        };
        let needed = reduce(program[..at].to_vec(), Instant::now() + SHRINK_TIME, &shows).await;
        Ok(Some(format!(
            "{};\n{};\n  the node: {}\n  SQLite: {}",
            texts(&needed).join(";\n"),
            first.statement.sql,
            show(&first.of_node),
            show(&first.of_sqlite)
        )))
    }

    async fn on_both<'a>(&self, program: &'a [Generated]) -> anyhow::Result<Vec<Answered<'a>>> {
        let texts = texts(program);
        let (of_node, of_sqlite) = tokio::join!(
            self.on_node(&texts, STATEMENTS_PER_REQUEST),
            self.on_sqlite(&texts)
        );
        let all = program.iter().zip(of_node?).zip(of_sqlite?);
        Ok(all
            .map(|((statement, of_node), of_sqlite)| Answered {
                statement,
                of_node,
                of_sqlite,
            })
            .collect())
    }
}

impl Answered<'_> {
    fn differs(&self) -> bool {
        self.comparable(&self.of_node) != self.comparable(&self.of_sqlite)
    }

    /// Sorts the rows whose order the statement leaves open. Any two errors are equal, because releases word them differently.
    fn comparable<'a>(&self, answer: &'a Answer) -> Option<Vec<&'a Vec<String>>> {
        let mut rows: Vec<_> = answer.as_ref().ok()?.iter().collect();
        let key = ..self.statement.sorted_by;
        rows.chunk_by_mut(|a, b| a[key] == b[key])
            .for_each(<[_]>::sort);
        Some(rows)
    }
}

fn texts(program: &[Generated]) -> Vec<&str> {
    program
        .iter()
        .map(|statement| statement.sql.as_str())
        .collect()
}
