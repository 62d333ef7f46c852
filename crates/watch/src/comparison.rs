//! Compares two states, of one database or of two.
//!
//! The hashes of both states show which pages differ, and [`tidemark_rows::compare`] counts the rows in those.

use std::any::Any;
use std::borrow::Cow;
use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use tidemark_engine::{Control, Database, ReadError, View, table_layout};
use tidemark_host::budget::{Holder, Pool, Work, WorkingMemory};
use tidemark_protocol::difference::ObjectDifference;
use tidemark_protocol::render::{AnswerLimit, ResultSink};
use tidemark_protocol::value::without_params;
use tidemark_protocol::{Failure, PAGE_SIZE, PageNo, Position, ValueRef};
use tidemark_rows::{Detail, Pages, Queryable, compare};

use crate::changes::past::differing_pages;

/// The memory for each page of the larger state: its hash, and its place in the lists and maps of the comparison.
const PAGE_BYTES: usize = 32;

/// The reason why two states could not be compared.
#[derive(Debug, thiserror::Error)]
pub enum CompareError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Decode(tidemark_rows::Error),
    /// The node's budget has no room for the comparison.
    #[error(transparent)]
    Memory(#[from] Failure),
}

impl From<tidemark_rows::Error> for CompareError {
    fn from(error: tidemark_rows::Error) -> Self {
        if let tidemark_rows::Error::Refused(failure) = error {
            return Self::Memory(*failure);
        }
        Self::Decode(error)
    }
}

/// One side of a comparison.
#[derive(Clone, Copy, Debug)]
pub struct ComparedState<'a> {
    pub database: &'a Arc<Database>,
    /// The page hashes of a past state. A database in use knows its own.
    pub hashes: Option<&'a [u64]>,
}

/// Returns the positions at which the two states were read, and what leads from the first to the second. Fails when the deadline
/// passes or `is_wanted` returns false.
pub fn differences(
    [from, to]: [ComparedState<'_>; 2],
    detail: Detail<'_>,
    deadline: Instant,
    is_wanted: &dyn Fn() -> bool,
) -> Result<([Position; 2], Vec<ObjectDifference>), CompareError> {
    let error = &Cell::new(None);
    let (pool, holder) = (
        &to.database.budget().statement_bytes,
        Holder::of(to.database.id()),
    );
    let open = |database: &Arc<Database>| -> Result<_, ReadError> {
        database.position().ok_or(ReadError::Damaged {
            database: database.id(),
        })?;
        Ok(State {
            view: database.view()?,
            pool,
            holder,
            deadline,
            is_wanted,
            error,
        })
    };
    let (now, then) = (open(to.database)?, open(from.database)?);
    let mut memory = WorkingMemory::new(pool, holder, Work::COMPARISON);
    memory.grow(now.page_count().max(then.page_count()) as usize * PAGE_BYTES)?;
    let [old, new] = [(from, &then), (to, &now)].map(|(state, opened)| match state.hashes {
        Some(hashes) => Cow::Borrowed(hashes),
        None => Cow::Owned(opened.view.known_hashes()),
    });
    let found = compare(
        &now,
        &then,
        &differing_pages(&old, &new),
        &table_layout,
        detail,
    );
    match error.take() {
        Some(error) => Err(error.into()),
        None => Ok(([then.view.position(), now.view.position()], found?)),
    }
}

struct State<'a> {
    view: View,
    pool: &'a Pool,
    holder: Holder,
    deadline: Instant,
    is_wanted: &'a dyn Fn() -> bool,
    /// The cause of a failed read, saved here because `compare` only gets a generic error.
    error: &'a Cell<Option<ReadError>>,
}

impl Pages for State<'_> {
    fn page_count(&self) -> u32 {
        self.view.page_count()
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        let read = match (self.is_wanted)() && Instant::now() < self.deadline {
            true => self.view.page(page, into).map_err(ReadError::Storage),
            false => Err(ReadError::Deadline),
        };
        read.map_err(|error| {
            self.error.set(Some(error));
            io::ErrorKind::Other.into()
        })
    }

    fn reserve(&self, bytes: usize) -> Result<Box<dyn Any>, Failure> {
        match self.pool.try_reserve(self.holder, bytes) {
            Some(reserved) => Ok(Box::new(reserved)),
            None => Err(Work::COMPARISON.refusal(self.pool, bytes)),
        }
    }
}

impl Queryable for State<'_> {
    fn select(&self, sql: &str, take: &mut dyn FnMut(ValueRef<'_>)) -> bool {
        let statement = without_params(sql);
        let mut sink = Values {
            take,
            is_wanted: self.is_wanted,
        };
        let read = self
            .view
            .read_tracked(&[statement], &Control::until(self.deadline), &mut sink);
        match read.result {
            Ok(_) => true,
            // Some virtual tables cannot be scanned, such as one whose external content was dropped. The others are still compared.
            Err(ReadError::Sql(_)) => false,
            Err(error) => {
                self.error.set(Some(error));
                false
            }
        }
    }
}

struct Values<'a> {
    take: &'a mut dyn FnMut(ValueRef<'_>),
    is_wanted: &'a dyn Fn() -> bool,
}

impl ResultSink for Values<'_> {
    fn cell(&mut self, _: usize, value: ValueRef<'_>) {
        (self.take)(value);
    }

    fn end_row(&mut self) -> Result<(), AnswerLimit> {
        // A sink can abort a read only with a limit error, so cancellation uses one.
        (self.is_wanted)()
            .then_some(())
            .ok_or(AnswerLimit::Rows { max: 0 })
    }

    fn reset(&mut self) {}
}

#[cfg(test)]
mod tests;
