//! Bounds the memory that all running statements take together.
//!
//! A value may have 64 MiB, and one statement may hold hundreds of them: `max(randomblob(…), randomblob(…), …)`. Without a
//! bound that ends the process, and with it every database of the node.
//!
//! Each thread counts for the statement that it runs, and draws on the shared budget one mebibyte at a time. So small
//! statements never contend for it. Allocations outside a client's statement are neither counted nor refused: those for opening
//! files, commits and applies.

use std::cell::Cell;
use std::ffi::c_int;
use std::sync::atomic::{AtomicI64, Ordering};

/// What a thread takes from the common account at once, at least.
const PORTION: i64 = 1 << 20;

/// Bytes that all running statements may take.
static BOUND: AtomicI64 = AtomicI64::new(i64::MAX);
/// Bytes that threads have taken for theirs.
static TAKEN: AtomicI64 = AtomicI64::new(0);

thread_local! {
    static HERE: Here = const {
        Here { is_kept: Cell::new(false), used: Cell::new(0), taken: Cell::new(0), refused: Cell::new(false) }
    };
}

/// The account of the statement that a thread runs. `used <= taken`, but for the moment in which more is taken.
struct Here {
    is_kept: Cell<bool>,
    used: Cell<i64>,
    taken: Cell<i64>,
    /// Whether the last statement was refused memory.
    refused: Cell<bool>,
}

/// Bounds the memory that all running statements of the process take together. Without a call there is no bound.
pub fn bound_statement_memory(bytes: u64) {
    BOUND.store(i64::try_from(bytes).unwrap_or(i64::MAX), Ordering::Relaxed);
}

/// The account of one statement, on the thread that runs it. Closed when dropped.
#[derive(Debug)]
pub(crate) struct MemoryAccount(());

impl MemoryAccount {
    /// Opens it. `None`: a statement around this one has it already.
    pub(crate) fn open() -> Option<Self> {
        HERE.with(|here| {
            here.refused.set(false);
            (!here.is_kept.replace(true)).then_some(Self(()))
        })
    }
}

impl Drop for MemoryAccount {
    fn drop(&mut self) {
        HERE.with(|here| {
            here.is_kept.set(false);
            here.used.set(0);
            let taken = here.taken.replace(0);
            if taken > 0 {
                TAKEN.fetch_sub(taken, Ordering::Relaxed);
            }
        });
    }
}

/// Whether memory is counted on this thread.
pub(super) fn is_kept() -> bool {
    HERE.with(|here| here.is_kept.get())
}

/// Why the last statement on this thread got no more memory, if that was so.
pub(crate) fn refusal() -> Option<String> {
    let refused = HERE.with(|here| here.refused.get());
    refused.then(|| {
        let mib = BOUND.load(Ordering::Relaxed) >> 20;
        format!("the statements that run now would take more than {mib} MiB of this node's memory")
    })
}

/// Takes memory for the statement that runs here, or gives it back (below 0). False: there is no more for it.
pub(super) fn take(bytes: c_int) -> bool {
    HERE.with(|here| {
        if !here.is_kept.get() {
            return true;
        }
        let used = here.used.get() + i64::from(bytes);
        let lacking = used - here.taken.get();
        if lacking > 0 {
            let more = lacking.max(PORTION);
            let before = TAKEN.fetch_add(more, Ordering::Relaxed);
            if before + more > BOUND.load(Ordering::Relaxed) {
                TAKEN.fetch_sub(more, Ordering::Relaxed);
                here.refused.set(true);
                return false;
            }
            here.taken.set(here.taken.get() + more);
        }
        here.used.set(used);
        true
    })
}
