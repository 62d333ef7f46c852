//! Sums the load of each database, but only while a measurement runs. So a database needs no permanent counters.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;
use tidemark_protocol::load::Load;

/// Collects load statistics per database, keyed by `K`.
#[derive(Debug)]
pub struct Meter<K> {
    is_on: AtomicBool,
    /// The totals of each running measurement, keyed by its number.
    sums: Mutex<BTreeMap<u64, BTreeMap<K, Load>>>,
}

/// A running measurement. It accumulates all load until it is dropped.
#[derive(Debug)]
pub struct Measurement<'m, K> {
    meter: &'m Meter<K>,
    number: u64,
}

impl<K> Default for Meter<K> {
    fn default() -> Self {
        let (is_on, sums) = Default::default();
        Self { is_on, sums }
    }
}

impl<K: Ord + Copy> Meter<K> {
    /// Whether a measurement is running. Check this before computing statistics.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Lets `add` change a database's sums in each measurement.
    #[cold]
    pub fn count(&self, database: K, add: impl Fn(&mut Load)) {
        for sums in self.sums.lock().values_mut() {
            add(sums.entry(database).or_default());
        }
    }

    pub fn measure(&self) -> Measurement<'_, K> {
        let mut sums = self.sums.lock();
        let number = sums.last_key_value().map_or(0, |(last, _)| last + 1);
        sums.insert(number, BTreeMap::new());
        self.is_on.store(true, Relaxed);
        let meter = self;
        Measurement { meter, number }
    }
}

impl<K> Measurement<'_, K> {
    /// Ends the measurement and returns each database's totals.
    pub fn end(self) -> BTreeMap<K, Load> {
        let sums = self
            .meter
            .sums
            .lock()
            .get_mut(&self.number)
            .map(std::mem::take);
        sums.unwrap_or_default()
    }
}

impl<K> Drop for Measurement<'_, K> {
    fn drop(&mut self) {
        let mut sums = self.meter.sums.lock();
        sums.remove(&self.number);
        self.meter.is_on.store(!sums.is_empty(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_measurement_has_only_what_happened_during_it() {
        let meter = Meter::default();
        let request = |database: char| meter.count(database, |load| load.requests += 1);
        let requests = |it: Measurement<'_, char>| {
            Vec::from_iter(it.end().into_iter().map(|(of, load)| (of, load.requests)))
        };
        request('a');
        let first = meter.measure();
        request('a');
        let second = meter.measure();
        request('a');
        assert_eq!(requests(first), [('a', 2)]);
        request('b');
        assert!(meter.is_on());
        assert_eq!(requests(second), [('a', 1), ('b', 1)]);
        assert!(!meter.is_on());
    }
}
