//! Finds the pages to send to an embedded replica, which is a libSQL client's local copy of a database.
//!
//! The leader keeps no state per client. A client sends its position: a generation (one WAL, between two checkpoints) and a frame
//! number in it ([`tidemark_protocol::embedded`]). The reply is always one transaction that leads to the newest state, with each page
//! once. So a client never sees half a transaction, and the leader keeps only page numbers.
//!
//! | generation | who asks for it | reply |
//! |---|---|---|
//! | `full` | a client from an earlier generation, for which the missing pages are no longer known | all pages |
//! | the one before the newest | a client from `full` or later, perhaps from another leader's log | the pages written since `full` began |
//! | the newest | a client at frame n of the [`PageLog`] | the pages from there on |
//! | any other | | nothing: the client goes on to the next generation |
//!
//! The page log is kept only in memory. If it is missing or too long, the leader begins two new generations. Clients then get the
//! reply in the table's second row.
//!
//! A client identifies its copy only by the number of its generation. So each database name has its own range of numbers, which
//! begins at random ([`first_generation`]), and a recovered cell begins new ranges. A copy with a number outside the range is
//! refused. It cannot be redirected, because a client steps through the generations one by one.
//!
//! Traps:
//! - A client counts frames. In the newest generation it must reach the end of the page log, so it gets as many frames as the log has
//!   after its position. The surplus frames repeat the first page, which SQLite's WAL overwrites in place within one transaction.
//! - A page that was written and then got its old content back counts as written, because a client may have pulled in between.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use tidemark_engine::LOCK_PAGE;
use tidemark_protocol::embedded::{Generations, PullTarget};
use tidemark_protocol::{LocalId, PageNo, Position, Term};

/// A generation ends when its frame count exceeds both this limit and the database's page count. Generations must be short: clients
/// checkpoint only between them, and a new client downloads all frames. SQLite checkpoints at about this size too.
const FRAMES_MAX: usize = 1024;
/// A database name's first generation number is drawn from this range. Older releases counted from 1, so it starts high.
const FIRST: Range<u32> = 1 << 24..1 << 30;
/// How many generation numbers a recovered cell skips. The lost cell may have used some after the backup was made.
const RECOVERY_SKIP: Range<u32> = 1 << 22..1 << 26;
/// A new range of generations has at least this many numbers left below `u32::MAX`.
const GENERATIONS_LEFT_MIN: u32 = 1 << 28;

/// The page logs of all databases.
#[derive(Debug, Default)]
pub struct EmbeddedReplicas {
    logs: Mutex<HashMap<LocalId, Arc<tokio::sync::Mutex<Option<PageLog>>>>>,
}

impl EmbeddedReplicas {
    /// Returns the mutex that holds a database's page log. Drops the page logs of databases that are no longer `listed`.
    pub fn page_log(
        &self,
        database: LocalId,
        listed: impl Fn(LocalId) -> bool,
    ) -> Arc<tokio::sync::Mutex<Option<PageLog>>> {
        let mut logs = self.logs.lock();
        if !logs.contains_key(&database) {
            logs.retain(|database, _| listed(*database));
        }
        Arc::clone(logs.entry(database).or_default())
    }
}

/// Returns the first number of a new range of generations. `known` is the newest number of an earlier range of the same name.
pub fn first_generation(known: Option<u32>, random: [u8; 16]) -> u32 {
    let within = |range: Range<u32>| {
        let offset = u128::from_le_bytes(random) % u128::from(range.end - range.start);
        range.start + u32::try_from(offset).expect("less than the length of the range")
    };
    let later = known.and_then(|known| known.max(FIRST.start).checked_add(within(RECOVERY_SKIP)));
    let later = later.filter(|later| *later <= u32::MAX - GENERATIONS_LEFT_MIN);
    later.unwrap_or_else(|| within(FIRST))
}

/// The reply to an embedded replica's sync request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// The client gets no pages, only the number of the newest generation.
    Newest(u32),
    File,
    /// The client gets these pages in `count` frames.
    Frames {
        pages: Vec<PageNo>,
        count: usize,
    },
}

/// A client requested a generation or frame that this cell never issued.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "this replica is a copy of another database, or of this one from before its cluster was restored: delete the replica's \
     files, and it begins anew. It asks for frame {frame} of generation {generation}; the database has generations {first} \
     to {newest}"
)]
pub struct UnknownFrame {
    first: u32,
    generation: u32,
    frame: u32,
    newest: u32,
}

/// The pages of one database that were written lately, by generation.
#[derive(Clone, Debug)]
pub struct PageLog {
    /// The term in which the generations were recorded. Another leader begins its own.
    pub term: Term,
    /// The first generation number in the range assigned to the database's name.
    pub first: u32,
    pub generations: Generations,
    /// The position up to which `written` and `since` are complete.
    pub at: Position,
    /// The page number of each frame in the newest generation. Frame n is at index n - 1.
    written: Vec<PageNo>,
    /// The pages written since generation `generations.full` began.
    pub since: BTreeSet<PageNo>,
    /// The database has no traces of rows that were deleted before this time, in milliseconds since 1970.
    pub cleaned_ms: u64,
}

impl PageLog {
    /// Begins two generations at the state `at`, which has `pages` pages. Returns `None` if no numbers are left.
    ///
    /// `known` are the last generations of the range that begins at `first`. `since` are the pages written since the recorded
    /// state, if they are known.
    pub fn begin(
        (first, known): (u32, Option<Generations>),
        database: LocalId,
        term: Term,
        (at, pages): (Position, u32),
        since: Option<BTreeSet<PageNo>>,
    ) -> Option<Self> {
        let of_this = known.filter(|known| known.database == database);
        let before = known.map_or(first - 1, |known| known.newest);
        let newest = before.checked_add(2)?;
        // Drop the set of written pages once it covers over half the database: sending all pages costs little more.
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
            cleaned_ms: 0,
        })
    }

    /// Adds the pages that were written on the way to the state `at`.
    pub fn advance(&mut self, written: &BTreeSet<PageNo>, at: Position) {
        self.written.extend(written);
        self.since.extend(written);
        self.at = at;
    }

    /// Whether the log is long enough to begin two new generations, in a database of `pages` pages.
    pub fn is_long(&self, pages: u32) -> bool {
        self.written.len() > FRAMES_MAX.max(pages as usize)
    }

    /// Returns the reply to a request, for a state with `pages` pages.
    pub fn reply(&self, wanted: PullTarget, pages: u32) -> Result<Reply, UnknownFrame> {
        let Generations { full, newest, .. } = self.generations;
        let (generation, frame) = match wanted {
            PullTarget::Generation => return Ok(Reply::Newest(newest)),
            PullTarget::File { generation } => (generation, 1),
            PullTarget::Frames { generation, from } => (generation, from),
        };
        let had = usize::try_from(frame).unwrap_or(usize::MAX).max(1) - 1;
        let missing = self.written.get(had..);
        // A client that requests the first frame of generation 1 has no pages yet.
        let has_nothing = (generation, had) == (1, 0);
        let is_ours = has_nothing || (self.first..=newest).contains(&generation);
        if !is_ours || (generation == newest && missing.is_none()) {
            return Err(UnknownFrame {
                first: self.first,
                generation,
                frame,
                newest,
            });
        }
        if matches!(wanted, PullTarget::File { .. }) {
            return Ok(Reply::File);
        }
        let exists = |page: &PageNo| page.0 <= pages && *page != LOCK_PAGE;
        let (wanted_pages, count): (BTreeSet<PageNo>, _) = match missing {
            Some(missing) if generation == newest && !missing.is_empty() => {
                (missing.iter().copied().collect(), missing.len())
            }
            _ if has_nothing || (had == 0 && generation == full) => {
                ((1..=pages).map(PageNo).collect(), 0)
            }
            _ if had == 0 && generation == newest - 1 => (self.since.clone(), 0),
            _ => return Ok(Reply::Newest(newest)),
        };
        let mut wanted_pages: Vec<_> = wanted_pages.into_iter().filter(exists).collect();
        if wanted_pages.is_empty() {
            // A reply needs at least one frame, and every database has this page.
            wanted_pages.push(PageNo(1));
        }
        let count = count.max(wanted_pages.len());
        Ok(Reply::Frames {
            pages: wanted_pages,
            count,
        })
    }
}

#[cfg(test)]
mod tests;
