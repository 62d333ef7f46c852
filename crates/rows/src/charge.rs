//! Charges something that grows to the caller's memory budget, in few steps.

use std::any::Any;

use crate::error::Result;
use crate::pages::{LONG_RECORD_BYTES, Pager};

/// The smallest step. The budget looks at the process's real memory only for reservations of this size.
const STEP_BYTES_MIN: usize = 1 << 20;

/// The memory that is charged for one thing, until this is dropped. The first [`LONG_RECORD_BYTES`] are free.
#[derive(Default)]
pub(crate) struct Charge {
    reserved: usize,
    guards: Vec<Box<dyn Any>>,
}

impl Charge {
    /// Raises the charge so that it covers `bytes`.
    #[inline]
    pub(crate) fn cover(&mut self, pager: &Pager<'_>, bytes: usize) -> Result<()> {
        self.raise(pager, bytes, STEP_BYTES_MIN)
    }

    /// Like [`Self::cover`], for a hash table that may also stay smaller. The charge doubles as the table does, so it does not take
    /// the last of the budget. Returns whether `bytes` are covered.
    #[inline]
    pub(crate) fn try_cover(&mut self, pager: &Pager<'_>, bytes: usize) -> bool {
        let step = self.reserved.max(STEP_BYTES_MIN);
        self.raise(pager, bytes, step).is_ok()
    }

    #[inline]
    fn raise(&mut self, pager: &Pager<'_>, bytes: usize, step: usize) -> Result<()> {
        if let missing @ 1.. = bytes.saturating_sub(LONG_RECORD_BYTES + self.reserved) {
            let more = missing.max(step);
            self.guards.push(pager.reserve(more)?);
            self.reserved += more;
        }
        Ok(())
    }
}
