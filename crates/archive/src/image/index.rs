//! The index of an image lists the offsets of some of its frames.
//!
//! It follows the last frame, so readers without index support ignore it. It is optional: without a valid index, a reader skips from
//! frame to frame by their length fields.

use std::io;

use bytes::BufMut;
use tidemark_host::DiskFile;

use super::FRAME_PAGES;

/// The magic and the version.
const MAGIC: [u8; 5] = *b"TMHX\x01";
/// The distance between two index entries, in pages.
pub(super) const PAGES_PER_ENTRY: u32 = 16 * FRAME_PAGES;

/// Encodes an index. A small image has no offsets, and no index.
pub(super) fn encode(offsets: &[u64]) -> Vec<u8> {
    if offsets.is_empty() {
        return Vec::new();
    }
    let mut to = MAGIC.to_vec();
    to.extend(offsets.iter().flat_map(|offset| offset.to_le_bytes()));
    to.put_u32_le(crc32fast::hash(&to));
    to
}

/// Reads the frame offsets of an image with `pages` pages. The result is empty if the image has no valid index.
pub(super) fn read(file: &DiskFile, pages: u32) -> io::Result<Vec<u64>> {
    let count = (pages.saturating_sub(1) / PAGES_PER_ENTRY) as usize;
    let length = MAGIC.len() + count * size_of::<u64>() + size_of::<u32>();
    let Some(begin) = file.size()?.checked_sub(length as u64) else {
        return Ok(Vec::new());
    };
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, begin)?;
    let (offsets, _crc) = bytes[MAGIC.len()..].as_chunks();
    let mut offsets: Vec<_> = offsets.iter().copied().map(u64::from_le_bytes).collect();
    if encode(&offsets) != bytes {
        offsets.clear();
    }
    Ok(offsets)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use tidemark_host::TempDir;

    use super::*;

    #[test]
    fn stored_index_is_read_only_for_an_image_of_its_size() -> io::Result<()> {
        let home = TempDir::new()?;
        let mut file = home.path().temporary_file()?;
        file.write_all(include_bytes!("../../testdata/image-index-1"))?;
        assert_eq!(read(&file, 2049)?, [70_000, 5 << 32]);
        for pages in [0, 1, 2048, 3073, u32::MAX] {
            assert!(read(&file, pages)?.is_empty());
        }
        Ok(())
    }
}
