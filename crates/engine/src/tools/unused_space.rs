//! Blanks the space of a database's pages that SQLite does not use, because it still has the bytes of deleted rows.
//!
//! That is the free pages, and the gap and the free blocks in a page of a B-tree. `overflow-page-rest.patch` blanks the rest of a
//! long value's last page.

use tidemark_protocol::{FILE_HEADER_BYTES, PAGE_SIZE, PageNo};
use tidemark_rows::{u32_at, visit_free_pages};

type Image = [u8; PAGE_SIZE];

/// The unused space of one state.
#[derive(Debug)]
pub struct UnusedSpace {
    page_count: u32,
    /// The pages of the freelist in order, each with the number of its bytes that are in use.
    free: Vec<(u32, u16)>,
}

impl UnusedSpace {
    /// Reads the freelist, which takes one page for each thousand free ones.
    pub fn find<E>(
        page_count: u32,
        mut read: impl FnMut(PageNo, &mut Image) -> Result<(), E>,
    ) -> Result<Self, E> {
        let (mut image, mut free) = ([0; PAGE_SIZE], Vec::new());
        let read = |page| read(PageNo(page), &mut image).map(|()| image);
        visit_free_pages(page_count, read, |page, used| {
            free.push((page, u16::try_from(used).expect("at most a page")));
            Ok(())
        })?;
        free.sort_unstable();
        Ok(Self { page_count, free })
    }

    pub fn blank(&self, page: PageNo, image: &mut Image) {
        if let Ok(at) = self.free.binary_search_by_key(&page.0, |it| it.0) {
            return image[self.free[at].1.into()..].fill(0);
        }
        let header = if page.0 == 1 { FILE_HEADER_BYTES } else { 0 };
        // An overflow page begins with a page number. A B-tree's type is too large for one, in a file below 128 GiB.
        if u32_at(image, header) <= self.page_count {
            return;
        }
        let is_leaf = image[header] & 8 != 0;
        let pointers_end = header + if is_leaf { 8 } else { 12 } + 2 * half(image, header + 3);
        let (mut unused, mut block) = (
            pointers_end..half(image, header + 5),
            half(image, header + 1),
        );
        // The free blocks are in ascending order. Each begins with the place of the next, and with its own size.
        while let Some(bytes) = image.get_mut(unused.clone()) {
            bytes.fill(0);
            if block < unused.end || block + 4 > PAGE_SIZE {
                break;
            }
            (unused, block) = (
                block + 4..block + half(image, block + 2),
                half(image, block),
            );
        }
    }
}

fn half(image: &Image, at: usize) -> usize {
    u16::from_be_bytes([image[at], image[at + 1]]).into()
}
