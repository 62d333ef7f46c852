//! A queue that is cloned in microseconds, however long: clones share its chunks until one is changed.

use std::collections::VecDeque;
use std::ops::{Index, IndexMut, Range};
use std::sync::Arc;

const CHUNK_ITEMS: usize = 1024;

/// A copy-on-write queue. Items are numbered from 0 in insertion order, and keep their numbers when older ones are popped.
#[derive(Clone, Debug)]
pub(super) struct SharedQueue<T> {
    /// All chunks but the last are full. The first may begin with popped items.
    chunks: VecDeque<Arc<Vec<T>>>,
    numbers: Range<usize>,
}

impl<T> Default for SharedQueue<T> {
    fn default() -> Self {
        Self {
            chunks: VecDeque::new(),
            numbers: 0..0,
        }
    }
}

impl<T: Clone> SharedQueue<T> {
    /// The range of numbers of the items in the queue.
    pub(super) fn numbers(&self) -> Range<usize> {
        self.numbers.clone()
    }

    pub(super) fn len(&self) -> usize {
        self.numbers.len()
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &T> + ExactSizeIterator {
        self.numbers().map(|number| &self[number])
    }

    pub(super) fn push_back(&mut self, item: T) {
        match self.chunks.back_mut() {
            Some(last) if last.len() < CHUNK_ITEMS => Arc::make_mut(last).push(item),
            Some(_) | None => self.chunks.push_back(Arc::new(vec![item])),
        }
        self.numbers.end += 1;
    }

    pub(super) fn pop_front(&mut self) -> Option<T> {
        let item = self.iter().next()?.clone();
        self.numbers.start += 1;
        if self.numbers.start.is_multiple_of(CHUNK_ITEMS) {
            self.chunks.pop_front();
        }
        Some(item)
    }

    fn chunk_of(&self, number: usize) -> usize {
        number / CHUNK_ITEMS - self.numbers.start / CHUNK_ITEMS
    }
}

impl<T: Clone> Index<usize> for SharedQueue<T> {
    type Output = T;

    fn index(&self, number: usize) -> &T {
        &self.chunks[self.chunk_of(number)][number % CHUNK_ITEMS]
    }
}

impl<T: Clone> IndexMut<usize> for SharedQueue<T> {
    fn index_mut(&mut self, number: usize) -> &mut T {
        let chunk = self.chunk_of(number);
        &mut Arc::make_mut(&mut self.chunks[chunk])[number % CHUNK_ITEMS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_keep_their_items_whatever_happens_to_the_original() {
        let (mut queue, mut model) = (SharedQueue::default(), VecDeque::new());
        let mut clones = Vec::new();
        for step in 0..30 * CHUNK_ITEMS {
            // Grows over several chunks, and shrinks to nothing.
            if step % 6000 < 2900 {
                queue.push_back(step);
                model.push_back(step);
                let first = queue.numbers().start;
                (queue[first], model[0]) = (step, step);
            } else {
                assert_eq!(queue.pop_front(), model.pop_front());
            }
            if step % 701 == 0 {
                clones.push((queue.clone(), model.clone()));
            }
        }
        assert!(clones.iter().all(|(queue, model)| queue.iter().eq(model)));
    }
}
