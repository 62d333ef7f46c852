//! Tracks the request ids of a database's running writes, so that a deletion can read them without waiting for the writer.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tidemark_protocol::RequestId;

/// The request ids of writes in flight. A write is added before it checks that it may run, so a concurrent deletion either finds its
/// id or blocks it.
#[derive(Clone, Debug, Default)]
pub(crate) struct InFlightIds(Arc<Mutex<VecDeque<RequestId>>>);

/// Keeps an id among the [`InFlightIds`] until it is dropped.
#[derive(Debug)]
pub(crate) struct InFlightGuard {
    all: InFlightIds,
    request: RequestId,
}

impl InFlightIds {
    pub(super) fn add(&self, request: RequestId) -> InFlightGuard {
        self.0.lock().push_back(request);
        InFlightGuard {
            all: self.clone(),
            request,
        }
    }

    pub(super) fn to_vec(&self) -> Vec<RequestId> {
        self.0.lock().iter().copied().collect()
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        // Writes mostly end in order, so the search usually stops at the first entry.
        let at = all.iter().position(|it| *it == self.request);
        all.remove(at.expect("only this removes it"));
    }
}
