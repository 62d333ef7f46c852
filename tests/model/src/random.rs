//! Random choices for code that shares its generator between futures.

use std::cell::RefCell;
use std::ops::Range;
use std::time::Duration;

use tidemark_protocol::RequestId;

#[derive(Debug)]
pub(crate) struct Random(RefCell<fastrand::Rng>);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(RefCell::new(fastrand::Rng::with_seed(seed)))
    }

    pub(crate) fn seed(&self) -> u64 {
        self.0.borrow_mut().u64(..)
    }

    pub(crate) fn within(&self, range: Range<u64>) -> u64 {
        self.0.borrow_mut().u64(range)
    }

    pub(crate) fn below(&self, end: usize) -> usize {
        self.0.borrow_mut().usize(..end)
    }

    pub(crate) fn one_in(&self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(crate) fn millis(&self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.within(range))
    }

    pub(crate) fn request_id(&self) -> RequestId {
        let bits = self.0.borrow_mut().u128(1..);
        RequestId::new(uuid::Builder::from_u128(bits).into_uuid())
    }

    /// Panics if there is no item.
    pub(crate) fn pick<T: Clone>(&self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    /// Usually picks one of the last few items. Panics if there is none.
    pub(crate) fn pick_recent<T: Clone>(&self, items: &[T]) -> T {
        let reach = self.pick(&[2, 4, 8, usize::MAX]);
        self.pick(&items[items.len().saturating_sub(reach)..])
    }

    /// Keeps each item with a chance of one in `count`, and at least one item.
    pub(crate) fn subset<T: Clone + PartialEq>(&self, items: &[T], count: usize) -> Vec<T> {
        let mut kept = vec![self.pick(items)];
        // An item that is repeated is decided once, and keeps its weight.
        for (at, item) in items.iter().enumerate() {
            if !items[..at].contains(item) && self.one_in(count) {
                kept.push(item.clone());
            }
        }
        items
            .iter()
            .filter(|it| kept.contains(it))
            .cloned()
            .collect()
    }
}
