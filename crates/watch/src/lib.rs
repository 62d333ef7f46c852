//! Tells clients what changes in a database: streams of rows, and watched queries.

mod copies;
#[cfg(test)]
mod testing;

pub use copies::{Copies, CopyInfo, OpenCopy};
