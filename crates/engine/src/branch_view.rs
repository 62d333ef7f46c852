//! What readers see of a branch before its first transaction is committed.
//!
//! The files of such a database hold the empty state. Its readers take every page from the branch view instead, and report the
//! position that the first transaction will lead to. The owner and [`crate::Snapshot`] see the files as they are, so nothing
//! uncommitted is shipped or written.
//!
//! Once a database has had a branch view, no reader sees it empty. While the view's pages are withdrawn, reads fail.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;

use tidemark_protocol::{PAGE_SIZE, PageNo, Position};

/// The pages of one state that does not change.
pub trait StatePages: Debug + Send + Sync {
    fn page_count(&self) -> u32;

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()>;
}

/// The first state of a database, before its files have it.
#[derive(Clone, Debug)]
pub(crate) struct BranchView {
    pub(crate) position: Position,
    /// `None`: they are withdrawn.
    pub(crate) pages: Option<Arc<dyn StatePages>>,
}
