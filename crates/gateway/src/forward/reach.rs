//! Nodes that were not reached at the last try.
//!
//! The log has a line when that begins and one when it ends. A request that looks for the node that leads tries about ten
//! times, and there may be thousands of requests. What is in doubt has a line of its own, with the request's name.

use std::collections::HashSet;
use std::fmt::Display;

use parking_lot::{Mutex, MutexGuard};
use tracing::{debug, info, warn};

/// Base URLs. As many as the cell has nodes.
#[derive(Debug, Default)]
pub(super) struct Unreached(Mutex<HashSet<String>>);

impl Unreached {
    /// A request did not get there, and nothing was done.
    pub(super) fn note(&self, upstream: &str, why: &dyn Display) {
        if self.lock().insert(upstream.to_owned()) {
            warn!(upstream, %why, "requests cannot be passed on to a node");
        } else {
            debug!(upstream, %why, "a request was not passed on");
        }
    }

    /// The node answered.
    pub(super) fn answered(&self, upstream: &str) {
        let mut unreached = self.lock();
        // Nearly always empty.
        if !unreached.is_empty() && unreached.remove(upstream) {
            info!(upstream, "requests are passed on to a node again");
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashSet<String>> {
        self.0.lock()
    }
}
