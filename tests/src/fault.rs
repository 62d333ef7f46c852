//! Faults of one voter.

use std::time::Duration;

use tidemark_deploy::Link;

use crate::cell::Cell;
use crate::links::Links;
use crate::node::Node;

/// A fault that is injected into a voter, and undone later.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// kill -9.
    Kill,
    /// SIGSTOP.
    Freeze,
    /// All traffic to and from the other voters is blocked.
    Isolate,
    /// Traffic from the other voters is blocked.
    Deafen,
    /// Traffic to the other voters is blocked.
    Mute,
    /// Traffic to and from the other voters is delayed.
    Slow,
}

impl Fault {
    /// All faults.
    pub const ALL: [Self; 6] = [
        Self::Kill,
        Self::Freeze,
        Self::Isolate,
        Self::Deafen,
        Self::Mute,
        Self::Slow,
    ];
    /// The link of a slow voter, in each direction.
    pub const SLOW: Link = Link {
        delay: Duration::from_millis(30),
        jitter: Duration::from_millis(120),
        bytes_per_second: None,
    };

    /// Injects the fault into the voter at index `at`.
    pub fn inject(self, cell: &mut Cell, at: usize) {
        self.inject_into(&mut cell.voters[at], &cell.links, at);
    }

    /// Injects the fault into a node that has the index `at` in `links`.
    pub fn inject_into(self, node: &mut Node, links: &Links, at: usize) {
        match self {
            Self::Kill => node.kill(),
            Self::Freeze => node.freeze(),
            Self::Isolate => links.isolate(at),
            Self::Deafen => links.block_inbound(at),
            Self::Mute => links.mute(at),
            Self::Slow => links.set_link(at, Self::SLOW),
        }
    }

    /// Undoes the fault. A killed voter is restarted, and awaited until it is ready.
    pub async fn undo(self, cell: &mut Cell, at: usize) {
        match self {
            Self::Kill => {
                cell.voters[at].start();
                cell.voters[at].ready().await;
            }
            Self::Freeze => cell.voters[at].thaw(),
            Self::Isolate | Self::Deafen | Self::Mute => cell.links.heal(),
            Self::Slow => cell.links.set_link(at, Link::default()),
        }
    }
}
