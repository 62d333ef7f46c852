//! A model database that keeps all its states in memory, for comparison with its history on disk.

use std::sync::Arc;

use tidemark_archive::image::{self, ImageHeader};
use tidemark_archive::{Appender, ArchiveError, History, PageFormat, RestoreTest, Start, State};
use tidemark_host::{DiskPath, TempDir};
use tidemark_protocol::{
    Epoch, LocalId, PAGE_SIZE, PageNo, Position, Seq, StateChecksum, Transaction,
    TransactionBuilder, TransactionHeader,
};

pub(crate) type Page = [u8; PAGE_SIZE];

const DATABASE: LocalId = LocalId::from_bytes([7; 16]);
static EMPTY: Page = [1; PAGE_SIZE];

/// Any hash that tells pages apart is as good as the engine's.
fn hash(page: PageNo, image: &Page) -> u64 {
    let crc = u64::from(crc32fast::hash(image)) + 1;
    (crc << 32 | u64::from(page.0)).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

pub(crate) const PAGES: PageFormat = PageFormat {
    hash,
    empty: &EMPTY,
};

#[derive(Clone)]
pub(crate) struct Past {
    pub(crate) position: Position,
    pub(crate) clock_ms: u64,
    pub(crate) pages: Vec<Page>,
}

pub(crate) struct Model {
    pub(crate) past: Vec<Past>,
    random: fastrand::Rng,
    end: Appender,
    waiting: Vec<Transaction>,
    /// All transactions, as in the Raft log.
    log: Vec<Transaction>,
    home: TempDir,
    directory: DiskPath,
}

impl Model {
    pub(crate) fn new(seed: u64) -> Self {
        let home = TempDir::new().unwrap();
        let first = Past {
            position: position(0, &[EMPTY]),
            clock_ms: 1000,
            pages: vec![EMPTY],
        };
        let start = Start {
            database: DATABASE,
            base: first.position,
            clock_ms: first.clock_ms,
        };
        Self {
            end: Appender::begin(&home.path().join("history"), start).unwrap(),
            directory: home.path().join("history"),
            past: vec![first],
            random: fastrand::Rng::with_seed(seed),
            waiting: Vec::new(),
            log: Vec::new(),
            home,
        }
    }

    pub(crate) fn directory(&self) -> &DiskPath {
        &self.directory
    }

    pub(crate) fn log(&self) -> &[Transaction] {
        &self.log
    }

    pub(crate) fn scratch(&self) -> DiskPath {
        self.home.path().join("scratch")
    }

    /// Writes a few transactions together, and sometimes applies a random event to the history's files.
    pub(crate) fn step(&mut self) {
        for _ in 0..self.random.usize(1..5) {
            let transaction = self.change();
            self.waiting.push(transaction);
        }
        self.write();
        match self.random.u8(0..8) {
            0 => self.end = self.end.clone().rotate().unwrap(),
            1 => {
                let durable = self.log[self.random.usize(0..self.log.len())].header().next;
                self.end = Appender::open(self.directory(), &durable).unwrap().unwrap();
            }
            2 => self.write_image(),
            _ => {}
        }
    }

    /// Resumes appending at `end`, and replays the lost transactions from the log.
    pub(crate) fn continue_from(&mut self, end: Appender) {
        let left = end.last();
        self.end = end;
        let log = self.log.iter();
        let lost = log.filter(|transaction| !left.reached(&transaction.header().next));
        self.waiting = lost.cloned().collect();
        self.write();
    }

    /// Writes the only segment again, with all transactions at once. Returns its path.
    pub(crate) fn rewrite_as_one_block(&mut self) -> DiskPath {
        let start = Start {
            database: DATABASE,
            base: self.past[0].position,
            clock_ms: self.past[0].clock_ms,
        };
        self.end = Appender::begin(self.directory(), start).unwrap();
        self.end.append(&self.log).unwrap();
        self.end.path().to_owned()
    }

    fn write(&mut self) {
        let waiting = std::mem::take(&mut self.waiting);
        self.end.append(&waiting).unwrap();
        self.log.extend(waiting);
        assert_eq!(self.end.last(), self.past.last().unwrap().position);
    }

    /// Makes a transaction that is not written to the history. Returns its state.
    pub(crate) fn miss(&mut self) -> Past {
        self.change();
        self.past.pop().unwrap()
    }

    /// Restarts the history at another state than it ended with.
    pub(crate) fn begin_anew(&mut self) {
        let last = self.past.last().unwrap();
        let next = Past {
            position: position(last.position.seq.0 + 9, &last.pages),
            clock_ms: last.clock_ms + 100,
            pages: last.pages.clone(),
        };
        let start = Start {
            database: DATABASE,
            base: next.position,
            clock_ms: next.clock_ms,
        };
        self.end = Appender::begin(self.directory(), start).unwrap();
        self.past.push(next);
        self.write_image();
    }

    pub(crate) fn write_image(&self) {
        let newest = self.past.last().unwrap();
        let header = ImageHeader {
            database: DATABASE,
            position: newest.position,
            pages: u32::try_from(newest.pages.len()).unwrap(),
        };
        let page = |page: PageNo, into: &mut Page| {
            *into = newest.pages[page.0 as usize - 1];
            Ok::<_, ArchiveError>(())
        };
        image::write(self.directory(), &header, PAGES, page).unwrap();
    }

    /// Writes one transaction that leaves the database with `count` pages.
    pub(crate) fn grow(&mut self, count: usize) {
        let transaction = self.change_to(count);
        self.waiting.push(transaction);
        self.write();
    }

    fn change(&mut self) -> Transaction {
        let pages = self.past.last().unwrap().pages.len();
        let count = match self.random.u8(0..6) {
            0 => pages + self.random.usize(1..8),
            1 => self.random.usize(1..=pages),
            _ => pages,
        };
        self.change_to(count)
    }

    fn change_to(&mut self, count: usize) -> Transaction {
        let before = self.past.last().unwrap().clone();
        let mut pages = before.pages.clone();
        let grown = pages.len()..count;
        pages.resize_with(count, || {
            let mut page = [0; PAGE_SIZE];
            self.random.fill(&mut page[..999]);
            page
        });
        let mut changed: Vec<_> = (0..self.random.usize(1..4))
            .map(|_| self.random.usize(0..count))
            .collect();
        for page in &changed {
            pages[*page][self.random.usize(0..PAGE_SIZE)] ^= self.random.u8(1..);
        }
        changed.extend(grown);
        let mut builder = TransactionBuilder::new();
        for page in changed {
            builder.push(PageNo(u32::try_from(page).unwrap() + 1), &pages[page]);
        }
        // The clock sometimes jumps backwards.
        let proposed_at_ms = (before.clock_ms + self.random.u64(0..6)).saturating_sub(2);
        let next = Past {
            position: position(before.position.seq.0 + self.random.u64(1..3), &pages),
            clock_ms: before.clock_ms.max(proposed_at_ms),
            pages,
        };
        let header = TransactionHeader {
            database: DATABASE,
            base: before.position,
            next: next.position,
            request: None,
            proposed_at_ms,
            pages_after: u32::try_from(count).unwrap(),
        };
        self.past.push(next);
        builder.finish(header, b"answer").unwrap()
    }

    /// Rebuilds `past` from the history. Returns an error if that fails, and panics if the result is wrong.
    pub(crate) fn check(&self, history: &History, past: &Past) -> Result<(), ArchiveError> {
        let state = State::build(history, past.position, &self.scratch(), PAGES)?;
        assert_eq!(state.hashes().len(), past.pages.len());
        for (number, expected) in (1..).zip(&past.pages) {
            let mut page = [0; PAGE_SIZE];
            state.page(PageNo(number), &mut page)?;
            assert!(page == *expected, "page {number} of {}", past.position);
        }
        let bytes = std::fs::metadata(state.path()).unwrap().len();
        assert_eq!(bytes, (past.pages.len() * PAGE_SIZE) as u64);
        Ok(())
    }

    /// Tests all files that states since `horizon_ms` depend on.
    pub(crate) fn restore_test(
        &self,
        number: u64,
        horizon_ms: u64,
    ) -> Result<History, ArchiveError> {
        let history = Arc::new(History::open(self.directory())?);
        history.check_newest(self.past.last().unwrap().position)?;
        history.check_files(horizon_ms)?;
        let mut targets = history.targets(horizon_ms);
        targets.extend(history.random_target(&targets, number)?);
        for target in targets {
            let mut proof = RestoreTest::begin(Arc::clone(&history), target, PAGES)?;
            while proof.advance()? {}
        }
        Ok(Arc::unwrap_or_clone(history))
    }
}

fn position(seq: u64, pages: &[Page]) -> Position {
    let hashes = (1..)
        .zip(pages)
        .map(|(number, page)| hash(PageNo(number), page));
    Position {
        epoch: Epoch::FIRST,
        seq: Seq(seq),
        checksum: StateChecksum(hashes.fold(0, |sum, hash| sum ^ hash)),
    }
}
