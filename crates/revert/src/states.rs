//! The states that a revert decodes, and the limits of that work.

use std::any::Any;
use std::collections::BTreeMap;
use std::io;

use tidemark_host::DiskPath;
use tidemark_host::budget::{Holder, Pool, Work, WorkingMemory};
use tidemark_protocol::{Failure, FailureKind, PAGE_SIZE, PageNo, Transaction, with_causes};
use tidemark_rows::{Error, Pages};

const REVERTING: Work = Work {
    what: "reverting so many rows",
    advice: "revert one table or one transaction at a time",
};

/// What a revert may use.
#[allow(missing_debug_implementations)] // It has a closure.
pub struct Resources {
    /// The folder for temporary files.
    pub folder: DiskPath,
    pub memory: (Pool, Holder),
    /// Is called for each page that is read, and returns false to cancel the work.
    pub is_wanted: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Resources {
    pub(crate) fn memory(&self) -> WorkingMemory {
        WorkingMemory::new(&self.memory.0, self.memory.1, REVERTING)
    }

    pub(crate) fn bounded<'a>(&'a self, pages: &'a dyn Pages) -> Bounded<'a> {
        Bounded(self, pages)
    }
}

/// A state whose reading can be cancelled, and is charged to the budget.
#[derive(Clone, Copy)]
pub(crate) struct Bounded<'a>(&'a Resources, &'a dyn Pages);

impl Pages for Bounded<'_> {
    fn page_count(&self) -> u32 {
        self.1.page_count()
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        match (self.0.is_wanted)() {
            true => self.1.page(page, into),
            false => Err(io::ErrorKind::Interrupted.into()),
        }
    }

    fn reserve(&self, bytes: usize) -> Result<Box<dyn Any>, Failure> {
        let mut memory = self.0.memory();
        memory.grow(bytes)?;
        Ok(Box::new(memory))
    }
}

/// A state, with some transactions on top of it.
pub(crate) struct Tail<'a> {
    base: &'a dyn Pages,
    written: BTreeMap<PageNo, &'a [u8; PAGE_SIZE]>,
    page_count: u32,
}

impl<'a> Tail<'a> {
    pub(crate) fn on(base: &'a dyn Pages) -> Self {
        Self {
            base,
            written: BTreeMap::new(),
            page_count: base.page_count(),
        }
    }

    pub(crate) fn with(mut self, transaction: &'a Transaction) -> Self {
        self.written.extend(transaction.pages());
        self.page_count = transaction.header().pages_after;
        self
    }
}

impl Pages for Tail<'_> {
    fn page_count(&self) -> u32 {
        self.page_count
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        match self.written.get(&page) {
            Some(written) => *into = **written,
            None => self.base.page(page, into)?,
        }
        Ok(())
    }
}

/// Returns the client's failure for rows that could not be decoded.
pub(crate) fn undecoded(error: Error) -> Failure {
    let kind = match error {
        Error::Refused(refusal) => return *refusal,
        Error::Read { .. } => FailureKind::Unavailable,
        Error::Corrupt { .. } | Error::Layout { .. } | Error::Stopped => FailureKind::Internal,
    };
    let cause = with_causes(&error);
    Failure::new(
        kind,
        format!("nothing was reverted, because the changed rows cannot be read: {cause}"),
    )
}

pub(crate) fn unwritable(error: &io::Error) -> Failure {
    Failure::overloaded(format!(
        "nothing was reverted, because the leader cannot write the rows to a temporary file: {error}"
    ))
}
