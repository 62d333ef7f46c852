//! Replays a part of the history, and counts the rows that each transaction changed. It shares the limits of the streams' replays.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use tidemark_engine::table_layout;
use tidemark_host::budget::{Holder, Work, WorkingMemory};
use tidemark_protocol::history_search::{ChangedTable, CountedTables};
use tidemark_protocol::{DatabaseId, Failure, LocalId, Position};
use tidemark_rows::{Counter, Pages as _};

use super::context::{Context, Job};
use super::encoder::failure;
use super::pages;
use super::past::Replay;

/// The transactions that are counted on one snapshot of the live database.
const STEPS_PER_JOB: usize = 1000;
/// The memory for each page of the database: its hash, its version in the replay, and its place in the counter's maps.
const PAGE_BYTES: usize = 48;
/// The memory of a transaction or a name in its hash table, besides what it points to.
const ENTRY_BYTES: usize = 128;

struct Counting {
    replay: Replay,
    until: Position,
    counter: Counter,
    /// The memory of the replay and the counter.
    memory: WorkingMemory,
    counts: Counts,
}

/// The counts so far. Each name is kept once, however many transactions changed its table.
struct Counts {
    by_position: HashMap<Position, CountedTables>,
    names: HashSet<Arc<str>>,
    memory: WorkingMemory,
}

pub(super) async fn count(
    context: &Arc<Context>,
    database: DatabaseId,
    (from, until): (Position, Position),
    table: Option<String>,
) -> Result<HashMap<Position, CountedTables>, Failure> {
    let Some(past) = context.past.clone() else {
        return Ok(HashMap::new());
    };
    let _permit = context.replays.take(context.config.wait_max).await?;
    let memory =
        |pool| WorkingMemory::new(pool, Holder::of(LocalId::first(database)), Work::HISTORY);
    let mut counting = Counting {
        replay: Replay::begin(past, database, from, &context.config.folder).await?,
        until,
        counter: Counter::new(Arc::new(table_layout), table),
        memory: memory(&context.statement_bytes),
        counts: Counts {
            by_position: HashMap::new(),
            names: HashSet::new(),
            memory: memory(&context.answer_bytes),
        },
    };
    while !counting.is_done() && counting.replay.load().await? {
        let work = move |job: &Job| counting.count_some(job).map(|()| counting);
        counting = context.run(work).await?;
    }
    Ok(counting.counts.by_position)
}

impl Counting {
    fn is_done(&self) -> bool {
        self.replay.position().reached(&self.until)
    }

    fn count_some(&mut self, job: &Job) -> Result<(), Failure> {
        job.context.check_disk(1)?;
        let end = self.counts.by_position.len() + STEPS_PER_JOB;
        while self.counts.by_position.len() < end
            && !self.is_done()
            && let Some(step) = self.replay.step()?
        {
            let pages = step.old.page_count().max(step.new.page_count()) as usize;
            self.memory
                .resize(pages * PAGE_BYTES + self.counter.schema_bytes())?;
            let (old, new) = (
                pages::of_past(job, &step.old),
                pages::of_past(job, &step.new),
            );
            let tables = self.counter.count(&old, &new, step.written);
            self.counts
                .add(step.commit.position, tables.map_err(|it| failure(&it))?)?;
        }
        self.replay.release();
        Ok(())
    }
}

impl Counts {
    fn add(&mut self, position: Position, tables: Vec<ChangedTable>) -> Result<(), Failure> {
        let mut counted = CountedTables::with_capacity(tables.len());
        for ChangedTable { name, rows } in tables {
            counted.push((self.shared(name)?, rows));
        }
        self.memory.grow(ENTRY_BYTES + size_of_val(&*counted))?;
        self.by_position.insert(position, counted);
        Ok(())
    }

    fn shared(&mut self, name: String) -> Result<Arc<str>, Failure> {
        if let Some(known) = self.names.get(&*name) {
            return Ok(Arc::clone(known));
        }
        self.memory.grow(ENTRY_BYTES + name.len())?;
        let name = Arc::from(name);
        self.names.insert(Arc::clone(&name));
        Ok(name)
    }
}
