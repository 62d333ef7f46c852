//! Lets the user of an owner refuse a transaction by its size, after it has run and before it has a record.

use std::fmt::Debug;

use tidemark_protocol::Failure;

/// What a transaction does to the size of its database.
#[derive(Clone, Copy, Debug)]
pub struct Growth {
    /// The bytes of the pages that it writes.
    pub bytes: usize,
    pub pages_before: u32,
    pub pages_after: u32,
    /// It brings back a past state.
    pub is_restore: bool,
}

/// Decides on each transaction that an owner executes.
pub trait Admission: Debug + Send + Sync {
    /// A transaction that is refused has no effect.
    fn admit(&self, growth: Growth) -> Result<(), Failure>;
}
