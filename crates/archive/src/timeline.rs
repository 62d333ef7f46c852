//! Walks back through the transactions of a history, and reports the schema changes of each. No state is rebuilt.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use tidemark_protocol::node::SchemaEdit;
use tidemark_protocol::{PageNo, Position};

use crate::error::{ArchiveError, damaged};
use crate::schema::{ROOT, Schema, fingerprint};
use crate::segment::{LocatedBlock, Segment};
use crate::{History, PageFormat, PageMap, Point};

/// A recorded transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Commit {
    /// The state before the transaction.
    pub base: Position,
    /// The state after the transaction.
    pub point: Point,
    /// The pages that the transaction wrote.
    pub pages: Vec<PageNo>,
    /// The transaction's schema changes.
    pub schema: Vec<SchemaEdit>,
}

impl History {
    /// Visits the transactions up to `until` that a restore can undo, newest first, until `visit` breaks off.
    pub fn walk_back(
        &self,
        until: Option<Position>,
        format: PageFormat,
        mut visit: impl FnMut(Commit) -> ControlFlow<()>,
    ) -> Result<(), ArchiveError> {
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
            };
            let blocks = run
                .iter()
                .flat_map(|segment| segment.blocks.iter().map(move |block| (segment, block)));
            for (segment, block) in blocks.rev().filter(|(_, it)| is_early(&it.header.base)) {
                for (mut commit, root) in read_commits(segment, block)?.into_iter().rev() {
                    if !is_early(&commit.base) || !commit.base.reached(&first) {
                        continue;
                    }
                    commit.schema = walk.step_back(&commit, root)?;
                    if visit(commit).is_break() {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }
}

/// The schema's fingerprints before and after a transaction that wrote the schema's root page.
#[derive(Clone, Copy)]
struct RootWrite {
    /// This is `None` if the previous version of the page is not in the same block.
    before: Option<u64>,
    after: u64,
}

/// Reads the transactions of a block, oldest first, without their schemas.
fn read_commits(
    segment: &Segment,
    located: &LocatedBlock,
) -> Result<Vec<(Commit, Option<RootWrite>)>, ArchiveError> {
    let mut block = segment.read(located)?;
    let mut base = located.header.base;
    let commits = block.points().iter().map(|point| Commit {
        base: std::mem::replace(&mut base, point.position),
        point: *point,
        pages: Vec::new(),
        schema: Vec::new(),
    });
    let mut commits: Vec<_> = commits.map(|commit| (commit, None)).collect();
    for (page, by) in block.pages() {
        commits[by].0.pages.push(page);
    }
    let mut before = None;
    let unreadable = |error| damaged(&segment.path, error);
    while let Some((ROOT, by, page)) = block.next_page().map_err(unreadable)? {
        let after = fingerprint(page);
        commits[by].1 = Some(RootWrite { before, after });
        before = Some(after);
    }
    Ok(commits)
}

struct Walk<'h> {
    history: &'h History,
    format: PageFormat,
    /// A cache of pages, as of the state that the walk has reached.
    known: PageMap,
}

impl Walk<'_> {
    /// Goes to the state before a transaction, and returns what the transaction did to the schema.
    fn step_back(
        &mut self,
        commit: &Commit,
        root: Option<RootWrite>,
    ) -> Result<Vec<SchemaEdit>, ArchiveError> {
        let is_changed = match root {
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

    fn schema(&mut self, at: Position) -> Result<Schema, ArchiveError> {
        loop {
            let schema = Schema::read(&self.known).ok_or_else(|| self.schema_error(at))?;
            if schema.missing.is_empty() {
                return Ok(schema);
            }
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
