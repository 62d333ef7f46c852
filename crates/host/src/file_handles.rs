//! Reaches a replica's [`FileHandles`](crate::budget::FileHandles) for the callers that are not given its budget yet.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::budget::{Budget, Holder, Reservation};

/// The budget of the replica that started last.
pub static BUDGET: Mutex<Option<Arc<Budget>>> = Mutex::new(None);

#[derive(Debug)]
pub struct Handles;

impl Handles {
    pub fn try_reserve() -> Option<Reservation> {
        let budget = BUDGET.lock().clone()?;
        budget.file_handles.try_reserve(Holder::REQUEST)
    }

    pub async fn reserve(is_open: impl Fn() -> bool) -> Option<Reservation> {
        let budget = BUDGET.lock().clone()?;
        budget.file_handles.reserve(Holder::REQUEST, is_open).await
    }
}
