//! The nodes that a client may use, and the currently selected one.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidemark_protocol::node::Role;
use tokio::time::Instant;

use crate::node_selection::{Candidate, NodeSelection, NodeUrl};

/// How the client chooses a node.
pub(crate) enum Nodes {
    /// The client tries the nodes in the given order.
    InOrder {
        /// There is at least one URL.
        urls: Vec<NodeUrl>,
        /// The index of the selected node. It advances when that node fails.
        preferred: AtomicUsize,
    },
    /// The client uses the nearest node.
    Nearest(Nearest),
}

/// The state of a client that uses the nearest node.
pub(crate) struct Nearest {
    /// Locked only briefly, and never across an await.
    selection: Mutex<NodeSelection>,
    /// A round of discovery holds this lock.
    pub(crate) round_lock: Arc<tokio::sync::Mutex<()>>,
    /// The configured URLs.
    pub(crate) given: Vec<String>,
}

/// How a node failed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault<'a> {
    /// The node, or the leader that it forwards to, is overloaded.
    Overloaded,
    /// The node returned an error other than overload for a request to this database.
    Refused(&'a str),
    /// No answer came.
    Silent,
}

/// The client's view of one node.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct KnownNode {
    /// The node's base URL.
    pub url: String,
    /// The node's region, if known.
    pub region: Option<String>,
    /// The node's role, if known.
    pub role: Option<Role>,
    /// The smoothed round-trip time of probes. `None` if the node was never reached.
    pub round_trip: Option<Duration>,
    /// Whether the node is healthy, and so can be selected.
    pub fit: bool,
    /// Whether the node currently receives the client's requests.
    pub asked: bool,
}

impl Nodes {
    pub(crate) fn in_order(urls: impl IntoIterator<Item = String>) -> Self {
        Self::InOrder {
            urls: urls.into_iter().map(Into::into).collect(),
            preferred: AtomicUsize::new(0),
        }
    }

    /// `every` is the time between two rounds of discovery.
    pub(crate) fn nearest(urls: Vec<String>, every: Duration) -> Self {
        let given = urls.clone();
        let selection = NodeSelection::new(urls.into_iter().map(Into::into), every);
        Self::Nearest(Nearest {
            selection: Mutex::new(selection),
            round_lock: Arc::default(),
            given,
        })
    }

    /// The node that currently receives requests.
    pub(crate) fn preferred(&self) -> NodeUrl {
        match self {
            Self::InOrder { urls, preferred } => {
                Arc::clone(&urls[preferred.load(Ordering::Relaxed)])
            }
            Self::Nearest(nearest) => Arc::clone(nearest.selection().current()),
        }
    }

    /// The node that receives requests for `database`.
    pub(crate) fn preferred_for(&self, database: &str) -> NodeUrl {
        match self {
            Self::InOrder { .. } => self.preferred(),
            Self::Nearest(nearest) => {
                Arc::clone(nearest.selection().current_for(database, Instant::now()))
            }
        }
    }

    /// Counts the nodes that a request can try, including the preferred one.
    pub(crate) fn count(&self) -> usize {
        match self {
            Self::InOrder { urls, .. } => urls.len(),
            Self::Nearest(nearest) => nearest.selection().reachable_count(),
        }
    }

    /// Switches away from `node`, unless another request has done so. `jitter` is from 0 to 1.
    pub(crate) fn record_failure(&self, node: &NodeUrl, fault: Fault<'_>, jitter: f64) {
        match self {
            Self::InOrder { urls, preferred } => {
                let Some(at) = urls.iter().position(|url| url == node) else {
                    return;
                };
                let next = (at + 1) % urls.len();
                let _ = preferred.compare_exchange(at, next, Ordering::Relaxed, Ordering::Relaxed);
            }
            Self::Nearest(nearest) => {
                let (mut selection, now) = (nearest.selection(), Instant::now());
                match fault {
                    // All nodes forward to the same primary, so another node would only be slower.
                    Fault::Overloaded => {}
                    Fault::Refused(database) => {
                        selection.record_refusal(node, database, now, jitter)
                    }
                    Fault::Silent => selection.record_failure(node, now, jitter),
                }
            }
        }
    }

    /// Records that `node` answered a request.
    pub(crate) fn record_success(&self, node: &NodeUrl, database: &str) {
        match self {
            Self::InOrder { .. } => {}
            Self::Nearest(nearest) => nearest.selection().record_success(node, database),
        }
    }

    /// Returns all known nodes in order of preference.
    pub(crate) fn known(&self) -> Vec<KnownNode> {
        let asked = self.preferred();
        match self {
            Self::InOrder { urls, .. } => {
                let unseen = |url: &NodeUrl| KnownNode {
                    url: url.to_string(),
                    region: None,
                    role: None,
                    round_trip: None,
                    fit: true,
                    asked: *url == asked,
                };
                urls.iter().map(unseen).collect()
            }
            Self::Nearest(nearest) => {
                let now = Instant::now();
                let seen = |candidate: &Candidate| KnownNode {
                    url: candidate.url.to_string(),
                    region: candidate.region.as_ref().map(ToString::to_string),
                    role: candidate.role,
                    round_trip: candidate.round_trip,
                    fit: candidate.is_healthy(now),
                    asked: candidate.url == asked,
                };
                let mut known: Vec<_> = nearest.selection().candidates.iter().map(seen).collect();
                let far = |node: &KnownNode| node.round_trip.unwrap_or(Duration::MAX);
                known.sort_by_key(|node| (!node.fit, far(node)));
                known
            }
        }
    }
}

impl Nearest {
    pub(crate) fn selection(&self) -> MutexGuard<'_, NodeSelection> {
        self.selection.lock()
    }
}

impl fmt::Debug for Nodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.known().into_iter().map(|node| node.url))
            .finish()
    }
}
