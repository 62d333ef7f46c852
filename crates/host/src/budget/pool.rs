//! A non-blocking pool. It is one counter, and takes no lock until it is half full.

use std::borrow::Borrow;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};

use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;

use super::Holder;
use super::MIB;
use super::holder::Database;
use super::memory::Memory;
use super::shares::Shares;

/// A resource limit. When it is reached, callers refuse work or evict. Clones share the same pool.
#[derive(Clone, Debug)]
pub struct Pool(Arc<Counter>);

#[derive(Debug)]
struct Counter {
    size: usize,
    used: AtomicUsize,
    /// The process's memory tracker, if this pool is checked against it, and whether holders may make unreserved copies.
    memory: OnceLock<(Arc<Memory>, bool)>,
    /// The usage of each database. Set only for a fair pool.
    shares: OnceLock<Shares>,
}

/// A weak reference to a pool, which avoids a reference cycle with `Memory`.
#[derive(Debug)]
pub(super) struct WeakPool(Weak<Counter>);

impl WeakPool {
    pub(super) fn used(&self) -> usize {
        self.0.upgrade().map_or(0, |counter| Pool(counter).used())
    }
}

/// A reserved part of a [`Pool`], released on drop. `P` may be a reference, which avoids reference counting.
#[derive(Debug)]
pub struct Reservation<P: Borrow<Pool> = Pool> {
    pool: P,
    holder: Holder,
    amount: usize,
    /// The part of `amount` that its database is charged with.
    charged: usize,
}

impl Pool {
    pub fn new(size: usize) -> Self {
        Self(Arc::new(Counter {
            size,
            used: AtomicUsize::new(0),
            memory: OnceLock::new(),
            shares: OnceLock::new(),
        }))
    }

    /// Makes the pool fair: when it is full, a database that has reserved little may still exceed the limit slightly.
    pub(super) fn fair(self) -> Self {
        self.0.shares.get_or_init(Shares::default);
        self
    }

    fn shares(&self, holder: Holder) -> Option<(&Shares, Database)> {
        self.0.shares.get().zip(holder.0)
    }

    /// Whether `holder` could reserve `more` if the pool's usage were `used`.
    #[inline]
    fn fits(&self, holder: Holder, more: usize, used: usize) -> bool {
        let (size, used) = (self.size(), used.saturating_add(more));
        let may_exceed = |(shares, of): (&Shares, _)| shares.may_exceed(of, more, size, used);
        used <= size || self.shares(holder).is_some_and(may_exceed)
    }

    /// Whether `holder` would get `more` now.
    pub fn has_room_for(&self, holder: Holder, more: usize) -> bool {
        self.fits(holder, more, self.used())
    }

    pub(super) fn downgrade(&self) -> WeakPool {
        WeakPool(Arc::downgrade(&self.0))
    }

    pub(super) fn attach_memory(&self, memory: Arc<Memory>, is_copied: bool) {
        self.0.memory.get_or_init(|| (memory, is_copied));
    }

    #[inline]
    pub fn size(&self) -> usize {
        self.0.size
    }

    #[inline]
    pub fn used(&self) -> usize {
        self.0.used.load(Relaxed)
    }

    /// Whether less than an eighth is left. That remainder is meant for small holders.
    pub fn is_nearly_full(&self) -> bool {
        self.used() > self.size() - self.size() / 8
    }

    /// Reserves `amount` if it fits.
    pub fn try_reserve(&self, holder: Holder, amount: usize) -> Option<Reservation> {
        let mut reservation = Reservation::empty(self.clone(), holder);
        reservation.try_grow(amount).then_some(reservation)
    }

    /// Reserves `amount` even if the pool is full. The caller must evict something, or enforce its own limit.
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
    /// Creates an empty reservation, without touching the pool's counter.
    pub fn empty(pool: P, holder: Holder) -> Self {
        Self {
            pool,
            holder,
            amount: 0,
            charged: 0,
        }
    }

    pub fn pool(&self) -> &Pool {
        self.pool.borrow()
    }

    pub fn is_of(&self, pool: &Pool) -> bool {
        Arc::ptr_eq(&self.pool().0, &pool.0)
    }

    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Reserves `more` if it fits, and returns whether it did.
    #[must_use]
    pub fn try_grow(&mut self, more: usize) -> bool {
        let before = self.take(more, |used| self.pool().fits(self.holder, more, used));
        before.map(|before| self.add(before, more)).is_some()
    }

    /// Reserves `more` if `fits` accepts the pool's previous usage. Returns whether it did.
    #[must_use]
    pub fn grow_if(&mut self, more: usize, fits: impl Fn(usize) -> bool) -> bool {
        let before = self.take(more, fits);
        before.map(|before| self.add(before, more)).is_some()
    }

    /// Adds `more` to the pool's counter if it fits, and returns the previous usage.
    fn take(&self, more: usize, fits: impl Fn(usize) -> bool) -> Option<usize> {
        let grown = |used: usize| used.checked_add(more).filter(|_| fits(used));
        let Counter { used, memory, .. } = &*self.pool().0;
        if self.amount.saturating_add(more) / MIB > self.amount / MIB
            && let Some((memory, is_copied)) = memory.get()
        {
            let used = used.load(Relaxed);
            let copies = usize::from(*is_copied) * used.saturating_sub(self.amount);
            if !fits(used) || !memory.has_room_for(self.amount, more, copies) {
                return None;
            }
        }
        used.try_update(Relaxed, Relaxed, grown).ok()
    }

    /// Adds `more` to this reservation. `before` is the pool's previous usage.
    fn add(&mut self, before: usize, more: usize) {
        self.amount += more;
        if more > 0
            && before.saturating_add(more) > self.pool().size() / 2
            && let Some((shares, database)) = self.pool().shares(self.holder)
        {
            shares.charge(database, more);
            self.charged += more;
        }
    }

    /// Reserves `more` even beyond the pool's size.
    pub fn grow(&mut self, more: usize) {
        let before = self.pool().0.used.fetch_add(more, Relaxed);
        self.add(before, more);
    }

    /// Releases a part.
    pub fn shrink(&mut self, less: usize) {
        if less > 0 {
            self.amount -= less;
            self.pool().0.used.fetch_sub(less, Relaxed);
        }
        if let released @ 1.. = less.min(self.charged)
            && let Some((shares, database)) = self.pool().shares(self.holder)
        {
            shares.release(database, released);
            self.charged -= released;
        }
    }

    /// Sets the reserved amount, even beyond the pool's size.
    #[inline]
    pub fn resize(&mut self, amount: usize) {
        match amount.cmp(&self.amount) {
            std::cmp::Ordering::Greater => self.grow(amount - self.amount),
            std::cmp::Ordering::Less => self.shrink(self.amount - amount),
            std::cmp::Ordering::Equal => {}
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
        assert!(other.charged == 0 || other.holder == self.holder);
        self.charged += std::mem::take(&mut other.charged);
    }

    /// Moves a part into a reservation of its own.
    pub fn split(&mut self, amount: usize) -> Reservation {
        let charged = amount.min(self.charged);
        self.amount -= amount;
        self.charged -= charged;
        Reservation {
            pool: self.pool().clone(),
            holder: self.holder,
            amount,
            charged,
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
        let mut first = pool.try_reserve(Holder::NODE, 80).expect("fits");
        assert!(pool.try_reserve(Holder::NODE, 21).is_none());
        assert!(!first.try_grow(usize::MAX));
        assert!(first.try_grow(20));
        let part = first.split(30);
        assert_eq!((pool.used(), part.holder), (100, Holder::NODE));
        drop(first);
        let beyond = pool.reserve_anyway(Holder::NODE, 500);
        assert_eq!(pool.used(), 530);
        drop((part, beyond));
        assert_eq!(pool.used(), 0);
    }
}
