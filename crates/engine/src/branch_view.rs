//! What readers see of a database whose first transaction is still to come.
//!
//! The files of such a database hold the empty state. Its readers take every page from a stand-in instead, and report the
//! position that the first transaction will lead to. The owner and [`crate::Snapshot`] see the files as they are: nothing
//! is shipped or written that was not committed.
//!
//! Once a database had a stand-in, no reader sees it empty. While the stand-in is withdrawn, reads fail.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;

use tidemark_protocol::{PAGE_SIZE, PageNo, Position};

/// The pages of one state that does not change.
pub trait StatePages: Debug + Send + Sync {
    /// How many there are.
    fn page_count(&self) -> u32;

    /// Reads one of them.
    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()>;
}

/// The first state of a database, before its files have it.
#[derive(Clone, Debug)]
pub(crate) struct BranchView {
    pub(crate) position: Position,
    /// `None`: they are withdrawn.
    pub(crate) pages: Option<Arc<dyn StatePages>>,
}
