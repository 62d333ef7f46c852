//! The pages of one state, and a small cache of them.

use std::any::Any;
use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use tidemark_protocol::{Failure, PAGE_SIZE, PageNo};

use crate::charge::Charge;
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

    /// Charges memory to the budget, until the returned guard is dropped. It is asked for records above [`LONG_RECORD_BYTES`], and
    /// for whatever else grows beyond that size within one call: the schema, keys, and the differences that were found.
    fn reserve(&self, _bytes: usize) -> std::result::Result<Box<dyn Any>, Failure> {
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
    /// The bytes that the call keeps until it ends, and their charge.
    kept: RefCell<(usize, Charge)>,
    /// The charge for the largest temporary copy so far.
    scratch: RefCell<Charge>,
}

impl<'a> Pager<'a> {
    pub(crate) fn new(pages: &'a dyn Pages) -> Self {
        Self {
            pages,
            count: pages.page_count(),
            cache: RefCell::default(),
            kept: RefCell::default(),
            scratch: RefCell::default(),
        }
    }

    /// Charges memory to the budget, until the returned guard is dropped.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<Box<dyn Any>> {
        let reserved = self.pages.reserve(bytes);
        reserved.map_err(|failure| Error::Refused(Box::new(failure)))
    }

    /// Charges `more` bytes that stay in use for as long as the pager.
    pub(crate) fn keep(&self, more: usize) -> Result<()> {
        let (bytes, charge) = &mut *self.kept.borrow_mut();
        *bytes += more;
        charge.cover(self, *bytes)
    }

    /// Charges temporary copies of this size, of which only one set exists at a time.
    pub(crate) fn make_scratch_room(&self, bytes: usize) -> Result<()> {
        self.scratch.borrow_mut().cover(self, bytes)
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
pub fn u32_at(image: &[u8; PAGE_SIZE], at: usize) -> u32 {
    let bytes = image.get(at..).and_then(<[u8]>::first_chunk);
    bytes.map_or(0, |bytes| u32::from_be_bytes(*bytes))
}
