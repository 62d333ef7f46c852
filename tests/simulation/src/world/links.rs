//! Decides which packets pass between nodes while the network is half broken. Clients are not affected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

/// The largest message that passes during [`LinkFault::SmallMessages`].
const SMALL_BYTES_MAX: usize = 1350;

/// What may happen to the links of one voter. Packets are dropped without a notice to either end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum LinkFault {
    /// Its links pass only small messages, and a large one blocks those behind it
    SmallMessages,
    /// Only the connections that it opens work
    OutboundOnly,
    /// Only the connections that other nodes open work
    InboundOnly,
    /// Its open connections never work again, but new ones do
    LostConnections,
    /// It is cut from the voters of its cell, but not from other nodes
    PartialCut,
}

/// A fault, and the hosts that it concerns.
#[derive(Clone, Debug)]
pub(crate) struct AimedFault {
    pub(crate) kind: LinkFault,
    pub(crate) victim: String,
    /// All voters of the victim's cell.
    pub(crate) voters: Vec<String>,
}

/// The links between all nodes.
#[derive(Debug, Default)]
pub(crate) struct Links {
    state: watch::Sender<State>,
    dropped: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    /// All faults of the run, oldest first.
    faults: Vec<AimedFault>,
    /// Whether the last fault still lasts.
    is_broken: bool,
}

impl Links {
    /// Begins a fault, which ends the one before.
    pub(crate) fn inject(&self, fault: AimedFault) {
        self.state.send_modify(|state| {
            state.faults.push(fault);
            state.is_broken = true;
        });
    }

    pub(crate) fn heal(&self) {
        self.state.send_modify(|state| state.is_broken = false);
    }

    /// How often a message did not pass.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// How often each kind of fault happened.
    pub(crate) fn counts(&self) -> BTreeMap<String, u64> {
        let mut counts = BTreeMap::new();
        for fault in &self.state.borrow().faults {
            *counts.entry(format!("{:?}", fault.kind)).or_default() += 1;
        }
        counts
    }

    /// Returns the route of a connection that `opener` opens now.
    pub(crate) fn route(self: &Arc<Self>, opener: &str, peer: &str) -> Route {
        Route {
            links: Arc::clone(self),
            ends: [opener.to_owned(), peer.to_owned()],
            faults_before: self.state.borrow().faults.len(),
        }
    }
}

/// The route of one connection's packets, in both directions.
pub(crate) struct Route {
    links: Arc<Links>,
    /// The host that opened the connection, and its peer.
    ends: [String; 2],
    /// How many faults had begun when the connection was opened.
    faults_before: usize,
}

impl Route {
    /// Waits until a message of this size passes, as TCP does by sending it again.
    pub(crate) async fn pass(&self, bytes: usize) {
        let mut state = self.links.state.subscribe();
        if self.drops(&state.borrow(), bytes) {
            self.links.dropped.fetch_add(1, Ordering::Relaxed);
        }
        let _ = state.wait_for(|state| !self.drops(state, bytes)).await;
    }

    /// Waits until not even an empty packet passes.
    pub(crate) async fn until_dead(&self) {
        let mut state = self.links.state.subscribe();
        let _ = state.wait_for(|state| self.drops(state, 0)).await;
    }

    fn drops(&self, state: &State, bytes: usize) -> bool {
        let [opener, peer] = &self.ends;
        let drops = |(at, fault): (usize, &AimedFault)| match fault.kind {
            _ if opener == peer || !self.ends.contains(&fault.victim) => false,
            LinkFault::LostConnections => at >= self.faults_before,
            _ if !state.is_broken || at + 1 < state.faults.len() => false,
            LinkFault::SmallMessages => bytes > SMALL_BYTES_MAX,
            LinkFault::OutboundOnly => *peer == fault.victim,
            LinkFault::InboundOnly => *opener == fault.victim,
            LinkFault::PartialCut => self.ends.iter().all(|end| fault.voters.contains(end)),
        };
        state.faults.iter().enumerate().any(drops)
    }
}
