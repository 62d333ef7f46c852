//! Divides the memory that this process may use.

use tidemark_host::os::memory_bytes;

/// Bytes that running statements may take together.
pub(crate) fn for_statements() -> u64 {
    memory_bytes() / 2
}

/// The bytes of request bodies that may be held at a time. A body exists several times while it is parsed.
pub(crate) fn for_bodies() -> usize {
    usize::try_from(memory_bytes() / 8).unwrap_or(usize::MAX)
}

/// The bytes of large answers that may be in flight. There is always room for one of the greatest length.
pub(crate) fn for_answers(greatest: usize) -> usize {
    let share = usize::try_from(memory_bytes() / 4).unwrap_or(usize::MAX);
    share.max(greatest.saturating_mul(2))
}
