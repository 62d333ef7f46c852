//! Replays a part of the history, and counts the rows that each transaction changed. It shares the limits of the streams' replays.

use std::collections::HashMap;
use std::sync::Arc;

use tidemark_protocol::history_search::ChangedTable;
use tidemark_protocol::{DatabaseId, Failure, Position};
use tidemark_rows::Counter;

use super::context::{Context, Job};
use super::encoder::failure;
use super::layouts::CountedLayouts;
use super::pages;
use super::past::Replay;

/// The transactions that are counted on one snapshot of the live database.
const STEPS_PER_JOB: usize = 1000;

struct Counting {
    replay: Replay,
    until: Position,
    counter: Counter,
    counts: HashMap<Position, Vec<ChangedTable>>,
}

pub(super) async fn count(
    context: &Arc<Context>,
    database: DatabaseId,
    (from, until): (Position, Position),
    table: Option<String>,
) -> Result<HashMap<Position, Vec<ChangedTable>>, Failure> {
    let Some(past) = context.past.clone() else {
        return Ok(HashMap::new());
    };
    let _permit = context.replays.take(context.config.wait_max).await?;
    let mut counting = Counting {
        replay: Replay::begin(past, database, from, &context.config.folder).await?,
        until,
        counter: Counter::new(CountedLayouts::new(context, database), table),
        counts: HashMap::new(),
    };
    while !counting.is_done() && counting.replay.load().await? {
        let work = move |job: &Job| counting.count_some(job).map(|()| counting);
        counting = context.run(work).await?;
    }
    Ok(counting.counts)
}

impl Counting {
    fn is_done(&self) -> bool {
        self.replay.position().reached(&self.until)
    }

    fn count_some(&mut self, job: &Job) -> Result<(), Failure> {
        job.context.check_disk(1)?;
        let end = self.counts.len() + STEPS_PER_JOB;
        while self.counts.len() < end
            && !self.is_done()
            && let Some(step) = self.replay.step()?
        {
            let (old, new) = (
                pages::of_past(job, &step.old),
                pages::of_past(job, &step.new),
            );
            let tables = self.counter.count(&old, &new, step.written);
            self.counts
                .insert(step.commit.position, tables.map_err(|it| failure(&it))?);
        }
        self.replay.release();
        Ok(())
    }
}
