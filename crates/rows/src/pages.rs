//! The pages of one state, and a small cache of them.

use std::any::Any;
use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use tidemark_protocol::{PAGE_SIZE, PageNo};

use crate::error::{Error, Result, corrupt};

/// Enough for a small transaction to read each page once.
const CACHED_PAGES: usize = 31;

/// Row records up to this size are not charged to the memory budget.
pub const LONG_RECORD_BYTES: usize = 256 << 10;

pub(crate) type Image = [u8; PAGE_SIZE];

/// One state of a database. It must not change while it is read.
pub trait Pages {
    fn page_count(&self) -> u32;

    /// Reads a page, numbered from 1. Decoding calls this often, so returning an error is the way to cancel it.
    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()>;

    /// Charges a row record above [`LONG_RECORD_BYTES`] to the memory budget, until the returned guard is dropped.
    fn reserve(&self, _bytes: usize) -> io::Result<Box<dyn Any>> {
        Ok(Box::new(()))
    }
}

/// A database file in memory.
impl Pages for Vec<u8> {
    fn page_count(&self) -> u32 {
        u32::try_from(self.len() / PAGE_SIZE).unwrap_or(u32::MAX)
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        let image = self.as_chunks().0.get(page.0.wrapping_sub(1) as usize);
        *into = *image.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(())
    }
}

type Slot = Option<(u32, Rc<Image>)>;

/// A caching page reader for one database state. It lives for one call of the decoder.
pub(crate) struct Pager<'a> {
    pages: &'a dyn Pages,
    pub(crate) count: u32,
    cache: RefCell<[Slot; CACHED_PAGES]>,
}

impl<'a> Pager<'a> {
    pub(crate) fn new(pages: &'a dyn Pages) -> Self {
        Self {
            pages,
            count: pages.page_count(),
            cache: RefCell::default(),
        }
    }

    /// Charges a row record to the memory budget if it is long. `page` is its first overflow page, named in the error.
    pub(crate) fn reserve(&self, page: u32, bytes: usize) -> Result<Option<Box<dyn Any>>> {
        let reserved = (bytes > LONG_RECORD_BYTES).then(|| self.pages.reserve(bytes));
        reserved.transpose().map_err(|source| Error::Read {
            page: PageNo(page),
            source,
        })
    }

    pub(crate) fn check(&self, page: u32) -> Result<()> {
        match page == 0 || page > self.count {
            true => Err(corrupt(
                page,
                "it is referred to, but lies outside the database",
            )),
            false => Ok(()),
        }
    }

    pub(crate) fn get(&self, page: u32) -> Result<Rc<Image>> {
        let slot = &mut self.cache.borrow_mut()[page as usize % CACHED_PAGES];
        if let Some((cached, image)) = slot
            && *cached == page
        {
            return Ok(image.clone());
        }
        self.check(page)?;
        let mut image = match slot.take() {
            Some((_, image)) => image,
            None => Rc::new([0; PAGE_SIZE]),
        };
        let read = self.pages.page(PageNo(page), Rc::make_mut(&mut image));
        read.map_err(|source| Error::Read {
            page: PageNo(page),
            source,
        })?;
        *slot = Some((page, image.clone()));
        Ok(image)
    }
}

/// Reads a big-endian number. Returns 0, an invalid page number, if `at` is out of bounds.
#[inline]
pub(crate) fn u32_at(image: &Image, at: usize) -> u32 {
    let bytes = image.get(at..).and_then(<[u8]>::first_chunk);
    bytes.map_or(0, |bytes| u32::from_be_bytes(*bytes))
}
