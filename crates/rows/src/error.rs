//! Why rows could not be decoded.

use std::io;

use tidemark_protocol::{Failure, PageNo};

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// The reason why decoding failed. The changes that the sink has received are incomplete.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read page {page}")]
    Read { page: PageNo, source: io::Error },
    #[error("page {page} is malformed: {problem}; run PRAGMA integrity_check")]
    Corrupt { page: PageNo, problem: &'static str },
    #[error("cannot read the definition of table {table}: {message}")]
    Layout { table: String, message: String },
    /// The caller's memory budget has no room.
    #[error(transparent)]
    Refused(Box<Failure>),
    #[error("the receiver of the changes stopped")]
    Stopped,
}

pub(crate) fn corrupt(page: u32, problem: &'static str) -> Error {
    let page = PageNo(page);
    Error::Corrupt { page, problem }
}
