//! libSQL's and Turso's clients from npm and PyPI, unchanged.

mod clients;
pub(crate) mod embedded;
mod platform;
mod reads;
