//! A pool whose users can wait for room. They are served in the order in which they came.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A resource limit that is never exceeded: callers wait. Clones share the same pool.
#[derive(Clone, Debug)]
pub struct WaitingPool {
    free: Arc<Semaphore>,
    size: usize,
}

/// A part of a [`WaitingPool`], until it is dropped.
#[derive(Debug)]
pub struct Permit(OwnedSemaphorePermit);

impl WaitingPool {
    pub fn new(size: usize) -> Self {
        let size = size.min(Semaphore::MAX_PERMITS);
        let free = Arc::new(Semaphore::new(size));
        Self { free, size }
    }

    pub fn size(&self) -> usize {
        self.size
    }

    /// Returns the reserved amount, including what the first waiter has acquired so far.
    pub fn used(&self) -> usize {
        self.size - self.free.available_permits()
    }

    /// Waits until `amount` is reserved. An amount above the pool's size reserves the whole pool.
    pub async fn reserve(&self, amount: usize) -> Permit {
        let part = Arc::clone(&self.free).acquire_many_owned(self.part(amount));
        Permit(part.await.expect("a pool is never closed"))
    }

    /// Like [`Self::reserve`], but returns `None` instead of waiting.
    pub fn try_reserve(&self, amount: usize) -> Option<Permit> {
        let part = Arc::clone(&self.free).try_acquire_many_owned(self.part(amount));
        part.ok().map(Permit)
    }

    fn part(&self, amount: usize) -> u32 {
        u32::try_from(amount.min(self.size.max(1))).unwrap_or(u32::MAX)
    }
}

impl Permit {
    pub fn is_of(&self, pool: &WaitingPool) -> bool {
        Arc::ptr_eq(self.0.semaphore(), &pool.free)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn more_than_the_size_waits_for_the_whole_pool_and_is_not_overtaken() {
        let pool = WaitingPool::new(10);
        let first = pool.try_reserve(4).expect("fits");
        let mut large = pin!(pool.reserve(1000));
        assert!(large.as_mut().now_or_never().is_none());
        assert!(pool.try_reserve(1).is_none());
        drop(first);
        let large = large.now_or_never().expect("the pool is free");
        assert_eq!(pool.used(), 10);
        drop(large);
        assert_eq!(pool.used(), 0);
    }
}
