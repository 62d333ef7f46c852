//! Who leads, as seen from this node.

use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::{ServerState, alias};
use tidemark_protocol::{NodeId, Term};
use tokio::sync::watch;

use crate::Member;
use crate::types::Cell;

/// A node that leads, or is believed to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaderInfo {
    pub node: NodeId,
    /// The leader's base URL. Empty if the membership has none.
    pub address: String,
}

impl LeaderInfo {
    pub(crate) fn new(id: u64, node: Option<&Member>) -> Self {
        Self {
            node: NodeId(id),
            address: node.map_or_else(String::new, |n| n.address.clone()),
        }
    }
}

/// Who leads, as seen from this node.
///
/// This view lags, which is good enough for starting and stopping services. Checks that must not be late use the
/// [`crate::Fence`] and the term of each proposal.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Leadership {
    /// Newest term known.
    pub term: Term,
    /// This node leads `term`, and the blank entry that opens the term is applied here: the local state is
    /// the newest committed one, and work may begin. After a resignation it is false for the rest of `term`.
    pub leading: bool,
    /// The leader of `term`, if known. A node that has resigned does not name itself.
    pub leader: Option<LeaderInfo>,
}

/// Keeps `publish` up to date until the core task ends, then withdraws the leadership. `applied_term` is the term of
/// the newest entry applied here, and `ended_term` is the last term that this node has given up.
pub(crate) async fn publish_leadership(
    mut server: alias::WatchReceiverOf<Cell, RaftServerMetrics<Cell>>,
    mut applied_term: watch::Receiver<Term>,
    mut ended_term: watch::Receiver<Option<Term>>,
    publish: watch::Sender<Leadership>,
) {
    loop {
        // Read all watches after every wakeup. A change between the reads causes another wakeup.
        let applied = *applied_term.borrow_and_update();
        let ended = *ended_term.borrow_and_update();
        let seen = observe(&server.borrow_watched(), applied, ended);
        // Take the write lock only for a change: requests read this watch, and one that is preempted would block consensus.
        if *publish.borrow() != seen {
            let old = publish.send_replace(seen.clone());
            tracing::info!(?old, new = ?seen, "leadership changed");
        }
        let core_lives = tokio::select! {
            changed = server.changed() => changed.is_ok(),
            changed = applied_term.changed() => changed.is_ok(),
            Ok(()) = ended_term.changed() => true,
        };
        if !core_lives {
            publish.send_modify(|current| current.leading = false);
            return;
        }
    }
}

fn observe(server: &RaftServerMetrics<Cell>, applied: Term, ended: Option<Term>) -> Leadership {
    let term = Term(server.vote.leader_id().term);
    let leads = server.state == ServerState::Leader && server.vote.is_committed();
    let membership = server.membership_config.membership();
    let lasts = ended != Some(term);
    Leadership {
        term,
        leading: leads && lasts && applied == term,
        leader: server
            .current_leader
            .filter(|_| lasts)
            .map(|id| LeaderInfo::new(id, membership.get_node(&id))),
    }
}
