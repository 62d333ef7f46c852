//! Past states of databases.
//!
//! Each database has a folder of its own ([`History`]) with
//!
//! * images: all pages of one state ([`image`]);
//! * segments: the transactions that followed, one after the other, in packed blocks ([`segment`], [`block`]).
//!
//! Any state between an image and the end of the transactions that join it can be made again ([`State`]). Its
//! pages must give the checksum of its position: a state comes out as it was, or not at all.
//!
//! Whether that is so can be tried at any time, without writing anything ([`Proof`]). What is left of a damaged history
//! is found by [`Salvage`].
//!
//! A history can take what it lacks from other histories of the same database ([`Addition`]).
//!
//! A file never changes what it says: segments are appended to, images are put in place whole. Files of a history go
//! only in [`History::forget_before`], once an image that holds what they led to was written, synced and read again.
//!
//! The crate knows `protocol` alone: what a page's hash is, its callers say ([`Pages`]).

mod addition;
mod ancestry;
pub mod block;
mod error;
mod files;
mod header;
mod history;
mod holes;
pub mod image;
mod inventory;
mod making;
mod picking;
mod proof;
mod retention;
mod salvage;
pub mod segment;
mod state;

pub use addition::Addition;
pub use block::Point;
pub use error::ArchiveError;
pub use files::sync_directory;
pub use history::{Found, History, Stretch};
pub use holes::{Hole, Later, Part};
pub use picking::Picked;
pub use proof::{Goal, Proof};
pub use salvage::{Salvage, Salvaged, TornEnd};
pub use segment::{Appender, Start};
pub use state::State;

use tidemark_protocol::{PAGE_SIZE, PageNo};

/// What the archive is told of pages.
#[derive(Clone, Copy, Debug)]
pub struct Pages {
    /// The hash of a page, as state checksums are made of.
    pub hash: fn(PageNo, &[u8; PAGE_SIZE]) -> u64,
    /// Page 1 of the empty database, at sequence number 0, which needs no image.
    pub empty: &'static [u8; PAGE_SIZE],
}
