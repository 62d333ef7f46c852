//! The random faults of a soak.

use std::time::Duration;

use tidemark_deploy::{Direction, Link};

use crate::cell::Cell;
use crate::fault::Fault;
use crate::points::Point;

/// The timeout for a process to start on a busy machine.
const START_WAIT: Duration = Duration::from_secs(120);

/// The nodes whose processes are never ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LongLived {
    /// An index into the voters.
    pub(super) voter: usize,
    /// An index into the replicas.
    pub(super) replica: usize,
}

/// A fault that is injected, and undone later.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SoakFault {
    /// A fault of one voter.
    Voter(Fault, usize),
    /// A fault of the relay through which replicas and forwarded requests reach a voter.
    Front(FrontFault, usize),
    /// A fault of one replica.
    Replica(ReplicaFault, usize),
    /// A voter is stopped gracefully and started again.
    RestartVoter(usize),
    /// The power fails at all nodes but the long-lived nodes.
    Power,
}

/// A fault of the relay in front of a voter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FrontFault {
    Shut,
    /// Traffic to the voter is blocked.
    NoEntry,
    /// Traffic from the voter is blocked.
    NoExit,
    Slow,
}

/// A fault of a replica's process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReplicaFault {
    Kill,
    Freeze,
    Restart,
}

impl LongLived {
    pub(super) fn pick(random: &mut fastrand::Rng) -> Self {
        Self {
            voter: random.usize(..3),
            replica: random.usize(..3),
        }
    }
}

impl SoakFault {
    /// Chooses a random fault. No other fault may be active.
    pub(super) fn any(
        cell: &Cell,
        random: &mut fastrand::Rng,
        long_lived: LongLived,
        leader: usize,
    ) -> Self {
        // Prefer the leader, whose failure is most likely to reveal a bug.
        let at = if random.bool() {
            leader
        } else {
            random.usize(..cell.voters.len())
        };
        let replica = random.usize(..cell.replicas.len());
        let fault = match random.u32(..20) {
            0..9 => Self::Voter(random.choice(Fault::ALL).expect("there are faults"), at),
            9..13 => {
                let fronts = [
                    FrontFault::Shut,
                    FrontFault::NoEntry,
                    FrontFault::NoExit,
                    FrontFault::Slow,
                ];
                Self::Front(random.choice(fronts).expect("there are some"), at)
            }
            13..18 => {
                let faults = [
                    ReplicaFault::Kill,
                    ReplicaFault::Freeze,
                    ReplicaFault::Restart,
                ];
                Self::Replica(random.choice(faults).expect("there are some"), replica)
            }
            18 => Self::RestartVoter(at),
            _ => Self::Power,
        };
        fault.sparing(long_lived)
    }

    /// Returns this fault, or a milder one if it would end a long-lived process.
    fn sparing(self, long_lived: LongLived) -> Self {
        if self == Self::Voter(Fault::Kill, long_lived.voter) {
            Self::Voter(Fault::Freeze, long_lived.voter)
        } else if self == Self::RestartVoter(long_lived.voter) {
            Self::Voter(Fault::Isolate, long_lived.voter)
        } else if [ReplicaFault::Kill, ReplicaFault::Restart]
            .map(|fault| Self::Replica(fault, long_lived.replica))
            .contains(&self)
        {
            Self::Replica(ReplicaFault::Freeze, long_lived.replica)
        } else {
            self
        }
    }

    /// The fault's name in the report, without its target.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Voter(Fault::Kill, _) => "voter killed",
            Self::Voter(Fault::Freeze, _) => "voter stands still",
            Self::Voter(Fault::Isolate, _) => "voter cut off from voters",
            Self::Voter(Fault::Deafen, _) => "voter hears no voter",
            Self::Voter(Fault::Mute, _) => "no voter hears a voter",
            Self::Voter(Fault::Slow, _) => "slow links between voters",
            Self::Front(FrontFault::Shut, _) => "front cut both ways",
            Self::Front(FrontFault::NoEntry, _) => "front cut inwards",
            Self::Front(FrontFault::NoExit, _) => "front cut outwards",
            Self::Front(FrontFault::Slow, _) => "slow front",
            Self::Replica(ReplicaFault::Kill, _) => "replica killed",
            Self::Replica(ReplicaFault::Freeze, _) => "replica stands still",
            Self::Replica(ReplicaFault::Restart, _) => "replica restarted",
            Self::RestartVoter(_) => "voter restarted",
            Self::Power => "power fails",
        }
    }

    /// Whether writes must continue during the fault.
    pub(super) fn leaves_a_majority(self) -> bool {
        self != Self::Power
    }

    /// Injects the fault. Stopped nodes are restarted in [`undo`](Self::undo).
    pub(super) async fn inject(self, cell: &mut Cell, long_lived: LongLived) {
        match self {
            Self::Voter(fault, at) => fault.inject(cell, at),
            Self::Front(FrontFault::Shut, at) => cell.fronts[at].cut_both(),
            Self::Front(FrontFault::NoEntry, at) => cell.fronts[at].cut(Direction::ToTarget),
            Self::Front(FrontFault::NoExit, at) => cell.fronts[at].cut(Direction::FromTarget),
            Self::Front(FrontFault::Slow, at) => cell.fronts[at].set_link(Fault::SLOW),
            Self::Replica(ReplicaFault::Kill, at) => cell.replicas[at].kill(),
            Self::Replica(ReplicaFault::Freeze, at) => cell.replicas[at].freeze(),
            Self::Replica(ReplicaFault::Restart, at) => cell.replicas[at].stop().await,
            Self::RestartVoter(at) => cell.voters[at].stop().await,
            Self::Power => {
                for at in (0..cell.voters.len()).filter(|at| *at != long_lived.voter) {
                    cell.voters[at].kill();
                }
                for at in (0..cell.replicas.len()).filter(|at| *at != long_lived.replica) {
                    cell.replicas[at].kill();
                }
            }
        }
    }

    /// Undoes the fault, and waits until each restarted node is ready.
    pub(super) async fn undo(self, cell: &mut Cell) {
        match self {
            Self::Voter(Fault::Kill, _)
            | Self::RestartVoter(_)
            | Self::Replica(ReplicaFault::Kill | ReplicaFault::Restart, _)
            | Self::Power => {
                let down = cell
                    .nodes_mut()
                    .filter(|node| node.running().pid().is_none());
                let mut down: Vec<_> = down.collect();
                down.iter_mut().for_each(|node| node.start());
                for node in down {
                    node.ready_within(START_WAIT).await;
                }
            }
            Self::Voter(fault, at) => fault.undo(cell, at).await,
            Self::Front(_, at) => {
                cell.fronts[at].heal_both();
                cell.fronts[at].set_link(Link::default());
            }
            Self::Replica(ReplicaFault::Freeze, at) => cell.replicas[at].thaw(),
        }
    }
}

/// Enables a sabotage point on all nodes until they restart. Also makes replicas lag, because an up-to-date replica would meet the
/// guarantees by luck.
pub(super) async fn sabotage(cell: &mut Cell, point: &'static str) {
    for node in cell.nodes_mut() {
        let (name, actions) = (point, "return");
        node.set_point(&Point::Set { name, actions }).await;
    }
    for replica in &mut cell.replicas {
        let (name, actions) = ("replica::before_apply", "sleep(1000)");
        replica.set_point(&Point::Set { name, actions }).await;
    }
}
