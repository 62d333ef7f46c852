//! Lets readers query a state that has no database file, such as a past one.
//!
//! The database's files hold the empty state. Its readers take every page from the view instead, and report the view's
//! position. The owner and [`crate::Snapshot`] see the files as they are.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;

use tidemark_protocol::{PAGE_SIZE, PageNo, Position};

/// The pages of one state that does not change.
pub trait StatePages: Debug + Send + Sync {
    fn page_count(&self) -> u32;

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()>;
}

/// The state that readers see while the files are empty.
#[derive(Clone, Debug)]
pub(crate) struct BranchView {
    pub(crate) position: Position,
    pub(crate) pages: Arc<dyn StatePages>,
}
