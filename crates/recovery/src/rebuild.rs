//! Rebuilds the newest state of a database that the sources can supply with a matching checksum.
//!
//! A rebuild begins at a full set of pages: a node's database files, an image, the parent state of a branch, or the empty database.
//! It applies the next transactions from any history or Raft log that has them, and compares the checksum after each step. Corrupt
//! transactions are taken from another source instead.
//!
//! After a power loss, database files may match no known checksum. Transactions are then reapplied to them from the oldest position
//! in their journal. The result is accepted only if its checksum matches.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::io::{self, Read as _};

use anyhow::Context as _;
use tidemark_archive::{ArchiveError, SalvagedBlock, read_state};
use tidemark_consensus::{LoggedTransaction, is_copy};
use tidemark_engine::{Owner, Stored, genesis_position, page_hash};
use tidemark_history::PAGES;
use tidemark_host::{DiskFile, DiskPath};
use tidemark_protocol::{PAGE_SIZE, PageNo, Position, StateChecksum, with_causes};

use super::evidence::{EpochSeq, Evidence, age, is_restored_from};
use super::{Source, Workspace};

/// A rebuilt state whose pages matched the checksum in its position.
#[derive(Clone, Debug)]
pub(crate) struct VerifiedState {
    pub(crate) position: Position,
    pub(super) bytes: u64,
    /// The sources of the state's pages, in the order in which they were used.
    pub(super) from: Vec<String>,
}

impl std::fmt::Display for VerifiedState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.from.is_empty() {
            return write!(f, "empty: no write to it was found");
        }
        let (bytes, position, from) = (self.bytes, self.position, self.from.join(", then "));
        write!(f, "{bytes} bytes, position {position}, from {from}")
    }
}

#[derive(Clone, Copy)]
enum Start<'p> {
    Files(&'p Source, &'p Stored),
    Image(&'p Source, &'p DiskPath, Position),
    Origin(&'p DiskPath, &'p VerifiedState),
    Empty,
}

/// Rebuilds and verifies the newest state up to `limit`, and writes it to `file` if one is given. The file is not synced. `origin` is
/// the first state of a branch, in a database file.
pub(super) fn rebuild_verified(
    evidence: &Evidence<'_>,
    origin: Option<(&DiskPath, &VerifiedState)>,
    limit: EpochSeq,
    file: Option<&DiskPath>,
    workspace: &Workspace,
) -> anyhow::Result<VerifiedState> {
    // Collect the states that a rebuild can start from, each with the newest position that it may be at.
    let mut starts = Vec::new();
    for (source, files) in &evidence.files {
        let newest = files.positions.last().filter(|_| !files.is_journal_damaged);
        let newest = newest.map_or(limit, |newest| age(*newest));
        // Try files that are past the limit last: they are unlikely to hold an earlier state.
        let newest = Some(newest).filter(|newest| *newest <= limit);
        starts.push((newest, Start::Files(source, files)));
    }
    for (source, history) in &evidence.histories {
        for (path, position) in history.images.iter().filter(|(_, at)| age(*at) <= limit) {
            starts.push((Some(age(*position)), Start::Image(source, path, *position)));
        }
    }
    starts.extend(
        origin.map(|(path, first)| (Some(age(first.position)), Start::Origin(path, first))),
    );
    starts.push((Some(age(genesis_position())), Start::Empty));
    starts.sort_by_key(|(newest, _)| Reverse(*newest));
    let mut rebuild = Rebuild::new(evidence, limit, workspace);
    let draft = file.map(|_| workspace.new_path());
    let mut best: Option<VerifiedState> = None;
    for (newest, start) in starts {
        // Skip older starting states of the same epoch: they would get no further than the best result so far.
        let is_useless =
            |at: EpochSeq| at == limit || at.0 == limit.0 && newest.unwrap_or(limit) <= at;
        if best
            .as_ref()
            .is_some_and(|best| is_useless(age(best.position)))
        {
            continue;
        }
        let rebuilt = rebuild.run(start, draft.as_ref());
        let Some(proved) = rebuilt.context("write the pages of a database")? else {
            continue;
        };
        if best
            .as_ref()
            .is_none_or(|best| !best.position.reached(&proved.position))
        {
            if let Some((draft, file)) = draft.as_ref().zip(file) {
                draft
                    .rename(file)
                    .with_context(|| format!("write '{}'", file.display()))?;
            }
            best = Some(proved);
        }
    }
    if let Some(draft) = draft {
        // Ignore the error: the file exists only if the last rebuild was not the best, and is removed with the workspace anyway.
        let _ = draft.remove_file();
    }
    best.context("no state lies before the wanted position")
}

struct Rebuild<'p> {
    evidence: &'p Evidence<'p>,
    limit: EpochSeq,
    workspace: &'p Workspace,
    epochs: Vec<Position>,
    /// The Raft logs' transactions by starting position, each with the display name of its log.
    logged: HashMap<Position, (&'p str, &'p LoggedTransaction)>,
    /// The blocks that could not be read or gave a wrong checksum.
    failed: HashSet<*const SalvagedBlock>,
}

/// A block or a log entry that leads to a later state.
#[derive(Clone, Copy)]
enum Step<'p> {
    Block(&'p SalvagedBlock),
    Logged(&'p LoggedTransaction),
}

impl<'p> Rebuild<'p> {
    fn new(evidence: &'p Evidence<'p>, limit: EpochSeq, workspace: &'p Workspace) -> Self {
        let mut logged = HashMap::new();
        for part in &evidence.logs {
            let all = part.transactions.iter();
            let all = all.filter(|logged| age(logged.header.next) <= limit);
            logged.extend(all.map(|it| (it.header.base, (part.logs.name.as_str(), it))));
        }
        let mut epochs = evidence.epochs();
        epochs.retain(|first| age(*first) <= limit);
        Self {
            evidence,
            limit,
            workspace,
            epochs,
            logged,
            failed: HashSet::new(),
        }
    }

    /// Applies transactions for as long as there are any. Returns `None` if the result does not match its checksum. Fails only if
    /// `file` cannot be written.
    fn run(
        &mut self,
        start: Start<'p>,
        file: Option<&DiskPath>,
    ) -> io::Result<Option<VerifiedState>> {
        // If a block or log entry corrupts the pages, exclude it and restart the rebuild.
        'again: loop {
            let mut draft = Draft::new(file)?;
            let Some((mut at, mut from)) = self.begin(start, &mut draft) else {
                return draft.finish().map(|_| None);
            };
            loop {
                let was_proved = draft.checksum == at.checksum;
                if let Some(first) = self.next_epoch(at) {
                    at = first;
                    continue;
                }
                let Some((name, step, next)) = self.step(at, &mut draft) else {
                    break;
                };
                match next {
                    Ok(next) if !was_proved || draft.checksum == next.checksum => at = next,
                    failed => {
                        let checksum = draft.checksum;
                        let wrong = |next| {
                            format!("the pages for position {next} give the checksum {checksum}")
                        };
                        let reason = failed.map_or_else(|reason| reason, wrong);
                        self.exclude(name, step, &reason);
                        continue 'again;
                    }
                }
                if !from.contains(&name) {
                    from.push(name);
                }
            }
            let is_proved = draft.checksum == at.checksum;
            let bytes = draft.finish()?;
            return Ok(is_proved.then(|| VerifiedState {
                position: at,
                bytes,
                from: from.into_iter().map(str::to_owned).collect(),
            }));
        }
    }

    /// Loads the pages of a starting state. Returns their assumed position, and the names of their sources.
    fn begin(&self, start: Start<'p>, draft: &mut Draft) -> Option<(Position, Vec<&'p str>)> {
        let database = self.evidence.database;
        let note = |source: &Source, text: &str| {
            let text = format!("{}: database {database}: {text}", source.name);
            self.workspace.note(text);
        };
        let (source, position) = match start {
            Start::Empty => {
                draft.put(PageNo(1), Owner::EMPTY_PAGE);
                return Some((genesis_position(), Vec::new()));
            }
            Start::Origin(path, first) => {
                // Read errors need no handling here: missing pages fail the checksum later.
                let (mut file, mut content) = (path.open().ok()?, [0; PAGE_SIZE]);
                for page in 1.. {
                    if file.read_exact(&mut content).is_err() {
                        break;
                    }
                    draft.put(PageNo(page), &content);
                }
                return Some((
                    first.position,
                    first.from.iter().map(String::as_str).collect(),
                ));
            }
            Start::Image(source, path, position) => {
                let put = |page, content: &[u8; PAGE_SIZE]| {
                    draft.put(page, content);
                    Ok(())
                };
                let read = read_state(path, PAGES, put);
                draft.resize(
                    read.inspect_err(|error| note(source, &with_causes(error)))
                        .ok()?,
                );
                (source, position)
            }
            Start::Files(source, files) => {
                let read = files.each_page(|page, content| {
                    draft.put(page, content);
                    Ok(())
                });
                let position = self.evidence.find_by_checksum(draft.checksum, self.limit);
                let mut journal = files.positions.iter();
                if let Err(error) = read {
                    note(source, &format!("its files cannot be read: {error}"));
                } else if position.is_none() && !journal.any(|at| at.checksum == draft.checksum) {
                    note(source, "its files have the checksum of no known position");
                }
                (source, position.or(files.positions.first().copied())?)
            }
        };
        (age(position) <= self.limit).then_some((position, vec![source.name.as_str()]))
    }

    /// If a recovery started a later epoch from the state `at`, returns that epoch's first position.
    fn next_epoch(&self, at: Position) -> Option<Position> {
        let mut epochs = self.epochs.iter();
        epochs.rfind(|first| is_restored_from(first, at)).copied()
    }

    /// Applies the next block or log entry. Returns its source, and the resulting position or an error message.
    fn step(
        &mut self,
        at: Position,
        draft: &mut Draft,
    ) -> Option<(&'p str, Step<'p>, Result<Position, String>)> {
        if age(at) >= self.limit {
            return None;
        }
        let evidence = self.evidence;
        for (source, history) in &evidence.histories {
            for block in history.blocks_from(at) {
                if self.failed.contains(&std::ptr::from_ref(block)) {
                    continue;
                }
                let step = Step::Block(block);
                let applied = match block.open() {
                    Ok(read) => self.apply(block, read, at, draft).transpose(),
                    Err(error) => {
                        self.exclude(&source.name, step, &with_causes(&error));
                        None
                    }
                };
                if let Some(applied) = applied {
                    let applied = applied.map_err(|error| with_causes(&error));
                    return Some((source.name.as_str(), step, applied));
                }
            }
        }
        let (name, logged) = *self.logged.get(&at)?;
        let read = logged.read();
        if read.as_ref().is_ok_and(is_copy) {
            return None;
        }
        let applied = read.map(|transaction| {
            draft.resize(logged.header.pages_after);
            for (page, content) in transaction.pages() {
                draft.put(page, content);
            }
            logged.header.next
        });
        let applied = applied.map_err(|error| error.to_string());
        Some((name, Step::Logged(logged), applied))
    }

    /// Applies the transactions of a block that follow `at`, up to the limit or to the end of the epoch. `None`: it has none.
    fn apply(
        &self,
        block: &SalvagedBlock,
        mut read: tidemark_archive::block::Block<DiskFile>,
        at: Position,
        draft: &mut Draft,
    ) -> Result<Option<Position>, ArchiveError> {
        let points = read.points();
        let first = match points.iter().position(|point| point.position == at) {
            Some(index) => index + 1,
            None if block.header.base == at => 0,
            None => return Ok(None),
        };
        let mut end = points.partition_point(|point| age(point.position) <= self.limit);
        let ends_epoch = |index: &usize| self.next_epoch(points[*index].position).is_some();
        end = (first..end).find(ends_epoch).map_or(end, |last| last + 1);
        let Some(last) = points.get(first..end).and_then(<[_]>::last).copied() else {
            return Ok(None);
        };
        draft.resize(last.pages);
        // The versions of a page come oldest first, and only the newest is written.
        let is_wanted =
            |(page, by): &(PageNo, usize)| (first..end).contains(by) && page.0 <= last.pages;
        let newest: HashMap<_, _> = read.pages().filter(is_wanted).collect();
        while let Some((page, by, content)) = read.next_page().map_err(|it| block.damaged(it))? {
            if newest.get(&page) == Some(&by) {
                draft.put(page, content);
            }
        }
        Ok(Some(last.position))
    }

    fn exclude(&mut self, name: &str, step: Step<'p>, reason: &str) {
        let database = self.evidence.database;
        self.workspace
            .note(format!("{name}: database {database}: {reason}"));
        match step {
            Step::Block(block) => {
                self.failed.insert(std::ptr::from_ref(block));
            }
            Step::Logged(logged) => {
                self.logged.remove(&logged.header.base);
            }
        }
    }
}

/// The pages of a state that is being rebuilt. It uses eight bytes of memory for each page.
struct Draft {
    file: Option<DiskFile>,
    hashes: Vec<u64>,
    checksum: StateChecksum,
    /// The first write error. It is kept separately so that it is not mistaken for damage in a source.
    written: io::Result<()>,
}

impl Draft {
    fn new(path: Option<&DiskPath>) -> io::Result<Self> {
        Ok(Self {
            file: path.map(DiskPath::create).transpose()?,
            hashes: Vec::new(),
            checksum: StateChecksum::default(),
            written: Ok(()),
        })
    }

    fn put(&mut self, page: PageNo, content: &[u8; PAGE_SIZE]) {
        let index = page.0 as usize - 1;
        if index >= self.hashes.len() {
            self.resize(page.0);
        }
        let hash = page_hash(page, content);
        self.checksum.0 ^= std::mem::replace(&mut self.hashes[index], hash) ^ hash;
        if let Some(file) = self.file.as_ref().filter(|_| self.written.is_ok()) {
            self.written = file.write_all_at(content, (index * PAGE_SIZE) as u64);
        }
    }

    fn resize(&mut self, pages: u32) {
        for hash in self.hashes.iter().skip(pages as usize) {
            self.checksum.0 ^= hash;
        }
        self.hashes.resize(pages as usize, 0);
    }

    /// Returns the size of the state.
    fn finish(self) -> io::Result<u64> {
        // The checksum that was compared must be that of exactly the pages which the file keeps.
        assert_eq!(
            self.checksum,
            StateChecksum::of(&self.hashes),
            "the checksum of a rebuilt state is not that of its pages"
        );
        self.written?;
        let bytes = (self.hashes.len() * PAGE_SIZE) as u64;
        self.file.map_or(Ok(()), |file| file.set_len(bytes))?;
        Ok(bytes)
    }
}
