//! Shortens a program while it still shows the same difference.

use std::time::{Duration, Instant};

use crate::paths::Route;
use crate::program::{Program, Step};
use crate::trial::{Bench, Difference};

/// How long one program is shortened.
pub(crate) const SHRINK_TIME: Duration = Duration::from_secs(15);

/// Leaves out ever smaller runs of steps, and then of the statements in each step.
pub(crate) async fn shrink(
    bench: &Bench,
    route: Route,
    mut program: Program,
    difference: &Difference,
) -> Program {
    let end = Instant::now() + SHRINK_TIME;
    program.steps.truncate(difference.at + 1);
    program.is_survey = false;
    let shows = async |steps: Vec<Step>| {
        let is_survey = false;
        let found = bench.trial(route, &Program { steps, is_survey }).await;
        // If the shorter program makes the interface itself fail, it does not reproduce the difference.
        let found = found.unwrap_or_default();
        found.first().is_some_and(|found| {
            found.mismatch.kind == difference.mismatch.kind
                && last_text(&found.step) == last_text(&difference.step)
        })
    };
    program.steps = reduce(program.steps, end, &shows).await;
    for at in 0..program.steps.len() {
        let statements = program.steps[at].statements_mut().clone();
        let shows_with = async |statements| {
            let mut steps = program.steps.clone();
            *steps[at].statements_mut() = statements;
            shows(steps).await
        };
        let statements = reduce(statements, end, &shows_with).await;
        *program.steps[at].statements_mut() = statements;
    }
    program
}

fn last_text(step: &Step) -> Option<&str> {
    let (Step::Own(statements) | Step::Other(statements)) = step;
    statements.last().map(|statement| statement.sql.as_str())
}

/// Returns a part of `items` for which `holds` is still true. It is never empty.
pub(crate) async fn reduce<T: Clone>(
    mut items: Vec<T>,
    end: Instant,
    holds: &impl AsyncFn(Vec<T>) -> bool,
) -> Vec<T> {
    let mut length = items.len() / 2;
    while length > 0 {
        let mut start = 0;
        while start < items.len() && Instant::now() < end {
            let mut fewer = items.clone();
            fewer.drain(start..items.len().min(start + length));
            if !fewer.is_empty() && holds(fewer.clone()).await {
                items = fewer;
            } else {
                start += length;
            }
        }
        length /= 2;
    }
    items
}
