//! What is kept in memory of an open database, for its owner and its readers alike.

pub(crate) mod dirty_pages;
pub(crate) mod idle;
pub(crate) mod known_hashes;
pub(crate) mod listeners;
pub(crate) mod shared;
