//! A replica as a *parent*: it passes the stream of each cell on to other replicas, its *children*.
//!
//! A parent follows only leaders, so there is no cycle. For each cell that has children it keeps a [`Feed`]. Copies that a child
//! follows push each transaction there when it arrives, as a leader does when it commits. Without children none of this exists.
//!
//! - **Terms.** A child's stream lasts no longer than the parent's connection to the leader, and has its term.
//! - **Freshness.** A child sends probes to check that it is up to date. The parent replies once the leader has answered a later
//!   probe of its own, so all earlier commits are in the feed. One probe serves all children, and each uses only its own clock.
//! - **Gaps.** The reply is valid only if the parent missed no transaction. So before any gap in a database, it sends the children
//!   `NotYet` ([`crate::copy::relay`]). They subscribe again, and ignore probe replies for the database meanwhile.
//! - **A child that is ahead** also gets `NotYet`, never an older image.
//! - **Registration.** A parent reports a child to the leader, and sends `Welcome` after the reply to a later probe, which shows that
//!   the leader has registered the child.
//! - **Crashes.** Nothing about children is on disk. A child has verified all that it serves, and continues at any other source.
//!
//! A parent keeps no past states, so only the leader can check whether a child has diverged, as after a cell's recovery.

mod accept;
mod source;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tidemark_host::budget::Pool;
use tidemark_protocol::LocalId;
use tidemark_protocol::node::ReplicaStatus;
use tidemark_protocol::placement::CellId;
use tidemark_replication::{Feed, ShipperMetrics};

use crate::cell_stream::CellStream;
use crate::outbox::Outbox;

/// The bytes of transactions that are kept for the children of one cell. A child that is further behind gets an image.
const FEED_BYTES_MAX: usize = 16 << 20;

/// What the streams to all children share.
#[derive(Debug)]
pub(crate) struct Children {
    /// The feed of each cell, keyed by [`CellStream::cell`].
    feeds: Mutex<BTreeMap<Option<CellId>, Weak<Feed>>>,
    /// Locked while a list of children is built and queued, so that an older list never replaces a newer one.
    reporting: Mutex<()>,
    metrics: ShipperMetrics,
}

impl Children {
    pub(crate) fn new(registry: &mut Registry) -> Self {
        Self {
            feeds: Mutex::default(),
            reporting: Mutex::default(),
            metrics: ShipperMetrics::of_parent(registry),
        }
    }

    /// Returns the feed of a cell. It lasts while a caller holds it.
    fn feed(&self, stream: &CellStream) -> Arc<Feed> {
        let mut feeds = self.feeds.lock();
        let known = feeds.entry(stream.cell).or_default();
        known.upgrade().unwrap_or_else(|| {
            let feed = Arc::new(Feed::new(Pool::new(FEED_BYTES_MAX)));
            *known = Arc::downgrade(&feed);
            feed
        })
    }

    /// Returns the feed of a cell, if any child follows it.
    fn feed_in_use(&self, stream: &CellStream) -> Option<Arc<Feed>> {
        self.feeds.lock().get(&stream.cell)?.upgrade()
    }

    /// Returns the children that follow this cell.
    pub(crate) fn of(&self, stream: &CellStream) -> Vec<ReplicaStatus> {
        self.feed_in_use(stream)
            .map_or_else(Vec::new, |feed| feed.replicas())
    }

    /// Sends the cell's leader the list of children that follow the cell, if it has changed.
    pub(crate) fn report(&self, stream: &CellStream, outbox: &Outbox) {
        let _reporting = self.reporting.lock();
        outbox.children(self.of(stream));
    }

    /// Makes the children that lack the catalogue of this cell look a database up again.
    pub(crate) fn announce_edit(&self, stream: &CellStream, database: LocalId) {
        self.feed_in_use(stream)
            .inspect(|feed| feed.announce_edit(database));
    }

    /// Returns the status of each child, aggregated over its streams from all cells.
    pub(crate) fn all(&self) -> Vec<ReplicaStatus> {
        let feeds: Vec<_> = self
            .feeds
            .lock()
            .values()
            .filter_map(Weak::upgrade)
            .collect();
        let mut all = BTreeMap::new();
        for child in feeds.iter().flat_map(|feed| feed.replicas()) {
            let add = |sum: &mut ReplicaStatus| {
                sum.databases += child.databases;
                sum.behind += child.behind;
                sum.confirm_lag_ms = sum.confirm_lag_ms.max(child.confirm_lag_ms);
            };
            all.entry(child.node).and_modify(add).or_insert(child);
        }
        all.into_values().collect()
    }
}
