//! Walks back through the transactions of a history, and reports the schema changes of each. No state is rebuilt.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use tidemark_host::budget::WorkingMemory;
use tidemark_protocol::node::SchemaEdit;
use tidemark_protocol::{Failure, PAGE_SIZE, PageNo, Position};

use crate::error::{ArchiveError, damaged};
use crate::schema::{ROOT, Schema, fingerprint};
use crate::segment::{LocatedBlock, Segment};
use crate::{History, PageFormat, PageMap, Point};

/// The memory for each page of the schema: the page itself, and the names on it in two states and in the changes between them.
const SCHEMA_PAGE_BYTES: usize = 3 * PAGE_SIZE;

/// A recorded transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Commit {
    /// The state before the transaction.
    pub base: Position,
    /// The state after the transaction.
    pub point: Point,
    /// The number of pages that the transaction wrote.
    pub pages: u32,
    /// The transaction's schema changes.
    pub schema: Vec<SchemaEdit>,
}

/// The reason why a walk through the history failed.
#[derive(Debug, thiserror::Error)]
pub enum WalkError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The node's budget has no room for the schema, or for what the caller keeps.
    #[error(transparent)]
    Memory(#[from] Failure),
}

impl History {
    /// Visits the transactions up to `until` that a restore can undo, newest first, until `visit` breaks off. It reserves `memory`
    /// for the schemas that it reads.
    pub fn walk_back(
        &self,
        until: Option<Position>,
        format: PageFormat,
        memory: &mut WorkingMemory,
        mut visit: impl FnMut(Commit) -> Result<ControlFlow<()>, Failure>,
    ) -> Result<(), WalkError> {
        for range in Vec::from_iter(self.ranges()).into_iter().rev() {
            let run = &self.segments[range];
            let Some(first) = self.stretch(run).restorable else {
                continue;
            };
            let is_early = |base: &Position| until.is_none_or(|until| !base.reached(&until));
            let mut walk = Walk {
                history: self,
                format,
                known: PageMap::new(),
                memory,
            };
            let blocks = run
                .iter()
                .flat_map(|segment| segment.blocks.iter().map(move |block| (segment, block)));
            for (segment, block) in blocks.rev().filter(|(_, it)| is_early(&it.header.base)) {
                for writes in read_writes(segment, block)?.into_iter().rev() {
                    if !is_early(&writes.base) || !writes.base.reached(&first) {
                        continue;
                    }
                    let commit = Commit {
                        base: writes.base,
                        point: writes.point,
                        pages: writes.pages.len().try_into().unwrap_or(u32::MAX),
                        schema: walk.step_back(&writes)?,
                    };
                    if visit(commit)?.is_break() {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }
}

/// What a transaction wrote.
struct Writes {
    base: Position,
    point: Point,
    pages: Vec<PageNo>,
    root: Option<RootWrite>,
}

/// The schema's fingerprints before and after a transaction that wrote the schema's root page.
#[derive(Clone, Copy)]
struct RootWrite {
    /// This is `None` if the previous version of the page is not in the same block.
    before: Option<u64>,
    after: u64,
}

/// Reads the transactions of a block, oldest first.
fn read_writes(segment: &Segment, located: &LocatedBlock) -> Result<Vec<Writes>, ArchiveError> {
    let mut block = segment.read(located)?;
    let mut base = located.header.base;
    let commits = block.points().iter().map(|point| Writes {
        base: std::mem::replace(&mut base, point.position),
        point: *point,
        pages: Vec::new(),
        root: None,
    });
    let mut commits: Vec<_> = commits.collect();
    for (page, by) in block.pages() {
        commits[by].pages.push(page);
    }
    let mut before = None;
    let unreadable = |error| damaged(&segment.path, error);
    while let Some((ROOT, by, page)) = block.next_page().map_err(unreadable)? {
        let after = fingerprint(page);
        commits[by].root = Some(RootWrite { before, after });
        before = Some(after);
    }
    Ok(commits)
}

struct Walk<'h> {
    history: &'h History,
    format: PageFormat,
    /// A cache of pages, as of the state that the walk has reached.
    known: PageMap,
    memory: &'h mut WorkingMemory,
}

impl Walk<'_> {
    /// Goes to the state before a transaction, and returns what the transaction did to the schema.
    fn step_back(&mut self, commit: &Writes) -> Result<Vec<SchemaEdit>, WalkError> {
        let is_changed = match commit.root {
            None => false,
            Some(RootWrite {
                before: Some(before),
                after,
            }) => before != after,
            Some(RootWrite { after, .. }) => {
                fingerprint(&self.pages(commit.base, [ROOT].into())?[&ROOT]) != after
            }
        };
        let after = is_changed.then(|| self.schema(commit.point.position));
        for page in &commit.pages {
            self.known.remove(page);
        }
        match after.transpose()? {
            Some(after) => Ok(after.edits_since(&self.schema(commit.base)?)),
            None => Ok(Vec::new()),
        }
    }

    fn schema(&mut self, at: Position) -> Result<Schema, WalkError> {
        loop {
            let schema = Schema::read(&self.known).ok_or_else(|| self.schema_error(at))?;
            if schema.missing.is_empty() {
                return Ok(schema);
            }
            let pages = self.known.len() + schema.missing.len();
            self.memory.resize(pages * SCHEMA_PAGE_BYTES)?;
            self.known.extend(self.pages(at, schema.missing)?);
        }
    }

    /// Reads the `wanted` pages of the state `at`. Fails if one is missing.
    fn pages(&self, at: Position, wanted: BTreeSet<PageNo>) -> Result<PageMap, ArchiveError> {
        let count = wanted.len();
        let found = self.history.read_pages(at, wanted, self.format)?;
        (found.len() == count)
            .then_some(found)
            .ok_or_else(|| self.schema_error(at))
    }

    fn schema_error(&self, at: Position) -> ArchiveError {
        let reason = format!("the schema at position {at} cannot be read");
        damaged(self.history.directory(), reason)
    }
}
