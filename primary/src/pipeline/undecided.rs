//! The ids of a database's writes that have begun and have no outcome yet. A deletion reads them while the writer is busy.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tidemark_protocol::RequestId;

/// The request ids of writes in flight. A write is added before it checks that it may run, so a concurrent deletion either finds its
/// id or blocks it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Undecided(Arc<Mutex<VecDeque<RequestId>>>);

/// Keeps an id among the [`Undecided`] until it is dropped.
#[derive(Debug)]
pub(crate) struct Begun {
    all: Undecided,
    request: RequestId,
}

impl Undecided {
    pub(super) fn add(&self, request: RequestId) -> Begun {
        self.0.lock().push_back(request);
        Begun {
            all: self.clone(),
            request,
        }
    }

    pub(super) fn to_vec(&self) -> Vec<RequestId> {
        self.0.lock().iter().copied().collect()
    }
}

impl Drop for Begun {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        // Writes mostly end in order, so the search usually stops at the first entry.
        let at = all.iter().position(|it| *it == self.request);
        all.remove(at.expect("only this removes it"));
    }
}
