//! Prevents a memory-mapped transaction record from being passed to a system call.

use std::borrow::Cow;
use std::ops::Range;

use bytes::{BufMut, Bytes};

/// The bytes of all or part of a transaction record, on the heap or in a memory-mapped file.
///
/// The mapping of an encrypted file is decrypted on first access, by a signal handler. A system call that reads it does not trigger
/// the handler, and fails with `EFAULT`. So this type exposes mapped bytes only as copies.
#[derive(Clone, Debug, Default)]
pub struct RecordBytes {
    pub(super) bytes: Bytes,
    pub(super) is_mapped: bool,
}

impl RecordBytes {
    /// Returns the number of bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether there are no bytes.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns a part without copying it.
    #[must_use]
    pub fn slice(&self, range: Range<usize>) -> Self {
        let bytes = self.bytes.slice(range);
        Self { bytes, ..*self }
    }

    /// Returns bytes that a system call can read. Mapped bytes are copied, so [slice](Self::slice) a large record first.
    #[inline]
    pub fn on_heap(&self) -> Cow<'_, Bytes> {
        match self.is_mapped {
            true => Cow::Owned(self.copy()),
            false => Cow::Borrowed(&self.bytes),
        }
    }

    /// Returns a copy that does not keep the record alive.
    pub fn copy(&self) -> Bytes {
        Bytes::copy_from_slice(&self.bytes)
    }

    /// Appends the bytes to a buffer.
    pub fn append_to(&self, buffer: &mut impl BufMut) {
        buffer.put_slice(&self.bytes);
    }
}

/// Wraps bytes that are on the heap.
impl From<Bytes> for RecordBytes {
    fn from(bytes: Bytes) -> Self {
        let is_mapped = false;
        Self { bytes, is_mapped }
    }
}

impl PartialEq for RecordBytes {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for RecordBytes {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mapped_bytes_are_copied() {
        for is_mapped in [false, true] {
            let bytes = Bytes::from_static(b"tidemark");
            let part = RecordBytes { bytes, is_mapped }.slice(4..8);
            assert_eq!(&part.on_heap()[..], b"mark");
            assert_eq!(part.on_heap().as_ptr() != part.bytes.as_ptr(), is_mapped);
        }
    }
}
