//! A pool whose users can wait for room. They are served in the order in which they came.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Holder;

/// A bound that is never exceeded. A clone is the same pool.
#[derive(Clone, Debug)]
pub struct WaitingPool {
    free: Arc<Semaphore>,
    size: usize,
}

/// A part of a [`WaitingPool`], until it is dropped.
#[derive(Debug)]
pub struct Permit {
    part: OwnedSemaphorePermit,
    holder: Holder,
}

impl WaitingPool {
    pub fn new(size: usize) -> Self {
        let size = size.min(Semaphore::MAX_PERMITS);
        let free = Arc::new(Semaphore::new(size));
        Self { free, size }
    }

    pub fn size(&self) -> usize {
        self.size
    }

    /// Returns what is reserved, including what the first in line has got so far.
    pub fn used(&self) -> usize {
        self.size - self.free.available_permits()
    }

    /// Waits for `amount`. Whoever asks for more than the size gets the whole pool.
    pub async fn reserve(&self, holder: Holder, amount: usize) -> Permit {
        let part = Arc::clone(&self.free).acquire_many_owned(self.part(amount));
        let part = part.await.expect("a pool is never closed");
        Permit { part, holder }
    }

    /// Like [`Self::reserve`], but returns `None` instead of waiting.
    pub fn try_reserve(&self, holder: Holder, amount: usize) -> Option<Permit> {
        let part = Arc::clone(&self.free).try_acquire_many_owned(self.part(amount));
        part.ok().map(|part| Permit { part, holder })
    }

    fn part(&self, amount: usize) -> u32 {
        u32::try_from(amount.min(self.size.max(1))).unwrap_or(u32::MAX)
    }
}

impl Permit {
    pub fn is_of(&self, pool: &WaitingPool) -> bool {
        Arc::ptr_eq(self.part.semaphore(), &pool.free)
    }

    pub fn holder(&self) -> Holder {
        self.holder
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
        let first = pool.try_reserve(Holder::REQUEST, 4).expect("fits");
        let mut large = pin!(pool.reserve(Holder::COMMIT, 1000));
        assert!(large.as_mut().now_or_never().is_none());
        assert!(pool.try_reserve(Holder::REQUEST, 1).is_none());
        drop(first);
        let large = large.now_or_never().expect("the pool is free");
        assert_eq!((pool.used(), large.holder()), (10, Holder::COMMIT));
        drop(large);
        assert_eq!(pool.used(), 0);
    }
}
