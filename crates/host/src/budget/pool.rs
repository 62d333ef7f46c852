//! A pool for which nobody waits. It is one counter, and takes no lock.

use std::borrow::Borrow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;

use super::Holder;

/// A bound whose users refuse or evict when it is reached. A clone is the same pool.
#[derive(Clone, Debug)]
pub struct Pool(Arc<Counter>);

#[derive(Debug)]
struct Counter {
    size: usize,
    used: AtomicUsize,
}

/// A part of a [`Pool`], until it is dropped. One that only borrows its pool saves counting the references to it.
#[derive(Debug)]
pub struct Reservation<P: Borrow<Pool> = Pool> {
    pool: P,
    holder: Holder,
    amount: usize,
}

impl Pool {
    pub fn new(size: usize) -> Self {
        let used = AtomicUsize::new(0);
        Self(Arc::new(Counter { size, used }))
    }

    #[inline]
    pub fn size(&self) -> usize {
        self.0.size
    }

    #[inline]
    pub fn used(&self) -> usize {
        self.0.used.load(Relaxed)
    }

    /// Reserves `amount` if it fits.
    pub fn try_reserve(&self, holder: Holder, amount: usize) -> Option<Reservation> {
        let mut reservation = Reservation::empty(self.clone(), holder);
        reservation.try_grow(amount).then_some(reservation)
    }

    /// Reserves `amount` even beyond the size. The caller makes room, or has checked a bound of its own.
    pub fn reserve_anyway(&self, holder: Holder, amount: usize) -> Reservation {
        let mut reservation = Reservation::empty(self.clone(), holder);
        reservation.grow(amount);
        reservation
    }
}

/// As a metric, a pool is a gauge of what is reserved.
impl EncodeMetric for Pool {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        encoder.encode_gauge(&i64::try_from(self.used()).unwrap_or(i64::MAX))
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Gauge
    }
}

impl<P: Borrow<Pool>> Reservation<P> {
    /// Begins with nothing, and so does not touch the counter.
    pub fn empty(pool: P, holder: Holder) -> Self {
        let amount = 0;
        Self {
            pool,
            holder,
            amount,
        }
    }

    pub fn pool(&self) -> &Pool {
        self.pool.borrow()
    }

    pub fn holder(&self) -> Holder {
        self.holder
    }

    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Reserves `more` if it fits, and returns whether it did.
    #[must_use]
    pub fn try_grow(&mut self, more: usize) -> bool {
        let size = self.pool().size();
        self.grow_if(more, |used| used.saturating_add(more) <= size)
    }

    /// Reserves `more` if `fits` accepts what the pool's users had before, and returns whether it did.
    #[must_use]
    pub fn grow_if(&mut self, more: usize, fits: impl Fn(usize) -> bool) -> bool {
        let grown = |used: usize| used.checked_add(more).filter(|_| fits(used));
        let used = &self.pool().0.used;
        let has_grown = used.fetch_update(Relaxed, Relaxed, grown).is_ok();
        if has_grown {
            self.amount += more;
        }
        has_grown
    }

    /// Reserves `more` even beyond the pool's size.
    pub fn grow(&mut self, more: usize) {
        self.pool().0.used.fetch_add(more, Relaxed);
        self.amount += more;
    }

    /// Releases a part.
    pub fn shrink(&mut self, less: usize) {
        if less > 0 {
            self.amount -= less;
            self.pool().0.used.fetch_sub(less, Relaxed);
        }
    }

    /// Releases everything.
    pub fn clear(&mut self) {
        self.shrink(self.amount);
    }

    /// Takes over another reservation of the same pool.
    pub fn merge(&mut self, mut other: Self) {
        debug_assert!(Arc::ptr_eq(&self.pool().0, &other.pool().0));
        self.amount += std::mem::take(&mut other.amount);
    }

    /// Moves a part into a reservation of its own.
    pub fn split(&mut self, amount: usize) -> Reservation {
        self.amount -= amount;
        Reservation {
            pool: self.pool().clone(),
            holder: self.holder,
            amount,
        }
    }
}

impl<P: Borrow<Pool>> Drop for Reservation<P> {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_costs_nothing_and_each_part_is_released_once() {
        let pool = Pool::new(100);
        let mut first = pool.try_reserve(Holder::REQUEST, 80).expect("fits");
        assert!(pool.try_reserve(Holder::REQUEST, 21).is_none());
        assert!(!first.try_grow(usize::MAX));
        assert!(first.try_grow(20));
        let part = first.split(30);
        assert_eq!((pool.used(), part.holder()), (100, Holder::REQUEST));
        drop(first);
        let beyond = pool.reserve_anyway(Holder::COMMIT, 500);
        assert_eq!(pool.used(), 530);
        drop((part, beyond));
        assert_eq!(pool.used(), 0);
    }
}
