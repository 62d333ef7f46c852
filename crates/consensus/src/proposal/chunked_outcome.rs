//! Combines the outcomes of a large command's chunks, each a separate Raft proposal, into one outcome.
//!
//! If any chunk is refused, the command is refused at once. If all chunks commit, it is committed. Otherwise its outcome is unknown.

use std::sync::Arc;

use parking_lot::Mutex;

use super::outcome::{Promise, Proposed};

/// Reports one chunk's outcome to its proposal. If it is dropped, the chunk's outcome is unknown.
pub(crate) struct ChunkPromise<F: FnOnce(Proposed)> {
    shared: Option<Arc<Mutex<ChunkedOutcome<F>>>>,
}

struct ChunkedOutcome<F: FnOnce(Proposed)> {
    /// `None` once the proposal has its outcome.
    promise: Option<Promise<F>>,
    /// Chunks without an outcome.
    pending: usize,
    /// The combined outcome of the chunks that have finished. Its index is that of the last chunk.
    so_far: Option<Proposed>,
}

/// Splits `promise` into one promise per chunk.
pub(crate) fn chunk_promises<F: FnOnce(Proposed)>(
    promise: Promise<F>,
    chunks: usize,
) -> Vec<ChunkPromise<F>> {
    let shared = ChunkedOutcome {
        promise: Some(promise),
        pending: chunks,
        so_far: None,
    };
    let shared = Arc::new(Mutex::new(shared));
    let chunk = || ChunkPromise {
        shared: Some(Arc::clone(&shared)),
    };
    std::iter::repeat_with(chunk).take(chunks).collect()
}

impl<F: FnOnce(Proposed)> ChunkPromise<F> {
    pub(crate) fn resolve(mut self, outcome: Proposed) {
        self.settle(outcome);
    }

    fn settle(&mut self, outcome: Proposed) {
        let Some(shared) = self.shared.take() else {
            return;
        };
        let kept = shared.lock().chunk(outcome);
        // The lock is released first, because the callback may drop other chunks.
        if let Some((promise, outcome)) = kept {
            promise.resolve(outcome);
        }
    }
}

impl<F: FnOnce(Proposed)> ChunkedOutcome<F> {
    /// Adds a chunk's outcome. Returns the outcome of the whole proposal, once.
    fn chunk(&mut self, outcome: Proposed) -> Option<(Promise<F>, Proposed)> {
        self.pending -= 1;
        let refused = matches!(outcome, Proposed::Refused(_));
        let whole = match (self.so_far.take(), outcome) {
            (Some(Proposed::Unknown), Proposed::Committed { .. }) => Proposed::Unknown,
            (Some(Proposed::Committed { index }), Proposed::Committed { index: other }) => {
                Proposed::Committed {
                    index: index.max(other),
                }
            }
            (_, outcome) => outcome,
        };
        if refused || self.pending == 0 {
            return Some((self.promise.take()?, whole));
        }
        self.so_far = Some(whole);
        None
    }
}

impl<F: FnOnce(Proposed)> Drop for ChunkPromise<F> {
    fn drop(&mut self) {
        self.settle(Proposed::Unknown);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::proposal::share;
    use crate::{LogIndex, Refusal};

    const UNKNOWN: Proposed = Proposed::Unknown;
    const REFUSED: Proposed = Proposed::Refused(Refusal::Lease);

    fn committed(index: u64) -> Proposed {
        Proposed::Committed {
            index: LogIndex(index),
        }
    }

    /// Checks the outcome of a proposal whose chunks end in this order. `None` drops a chunk.
    #[track_caller]
    fn check(outcomes: &[Option<Proposed>], expected: &Proposed) {
        let (done, told) = mpsc::channel();
        let share = share::take(&Default::default(), 1).expect("fits");
        let promise = Promise::new(move |outcome| done.send(outcome).expect("heard"), share);
        let chunks = chunk_promises(promise, outcomes.len());
        for (chunk, outcome) in chunks.into_iter().zip(outcomes) {
            match outcome {
                Some(outcome) => chunk.resolve(outcome.clone()),
                None => drop(chunk),
            }
        }
        let told: Vec<_> = told.iter().collect();
        assert_eq!(told, std::slice::from_ref(expected), "{outcomes:?}");
    }

    #[test]
    fn a_proposal_in_chunks_has_one_outcome_whatever_becomes_of_them() {
        let one_of = [Some(committed(7)), Some(UNKNOWN), Some(REFUSED), None];
        for first in &one_of {
            for second in &one_of {
                for third in &one_of {
                    let all = [first.clone(), second.clone(), third.clone()];
                    let any = |of: &Proposed| all.iter().flatten().any(|outcome| outcome == of);
                    let expected = if any(&REFUSED) {
                        REFUSED
                    } else if any(&UNKNOWN) || all.contains(&None) {
                        UNKNOWN
                    } else {
                        committed(7)
                    };
                    check(&all, &expected);
                }
            }
        }
        check(&[Some(committed(5)), Some(committed(6))], &committed(6));
    }

    #[test]
    fn a_refused_chunk_settles_it_at_once() {
        let (done, told) = mpsc::channel();
        let share = share::take(&Default::default(), 1).expect("fits");
        let promise = Promise::new(move |outcome| done.send(outcome).expect("heard"), share);
        let mut chunks = chunk_promises(promise, 3);
        let (third, second) = (chunks.pop(), chunks.pop());
        second.expect("there").resolve(REFUSED);
        assert_eq!(told.recv(), Ok(REFUSED));
        drop(third);
        drop(chunks);
        assert_eq!(told.recv().ok(), None, "told once");
    }
}
