//! Limits the memory of running statements and their results, by charging it to the node's memory budget.
//!
//! One statement can hold hundreds of 64 MiB values, as in `max(randomblob(…), randomblob(…), …)`. Without a limit, the whole node
//! would run out of memory.
//!
//! Each thread counts SQLite's allocations while it compiles or runs a statement, or loads a schema. It charges the budget in chunks
//! of 512 KiB, to avoid contention. Allocations for opening files, committing and applying transactions are not limited.

use std::any::Any;
use std::cell::Cell;
use std::ffi::c_int;
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::ptr;

use tidemark_host::budget::{Pool, Reservation};
use tidemark_protocol::ValueRef;
use tidemark_protocol::render::{AnswerLimit, ResultSink};

use super::Connection;

/// The minimum number of bytes that a thread reserves from the budget at once.
const RESERVE_STEP: i64 = 512 << 10;

thread_local! {
    static ACCOUNT: ThreadAccount = const {
        ThreadAccount {
            is_counting: Cell::new(false),
            used: Cell::new(0),
            taken: Cell::new(0),
            left_over: Cell::new(0),
            reservation: ManuallyDrop::new(Cell::new(None)),
            refused: Cell::new(None),
        }
    };
}

/// Memory accounting for the statement that a thread runs. `used <= taken`, except while more is being reserved.
struct ThreadAccount {
    is_counting: Cell<bool>,
    used: Cell<i64>,
    taken: Cell<i64>,
    /// Bytes that earlier statements on this thread have allocated and not freed, such as parts of a schema.
    left_over: Cell<i64>,
    /// The reserved bytes, or `None` outside a node. `ManuallyDrop`, as a thread-local without a destructor is faster.
    reservation: ManuallyDrop<Cell<Option<Reservation<&'static Pool>>>>,
    /// The reason why the last statement got no more memory.
    refused: Cell<Option<NoMemory>>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum NoMemory {
    /// The statement alone needs more than the whole pool, whose size is given.
    ExceedsPool(usize),
    /// Other statements are using the pool's memory.
    Now,
}

/// A guard that counts this thread's SQLite allocations for one statement until dropped. It must not be leaked.
#[derive(Debug)]
pub(crate) struct MemoryAccount<'c>(PhantomData<&'c Connection>);

impl Connection {
    /// Starts counting a statement's memory. Returns `None` if an enclosing statement is being counted already.
    pub(crate) fn open_account(&self) -> Option<MemoryAccount<'_>> {
        ACCOUNT.with(|account| {
            account.refused.set(None);
            if account.is_counting.replace(true) {
                return None;
            }
            account.reservation.set(self.charge.as_ref().map(|charge| {
                // SAFETY: the account borrows the connection, which keeps the pool, and drops the reservation when it closes.
                let pool = unsafe { &*ptr::from_ref(&charge.budget.statement_bytes) };
                Reservation::empty(pool, charge.holder)
            }));
            Some(MemoryAccount(PhantomData))
        })
    }

    /// Lets `sink` charge the results that it has buffered so far to the memory budget.
    pub(crate) fn reserve_answer(&self, sink: &mut impl ResultSink) -> Result<(), AnswerLimit> {
        sink.reserve(&|bytes| self.answer_memory(bytes))
    }

    /// Lets the sink reserve memory for a long value before receiving the value.
    #[cold]
    pub(crate) fn reserve_cell(
        &self,
        sink: &mut impl ResultSink,
        column: usize,
        value: ValueRef<'_>,
    ) -> Result<(), AnswerLimit> {
        sink.reserve_cell(column, value, &|bytes| self.answer_memory(bytes))
    }

    fn answer_memory(&self, bytes: usize) -> Result<Box<dyn Any + Send + Sync>, AnswerLimit> {
        let Some(charge) = &self.charge else {
            return Ok(Box::new(()));
        };
        let pool = &charge.budget.answer_bytes;
        match pool.try_reserve(charge.holder, bytes) {
            Some(reservation) => Ok(Box::new(reservation)),
            None => Err(AnswerLimit::Together { max: pool.size() }),
        }
    }
}

/// Memory that one of our SQL functions allocated. It is charged to this thread's statement until dropped.
#[derive(Debug, Default)]
pub(crate) struct FunctionMemory(Cell<c_int>);

impl FunctionMemory {
    /// Grows the charge to `bytes` in total. Returns false if the budget is exhausted.
    pub(crate) fn grow_to(&self, bytes: usize) -> bool {
        let Ok(more) = c_int::try_from(bytes).map(|it| it - self.0.get()) else {
            return false;
        };
        let is_taken = take(more);
        if is_taken {
            self.0.set(self.0.get() + more);
        }
        is_taken
    }
}

impl Drop for FunctionMemory {
    fn drop(&mut self) {
        if self.0.get() != 0 {
            take(-self.0.get());
        }
    }
}

impl Drop for MemoryAccount<'_> {
    fn drop(&mut self) {
        ACCOUNT.with(|account| {
            account.is_counting.set(false);
            account
                .left_over
                .set(account.left_over.get() + account.used.take().max(0));
            account.taken.set(0);
            account.reservation.set(None);
        });
    }
}

impl ThreadAccount {
    /// Reserves `more` bytes from the budget. Returns false if they are not available.
    fn take_more(&self, more: i64) -> bool {
        let mut reservation = self.reservation.take();
        let refused = reservation.as_mut().and_then(|reservation| {
            let (more, size) = (
                usize::try_from(more).unwrap_or(usize::MAX),
                reservation.pool().size(),
            );
            match reservation.amount().saturating_add(more) > size {
                true => Some(NoMemory::ExceedsPool(size)),
                false => (!reservation.try_grow(more)).then_some(NoMemory::Now),
            }
        });
        self.reservation.set(reservation);
        match refused {
            Some(_) => self.refused.set(refused),
            None => self.taken.set(self.taken.get() + more),
        }
        refused.is_none()
    }
}

/// Whether memory is counted on this thread.
pub(super) fn is_counting() -> bool {
    ACCOUNT.with(|account| account.is_counting.get())
}

/// Whether this thread's finished statements left over `RESERVE_STEP` bytes allocated. If so, resets that count.
pub(crate) fn take_memory_growth() -> bool {
    ACCOUNT.with(|account| account.left_over.get() > RESERVE_STEP && account.left_over.take() > 0)
}

/// Returns why the last statement on this thread was refused memory, if it was.
pub(crate) fn refusal() -> Option<NoMemory> {
    ACCOUNT.with(|account| account.refused.get())
}

/// Records that this thread's statement was refused memory by a pool other than the statement pool.
pub(crate) fn refuse() {
    ACCOUNT.with(|account| account.refused.set(Some(NoMemory::Now)));
}

/// Charges `bytes` to this thread's statement, or releases them if negative. Returns false if the budget is exhausted.
pub(super) fn take(bytes: c_int) -> bool {
    ACCOUNT.with(|account| {
        if !account.is_counting.get() {
            return true;
        }
        let used = account.used.get() + i64::from(bytes);
        let lacking = used - account.taken.get();
        if lacking > 0 && !account.take_more(lacking.max(RESERVE_STEP)) {
            return false;
        }
        account.used.set(used);
        true
    })
}
