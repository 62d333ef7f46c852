//! The pages from which a reader has loaded its schema and its statistics.
//!
//! SQLite keeps these until the schema version in page 1 changes. That is not enough here, because `ANALYZE` leaves that number
//! alone and some PRAGMAs do not look at it. So a reader notes each page that it reads while it loads them.
//! What it has loaded is valid for exactly the snapshots in which those pages are the same.

use std::collections::BTreeSet;

use tidemark_protocol::{FILE_HEADER_BYTES, PAGE_SIZE, PageNo};
use xxhash_rust::xxh3::Xxh3;

use crate::read::snapshot::Snapshot;
use crate::state::connection_pool::HEADER_FIELDS;

const FIRST: PageNo = PageNo(1);

#[derive(Clone, Debug)]
pub(crate) struct SchemaPages {
    /// The hash of page 1 when it was last compared.
    first_hash: u64,
    /// The hash of the parts of page 1 that describe the schema. Many writes change its other parts.
    first_schema_hash: u64,
    /// All other pages, with their hashes.
    others: Vec<(PageNo, u64)>,
}

impl SchemaPages {
    /// Returns `None` if page 1 cannot be read.
    pub(crate) fn new(snapshot: &Snapshot, mut pages: BTreeSet<PageNo>) -> Option<Self> {
        pages.remove(&FIRST);
        let with_hash = |page| (page, snapshot.known_hash(page));
        Some(Self {
            first_hash: snapshot.known_hash(FIRST),
            first_schema_hash: first_schema_hash(snapshot)?,
            others: pages.into_iter().map(with_hash).collect(),
        })
    }

    /// Whether `snapshot` has the same pages. It reads page 1 if that was written, and no other page.
    pub(crate) fn are_in(&mut self, snapshot: &Snapshot) -> bool {
        let first_hash = snapshot.known_hash(FIRST);
        if first_hash != self.first_hash {
            if first_schema_hash(snapshot) != Some(self.first_schema_hash) {
                return false;
            }
            self.first_hash = first_hash;
        }
        snapshot.has_hashes(&self.others)
    }
}

fn first_schema_hash(snapshot: &Snapshot) -> Option<u64> {
    let (mut hasher, mut first) = (Xxh3::new(), [0; PAGE_SIZE]);
    snapshot.read(FIRST, &mut first).ok()?;
    for field in HEADER_FIELDS {
        hasher.update(&first[field]);
    }
    hasher.update(&first[FILE_HEADER_BYTES..]);
    Some(hasher.digest())
}
