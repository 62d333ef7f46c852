//! What a leader knows of the embedded replicas of a database: not who they are, only what a copy lacks by the place that its
//! client names, a generation and a frame in it ([`tidemark_protocol::embedded`]).
//!
//! Whatever is asked, the answer is one transaction that leads to the newest state: its pages are read from that, each once. So
//! a client never sees half of anything, and all that is kept are the numbers of pages.
//!
//! | generation | who comes there | what it is given |
//! |---|---|---|
//! | `full` | from before it: what it lacks is not known any more | all pages |
//! | the one before the newest | from `full` or later, by way of another leader's list perhaps | the pages written since `full` began |
//! | the newest | at frame n of the [`PageLog`] | the pages from there on |
//! | any other | | nothing: it goes on to the next |
//!
//! The list is in memory. A leader that has none, or too long a one, begins two new generations; a client pays for that with the
//! second row.
//!
//! The number of its generation is all that a client says about its copy. So the generations of each name lie in a range of their
//! own, which begins at a random number ([`first_generation`]), and a restored cell begins new ranges. A copy with a number outside
//! the range is refused. It cannot be led there instead: a client goes through the generations one by one.
//!
//! Traps:
//! - A client counts frames. In the newest generation it must come to the end of the list, so it is given as many as there are
//!   from its place on. Those that are too many are the first page again; SQLite's WAL takes a page that comes again in
//!   the same transaction for the one that it has.
//! - A page that is written and then has its old content again counts as written: a client may have come in between.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use tidemark_engine::LOCK_PAGE;
use tidemark_protocol::embedded::{Generations, Wanted};
use tidemark_protocol::{DatabaseId, PageNo, Position, Term};
use tokio::sync::Semaphore;

/// A generation ends when it has more frames than this, and than the database has pages. That is about when SQLite itself would
/// checkpoint; clients do it between generations alone. And a client that begins is sent the list behind its file.
const FRAMES_MAX: usize = 1024;
/// Where the generations of a name begin: above those of versions that counted from 1, and far below the end of 32 bits.
const FIRST: Range<u32> = 1 << 24..1 << 30;
/// How many numbers a restored cell leaves out. The lost cell may have used some of them after the backup was made.
const LEFT_OUT: Range<u32> = 1 << 22..1 << 26;
/// Numbers that a new range has before it, at least.
const ROOM_MIN: u32 = 1 << 28;
/// Copies written at a time that may be as large as the database. Others wait.
const COPIES_MAX: usize = 4;

/// The embedded replicas of all databases.
#[derive(Debug)]
pub struct EmbeddedReplicas {
    logs: Mutex<HashMap<DatabaseId, Arc<tokio::sync::Mutex<Option<PageLog>>>>>,
    /// Held by who may be given all pages.
    pub copies: Semaphore,
}

impl Default for EmbeddedReplicas {
    fn default() -> Self {
        Self {
            logs: Mutex::default(),
            copies: Semaphore::new(COPIES_MAX),
        }
    }
}

impl EmbeddedReplicas {
    /// The place of a database's track. Those of databases that are not `listed` any more go.
    pub fn page_log(
        &self,
        database: DatabaseId,
        listed: impl Fn(DatabaseId) -> bool,
    ) -> Arc<tokio::sync::Mutex<Option<PageLog>>> {
        let mut logs = self.logs.lock();
        if !logs.contains_key(&database) {
            logs.retain(|database, _| listed(*database));
        }
        Arc::clone(logs.entry(database).or_default())
    }
}

/// The number with which a new range of generations begins. `known`: the newest number of an earlier range of the same name.
pub fn first_generation(known: Option<u32>, random: [u8; 16]) -> u32 {
    let within = |range: Range<u32>| {
        let offset = u128::from_le_bytes(random) % u128::from(range.end - range.start);
        range.start + u32::try_from(offset).expect("less than the length of the range")
    };
    let later = known.and_then(|known| known.max(FIRST.start).checked_add(within(LEFT_OUT)));
    let later = later.filter(|later| *later <= u32::MAX - ROOM_MIN);
    later.unwrap_or_else(|| within(FIRST))
}

/// What a client is due.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// Nothing: this generation is the newest.
    Newest(u32),
    /// The whole file.
    File,
    /// These pages, in so many frames.
    Frames { pages: Vec<PageNo>, count: usize },
}

/// No client of this cell can have come to this place.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "this replica is a copy of another database, or of this one from before its cluster was restored: delete the replica's \
     files, and it begins anew. It asks for frame {frame} of generation {generation}; the database has generations {first} \
     to {newest}"
)]
pub struct UnknownPlace {
    first: u32,
    generation: u32,
    frame: u32,
    newest: u32,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct PageLog {
    /// Under which the generations were put on record: another leader begins its own.
    pub term: Term,
    /// The number with which the range of the name begins.
    pub first: u32,
    pub generations: Generations,
    /// The state to which the lists lead.
    pub at: Position,
    /// Frame n of the newest generation is of the page at n - 1.
    written: Vec<PageNo>,
    /// Pages written since `full` began.
    pub since: BTreeSet<PageNo>,
}

impl PageLog {
    /// Begins two generations at the state `at`, which has so many `pages`. `known`: the last ones of the range that begins at
    /// `first`. `since`: what was written since the state on record, if that is known. `None`: no numbers are left.
    pub fn begin(
        (first, known): (u32, Option<Generations>),
        database: DatabaseId,
        term: Term,
        (at, pages): (Position, u32),
        since: Option<BTreeSet<PageNo>>,
    ) -> Option<Self> {
        let of_this = known.filter(|known| known.database == database);
        let before = known.map_or(first - 1, |known| known.newest);
        let newest = before.checked_add(2)?;
        // Beyond half of the pages the list of them is worth little, and only grows.
        let worth = |since: &BTreeSet<PageNo>| since.len() * 2 <= pages as usize;
        let (full, from, since) = match (of_this, since.filter(worth)) {
            (Some(known), Some(since)) => (known.full, known.since, since),
            (Some(_) | None, _) => (newest - 1, at, BTreeSet::new()),
        };
        Some(Self {
            term,
            first,
            generations: Generations {
                database,
                full,
                newest,
                since: from,
            },
            at,
            written: Vec::new(),
            since,
        })
    }

    /// Takes what was written on the way to the state `at`.
    pub fn advance(&mut self, written: &BTreeSet<PageNo>, at: Position) {
        self.written.extend(written);
        self.since.extend(written);
        self.at = at;
    }

    /// Whether two new generations should begin, at a state with so many pages.
    pub fn is_long(&self, pages: u32) -> bool {
        self.written.len() > FRAMES_MAX.max(pages as usize)
    }

    /// What a client is due that wants this, of a state with so many `pages`.
    pub fn reply(&self, wanted: Wanted, pages: u32) -> Result<Reply, UnknownPlace> {
        let Generations { full, newest, .. } = self.generations;
        let (generation, frame) = match wanted {
            Wanted::Generation => return Ok(Reply::Newest(newest)),
            Wanted::File { generation } => (generation, 1),
            Wanted::Frames { generation, from } => (generation, from),
        };
        let had = usize::try_from(frame).unwrap_or(usize::MAX).max(1) - 1;
        let missing = self.written.get(had..);
        // No copy rests in generation 1, so nothing depends on what the client has.
        let has_nothing = (generation, had) == (1, 0);
        let is_ours = has_nothing || (self.first..=newest).contains(&generation);
        if !is_ours || (generation == newest && missing.is_none()) {
            return Err(UnknownPlace {
                first: self.first,
                generation,
                frame,
                newest,
            });
        }
        if matches!(wanted, Wanted::File { .. }) {
            return Ok(Reply::File);
        }
        let there = |page: &PageNo| page.0 <= pages && *page != LOCK_PAGE;
        let (due, count): (BTreeSet<PageNo>, _) = match missing {
            Some(missing) if generation == newest && !missing.is_empty() => {
                (missing.iter().copied().collect(), missing.len())
            }
            _ if has_nothing || (had == 0 && generation == full) => {
                ((1..=pages).map(PageNo).collect(), 0)
            }
            _ if had == 0 && generation == newest - 1 => (self.since.clone(), 0),
            _ => return Ok(Reply::Newest(newest)),
        };
        let mut due: Vec<_> = due.into_iter().filter(there).collect();
        if due.is_empty() {
            // An answer has one frame at least, and a database has this page.
            due.push(PageNo(1));
        }
        let count = count.max(due.len());
        Ok(Reply::Frames { pages: due, count })
    }
}

#[cfg(test)]
mod tests;
