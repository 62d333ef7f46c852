//! A hook that can refuse a transaction by its size, after it has run and before its record is built.

use std::fmt::Debug;

use tidemark_protocol::Failure;

/// What a transaction does to the size of its database.
#[derive(Clone, Copy, Debug)]
pub struct Growth {
    /// The bytes of the pages that the transaction writes.
    pub bytes: usize,
    pub pages_before: u32,
    pub pages_after: u32,
    /// Whether the transaction restores a past state.
    pub is_restore: bool,
}

/// Accepts or refuses each transaction that the owner connection executes.
pub trait Admission: Debug + Send + Sync {
    /// Returns an error to refuse the transaction, which then has no effect.
    fn admit(&self, growth: Growth) -> Result<(), Failure>;
}
