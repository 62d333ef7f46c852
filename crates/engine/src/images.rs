//! Builds a database file from another copy's pages, and replaces the old file with it.

pub(crate) mod file_assembly;
pub(crate) mod file_copy;
pub(crate) mod rebuild;
pub(crate) mod small_copy;
