//! The in-memory state of an open database, shared by its owner connection and its readers.

pub(crate) mod connection_pool;
pub(crate) mod dirty_pages;
pub(crate) mod idle;
pub(crate) mod known_hashes;
pub(crate) mod listeners;
pub(crate) mod shared;
pub(crate) mod wal_readers;
