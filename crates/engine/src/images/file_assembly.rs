//! Brings a copy to a peer's state, from the pages that the peer sends and the pages of the old copy.
//!
//! The peer gets the hash of each local page, and sends the pages that differ. [`receiver`] has the steps.

mod partial_file;
mod receiver;
mod saved_pages;

use std::error::Error;
use std::fmt::Debug;
use std::sync::Arc;

use tidemark_protocol::{PAGE_SIZE, PageNo, Position};

pub(crate) use self::partial_file::PartialFile;
pub use self::receiver::{Image, ImageReceiver, ReceivedImage};
pub use self::saved_pages::SavedPages;
use crate::error::{EngineError, RebuildError};
use crate::files::hash::page_hash;
use crate::read::snapshot::Snapshot;

/// The maximum page count of an image, 256 GiB. Each page takes eight bytes of memory during the transfer.
const PAGES_MAX: u32 = 1 << 26;

/// The reason why a [`PageSource`] cannot read a page.
pub type PageError = Box<dyn Error + Send + Sync>;

/// A copy whose pages can be read, whatever state it is in.
pub trait PageSource: Debug + Send {
    fn read(&mut self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> Result<(), PageError>;
}

impl PageSource for Snapshot {
    fn read(&mut self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> Result<(), PageError> {
        Ok(self.page_unchecked(page, into)?)
    }
}

/// The pages of the old local copy, which the peer need not send if they are unchanged. Empty by default.
#[derive(Debug, Default)]
pub struct OldPages {
    source: Option<Box<dyn PageSource>>,
    hashes: Arc<Vec<u64>>,
    /// The copy's position and schema pages, if it is intact and so can be updated in place by a delta.
    intact: Option<(Position, Vec<PageNo>)>,
}

impl OldPages {
    /// `hashes` are those of the pages of `source`, page 1 first.
    pub fn new(source: impl PageSource + 'static, hashes: Vec<u64>) -> Self {
        Self {
            source: Some(Box::new(source)),
            hashes: Arc::new(hashes),
            intact: None,
        }
    }

    /// The pages of a copy with no known damage. Reads only those of the schema.
    pub fn known(snapshot: Snapshot) -> Self {
        let intact = snapshot
            .read_schema(usize::MAX, &mut |_| ())
            .map(|pages| (snapshot.position(), pages))
            .ok();
        let hashes = snapshot.known_hashes();
        Self {
            intact,
            ..Self::new(snapshot, hashes)
        }
    }

    /// The pages of a copy that may be damaged. Reads all of them.
    pub fn of(mut snapshot: Snapshot) -> Result<Self, EngineError> {
        let hashes = snapshot.hashes()?;
        Ok(Self::new(snapshot, hashes))
    }

    /// Reads a page, which must have the hash that the peer was sent.
    fn read(&mut self, number: PageNo, into: &mut [u8; PAGE_SIZE]) -> Result<(), AssemblyError> {
        let PageNo(page) = number;
        let hash = self.hashes.get(page as usize - 1);
        let (Some(source), Some(hash)) = (&mut self.source, hash) else {
            return Err(AssemblyError::Missing { page });
        };
        source.read(number, into).map_err(AssemblyError::Old)?;
        if page_hash(number, into) != *hash {
            return Err(AssemblyError::Changed { page });
        }
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
pub enum AssemblyError {
    #[error("the image has {got} pages, expected 1 to {PAGES_MAX}")]
    Size { got: u32 },
    #[error("the image has page {page}, expected 1 to {page_count}")]
    Beyond { page: u32, page_count: u32 },
    #[error("unexpected {part} of an image")]
    Unexpected { part: &'static str },
    #[error("the image leaves out page {page}, which is not here")]
    Missing { page: u32 },
    #[error("page {page} of the old copy changed while the image came in")]
    Changed { page: u32 },
    #[error("read the old copy")]
    Old(#[source] PageError),
    #[error(transparent)]
    Rebuild(#[from] RebuildError),
    #[error(transparent)]
    Storage(#[from] EngineError),
}

impl AssemblyError {
    /// Whether the peer violated the protocol. Otherwise the error comes from the local files.
    pub fn is_peer_error(&self) -> bool {
        matches!(
            self,
            Self::Size { .. }
                | Self::Beyond { .. }
                | Self::Unexpected { .. }
                | Self::Missing { .. }
        )
    }
}
