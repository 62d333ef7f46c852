//! The read side of a database: reader connections, their queue, and their snapshots.

pub(crate) mod branch_view;
pub(crate) mod pinned_read;
pub(crate) mod read_queue;
pub(crate) mod read_set;
pub(crate) mod reader_wal;
pub(crate) mod readers;
pub(crate) mod schema_pages;
pub(crate) mod snapshot;
pub(crate) mod time_slices;
pub(crate) mod view;
