//! Memory-mapped files.

use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use memmap2::{Mmap, MmapMut, MmapOptions, UncheckedAdvice};
use tidemark_protocol::env::StoredFile;

use super::PagedView;

/// Maps the first `span` bytes of an unnamed file, which no other process can open, change or truncate. The file may be shorter than
/// `span`. Bytes past its end must not be accessed.
pub(crate) fn map(file: BorrowedFd<'_>, span: usize) -> io::Result<MmapMut> {
    // SAFETY: only this process has the file, and never truncates the part that is in use.
    unsafe { MmapOptions::new().len(span).map_mut(&file) }
}

/// Unmaps `map`, whose first `used` bytes were touched. Frees them in chunks: freeing hundreds of megabytes in one call would block
/// the allocations of all threads for tenths of a second.
pub(crate) fn unmap(map: MmapMut, used: usize) {
    const PIECE: usize = 4 << 20;
    for from in (0..used.min(map.len())).step_by(PIECE) {
        let length = PIECE.min(map.len() - from);
        // SAFETY: nobody reads the map any more, for it is owned here.
        let given_back =
            unsafe { map.unchecked_advise_range(UncheckedAdvice::DontNeed, from, length) };
        if given_back.is_err() {
            break; // All at once, then.
        }
    }
    drop(map);
}

/// Text in a file, mapped into memory. The file must not change as long as this lives.
#[derive(Debug)]
pub(crate) struct MappedText(Mapping);

#[derive(Debug)]
enum Mapping {
    /// A read-only mapping of the file.
    ReadOnly(Mmap),
    /// A copy-on-write mapping, whose changes are only in memory.
    CopyOnWrite(MmapMut),
    /// A decrypted view of an encrypted file, with or without changes.
    Paged(PagedView),
}

impl MappedText {
    /// Maps the file and validates it as UTF-8. The inner error is the first invalid line.
    pub(crate) fn open(file: &Arc<dyn StoredFile>) -> io::Result<Result<Self, usize>> {
        let mapping = match file.to_map() {
            // SAFETY: the caller sees to it that the file does not change.
            Some(file) => Mapping::ReadOnly(unsafe { MmapOptions::new().map(file)? }),
            None => Mapping::paged(file, Vec::new(), "")?,
        };
        let bytes = mapping.bytes();
        let checked = std::str::from_utf8(bytes).map(|_| ());
        let lines = |end: usize| bytes[..end].split(|byte| *byte == b'\n').count();
        let checked = checked.map_err(|error| lines(error.valid_up_to()));
        Ok(checked.map(|()| Self(mapping)))
    }

    /// Maps the file with each range in `ranges` replaced by `word` and spaces, keeping the line breaks. `word` must fit into
    /// every range.
    pub(crate) fn without(
        file: &Arc<dyn StoredFile>,
        ranges: Vec<Range<usize>>,
        word: &'static str,
    ) -> io::Result<Self> {
        let Some(plain) = file.to_map() else {
            return Mapping::paged(file, ranges, word).map(Self);
        };
        // SAFETY: the caller ensures that the file does not change. Our changes do not reach the file.
        let mut map = unsafe { MmapOptions::new().map_copy(plain)? };
        for range in ranges {
            blank_out(&mut map[range], word);
        }
        Ok(Self(Mapping::CopyOnWrite(map)))
    }

    pub(crate) fn text(&self) -> &str {
        // SAFETY: `open` validated the UTF-8, and only whole statements were overwritten since.
        unsafe { std::str::from_utf8_unchecked(self.0.bytes()) }
    }
}

impl Mapping {
    fn paged(
        file: &Arc<dyn StoredFile>,
        ranges: Vec<Range<usize>>,
        word: &'static str,
    ) -> io::Result<Self> {
        let length = usize::try_from(file.size()?).map_err(io::Error::other)?;
        let file = Arc::clone(file);
        let source = move |chunk: &mut [u8], offset: usize| {
            file.fill_at(chunk, offset as u64)?;
            for range in &ranges {
                let (from, to) = (range.start.max(offset), range.end.min(offset + chunk.len()));
                if from < to {
                    let rest = word.get(from - range.start..).unwrap_or_default();
                    blank_out(
                        &mut chunk[from - offset..to - offset],
                        &rest[..rest.len().min(to - from)],
                    );
                }
            }
            Ok(())
        };
        PagedView::new(length, Box::new(source)).map(Self::Paged)
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Self::ReadOnly(map) => map,
            Self::CopyOnWrite(map) => map,
            Self::Paged(view) => view.bytes(),
        }
    }
}

/// See [`MappedText::without`].
pub(crate) fn blank_out(range: &mut [u8], word: &str) {
    for byte in range.iter_mut().filter(|byte| **byte != b'\n') {
        *byte = b' ';
    }
    range[..word.len()].copy_from_slice(word.as_bytes());
}
