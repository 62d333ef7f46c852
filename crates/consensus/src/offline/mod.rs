//! Reads and writes a voter's files while no node runs on them: for `tidemark verify` and `recover`.

pub(crate) mod log_check;
mod place;
pub(crate) mod replay;
pub(crate) mod salvage;
pub(crate) mod seed;
pub(crate) mod voter_files;
