//! Logs when a node becomes unreachable, and when it answers again.
//!
//! One line per try would flood the log: a search for the leader tries about ten times, and there may be thousands of
//! requests. A request in doubt still gets a line of its own, with its id.

use std::collections::HashSet;
use std::fmt::Display;

use parking_lot::Mutex;
use tracing::{debug, info, warn};

/// The base URLs that the last try did not reach. There are at most as many as the cluster has voters.
#[derive(Debug, Default)]
pub(super) struct UnreachableNodes(Mutex<HashSet<String>>);

impl UnreachableNodes {
    /// Records that a request did not reach the node.
    pub(super) fn note(&self, upstream: &str, why: &dyn Display) {
        if self.0.lock().insert(upstream.to_owned()) {
            warn!(upstream, %why, "requests cannot be passed on to a node");
        } else {
            debug!(upstream, %why, "a request was not passed on");
        }
    }

    /// Records that the node answered.
    pub(super) fn answered(&self, upstream: &str) {
        let mut unreachable = self.0.lock();
        // The set is nearly always empty.
        if !unreachable.is_empty() && unreachable.remove(upstream) {
            info!(upstream, "requests are passed on to a node again");
        }
    }
}
