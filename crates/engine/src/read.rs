//! What reads a database: the connections of readers, their queue, and the states that they hold.

pub(crate) mod branch_view;
pub(crate) mod pinned_read;
pub(crate) mod read_queue;
pub(crate) mod reader_wal;
pub(crate) mod readers;
pub(crate) mod snapshot;
pub(crate) mod turns;
pub(crate) mod view;
