//! Makes a database file of another copy's pages, and puts it in the place of the old one.

pub(crate) mod file_assembly;
pub(crate) mod file_copy;
pub(crate) mod rebuild;
