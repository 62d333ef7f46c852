//! Lets a client cancel a queued request until the writer begins it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

/// Decides the race between the writer, which begins a request, and the client, which withdraws it.
#[derive(Debug)]
pub(crate) struct Claim(AtomicU8);

const QUEUED: u8 = 0;
const BEGUN: u8 = 1;
const WITHDRAWN: u8 = 2;

impl Claim {
    /// Returns the writer's side and the client's side.
    pub(crate) fn new() -> (Arc<Self>, ClaimGuard) {
        let claim = Arc::new(Self(AtomicU8::new(QUEUED)));
        (Arc::clone(&claim), ClaimGuard(claim))
    }

    /// Begins the request. Returns false if the client has withdrawn it.
    pub(crate) fn begin(&self) -> bool {
        self.take(BEGUN)
    }

    /// Withdraws the request. Returns true if the writer had not begun it, so that it has no effect.
    pub(crate) fn withdraw(&self) -> bool {
        self.take(WITHDRAWN)
    }

    fn take(&self, state: u8) -> bool {
        let (success, failure) = (Ordering::AcqRel, Ordering::Acquire);
        let taken = self.0.compare_exchange(QUEUED, state, success, failure);
        taken.is_ok()
    }
}

/// Withdraws a request when its client is gone. A request that has begun continues.
pub(crate) struct ClaimGuard(pub(crate) Arc<Claim>);

impl Drop for ClaimGuard {
    fn drop(&mut self) {
        self.0.withdraw();
    }
}
