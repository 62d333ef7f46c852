//! Lets readers query pages that are not in a database file, such as the past state from which a new branch starts.
//!
//! While the database's own files are empty, read connections take their pages and position from this view. The writing connection
//! and [`crate::Snapshot`] still see the empty files.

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
