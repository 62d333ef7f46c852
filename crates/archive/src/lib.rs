//! The file formats for past states of databases.
//!
//! Each database has a folder of its own ([`History`]) with
//!
//! * images, which hold all pages of one state ([`image`]). A branch has a [`Link`] to its parent's history in place of its first image;
//! * segments, which hold the following transactions in compressed blocks ([`segment`], [`block`]).
//!
//! Any state between an image and the end of the transactions that follow it can be rebuilt ([`State`]). Its pages must match the
//! checksum in its position, so a rebuild is exact or fails.
//!
//! [`RestoreTest`] rebuilds states without writing them. [`Salvage`] finds what is left of a damaged history. [`Merge`] fills a
//! history's gaps from other histories of the same database. [`Ends`] lists how far each history goes.
//!
//! Written bytes never change: segments only grow, and images are installed atomically. Only [`History::prune_before`] removes files,
//! and only after it has written, synced and verified an image that replaces them.
//!
//! The crate does not depend on the engine. Its callers supply the hash of a page ([`PageFormat`]).

mod ancestry;
pub mod block;
mod block_reader;
mod clock_errors;
mod ends;
mod error;
mod files;
mod gaps;
mod header;
mod history;
pub mod image;
mod inventory;
mod link;
mod merge;
mod page_lookup;
mod rebuilt_state;
mod replay;
mod restore_test;
mod retention;
mod salvage;
mod schema;
pub mod segment;
mod timeline;

pub use block::Point;
pub use block_reader::BlockReader;
pub use ends::Ends;
pub use error::ArchiveError;
pub use link::{Link, read_state};
pub use merge::Merge;

pub use clock_errors::RecordedTimes;
pub use gaps::{MissingRange, MissingTail};
pub use history::{History, Stretch, TimeLookup};
pub use inventory::FileInfo;
pub use page_lookup::PageMap;
pub use rebuilt_state::State;
pub use restore_test::{RestoreTest, Target};
pub use salvage::{Salvage, SalvagedBlock, TornEnd};
pub use segment::{Appender, Start};
pub use timeline::{Commit, WalkError};

use tidemark_protocol::{PAGE_SIZE, PageNo};

/// The engine's page hash function and its empty database.
#[derive(Clone, Copy, Debug)]
pub struct PageFormat {
    /// Computes the hash of a page. A state's checksum is the XOR of these.
    pub hash: fn(PageNo, &[u8; PAGE_SIZE]) -> u64,
    /// Page 1 of the empty database, at sequence number 0, which needs no image.
    pub empty: &'static [u8; PAGE_SIZE],
}
