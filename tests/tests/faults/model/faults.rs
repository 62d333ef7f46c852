//! Begins and ends the faults of real processes.

use std::num::NonZeroU64;
use std::time::Duration;

use tidemark_deploy::Link;
use tidemark_tests::{Clocks, Fault, Point, Suspension};
use tokio::time::sleep;

use super::processes::Processes;
use super::shape::Shape;
use crate::history::bucket::Answer;

/// A machine that has woken up gets its links back this much later. That is longer than a leader's lease.
const LINKS_LATER: Duration = Duration::from_millis(700);
/// Each request to a slow store takes this long.
const STORE_DELAY: Duration = Duration::from_millis(700);
/// The next write to the log hangs, until the node has been frozen.
const HANGING_DISK: Point = Point::Set {
    name: "log::before_append",
    actions: "1*sleep(600)",
};
const STORE_AWAY: Answer = (503, "ServiceUnavailable", "Please try again");

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Plain(Fault),
    /// SIGTERM.
    Stop,
    KillCell,
    /// No replica reaches a voter.
    CutReplicas,
    /// All links corrupt some bytes.
    Damage,
    ClockJump,
    StoreAway,
    SlowStore,
    /// The node is frozen, its monotonic clock stops, and its links are down.
    Suspend,
    /// A voter of three is killed, and one with an empty disk takes its place.
    ReplaceVoter,
    /// The disk of the second cell's lone voter hangs. The voter is then frozen, and the cell is recovered on another node.
    ReplaceCell,
    /// The next node of the upgrade stops, and comes back with the present program.
    Upgrade,
}

/// What the faults have done to a node's process.
#[derive(Debug)]
pub(super) enum State {
    Running,
    Frozen,
    Suspended(Suspension),
    Stopping,
    Killed,
    /// The voter is killed, and another will join instead.
    Lost,
    /// The voter's disk hangs, and its cell is to be recovered.
    LostWithCell,
}

impl Kind {
    /// Returns the faults that a cluster of this shape can have. Those that no simulation has are repeated.
    pub(super) fn all_for(shape: &Shape, has_upgrade: bool) -> Vec<Self> {
        let has_links = shape.places().len() > 1;
        // The first fault deposes a leader without a restart. A lone voter can only be replaced.
        let first = match shape.voters.get(1) {
            Some(1) => Self::ReplaceCell,
            _ if has_links => Self::Plain(Fault::Isolate),
            _ => Self::Plain(Fault::Freeze),
        };
        let mut kinds = vec![
            first,
            Self::Stop,
            Self::CutReplicas,
            Self::Damage,
            Self::ClockJump,
        ];
        let plain = Fault::ALL.into_iter().map(Self::Plain);
        kinds.extend(plain.filter(|it| has_links || !it.needs_links()));
        kinds.extend([Self::Suspend; 4]);
        if shape.voters.contains(&3) {
            kinds.extend([Self::KillCell, Self::ReplaceVoter]);
        }
        if shape.voters.get(1) == Some(&1) {
            kinds.extend([Self::ReplaceCell; 2]);
        }
        if shape.has_backups {
            kinds.extend([Self::StoreAway, Self::SlowStore]);
        }
        if has_upgrade {
            kinds.extend([Self::Upgrade; 4]);
        }
        kinds
    }

    pub(super) fn name(self) -> String {
        if let Self::Plain(fault) = self {
            return format!("{fault:?}");
        }
        format!("{self:?}")
    }

    /// Whether the fault is one of the links between voters.
    fn needs_links(self) -> bool {
        matches!(self, Self::Plain(fault) if ![Fault::Kill, Fault::Freeze].contains(&fault))
    }
}

impl Processes {
    /// Injects a fault at a node, and returns true, if it fits that node and the faults that last.
    pub(super) async fn begin(&mut self, kind: Kind, index: usize) -> bool {
        if !self.fits(kind, index) {
            return false;
        }
        self.lasting.push(kind);
        let (links, bucket) = (&self.setup.links, self.setup.bucket.as_ref());
        let (cell, node) = (self.cell_of(index), self.cells.nodes_mut().nth(index));
        let (node, state) = (node.expect("a node's index"), &mut self.states[index]);
        match kind {
            Kind::Plain(fault) => {
                fault.inject_into(node, links, index);
                match fault {
                    Fault::Kill => *state = State::Killed,
                    Fault::Freeze => *state = State::Frozen,
                    Fault::Isolate | Fault::Deafen | Fault::Mute | Fault::Slow => {}
                }
            }
            Kind::Stop => {
                node.ask_to_stop();
                *state = State::Stopping;
            }
            Kind::KillCell => {
                for voter in self.voters_of(cell.expect("a voter")) {
                    self.node(voter).kill();
                    self.states[voter] = State::Killed;
                }
            }
            Kind::CutReplicas => links.cut_replicas(),
            Kind::Damage => links.damage(NonZeroU64::new(self.random.u64(1_000..50_000))),
            Kind::ClockJump => {
                let jump_s = self.random.choice(Clocks::JUMPS_S).expect("a jump");
                Clocks::set(node, if self.random.bool() { jump_s } else { -jump_s });
            }
            Kind::StoreAway => bucket.expect("a store").set_rule(|_, _| Some(STORE_AWAY)),
            Kind::SlowStore => bucket.expect("a store").set_delay(STORE_DELAY),
            Kind::Suspend => {
                *state = State::Suspended(Clocks::suspend(node));
                match cell {
                    Some(_) => links.isolate(index),
                    None => links.cut_replicas(),
                }
            }
            Kind::ReplaceVoter => {
                node.kill();
                *state = State::Lost;
            }
            Kind::ReplaceCell => {
                node.set_point(&HANGING_DISK).await;
                *state = State::LostWithCell;
            }
            Kind::Upgrade => self.stop_for_upgrade().await,
        }
        true
    }

    fn fits(&self, kind: Kind, index: usize) -> bool {
        // An old voter learns of its replacement only from a cell that it reaches.
        if self.lasting.contains(&Kind::ReplaceCell) || !self.upgrade_allows(kind, index) {
            return false;
        }
        let (cell, is_first) = (self.cell_of(index), self.lasting.is_empty());
        let voters = cell.map_or(0, |cell| self.voters_of(cell).len());
        let is_running = matches!(self.states[index], State::Running);
        match kind {
            Kind::Plain(_) if kind.needs_links() => cell.is_some(),
            Kind::Plain(_) | Kind::Stop | Kind::Suspend => is_running,
            Kind::KillCell => cell.is_some() && !self.lasting.contains(&Kind::ReplaceVoter),
            Kind::CutReplicas | Kind::Damage | Kind::ClockJump => true,
            Kind::StoreAway | Kind::SlowStore => true,
            Kind::ReplaceVoter => is_first && voters == 3 && self.has_spare_id(index),
            Kind::ReplaceCell => is_first && voters == 1 && cell != Some(0),
            Kind::Upgrade => is_first && !self.upgrade.is_over(),
        }
    }

    /// Ends all faults. Waits until the nodes that were down are ready.
    pub(super) async fn heal(&mut self) {
        let running = self.states.iter().map(|_| State::Running).collect();
        let (mut down, mut lost) = (Vec::new(), None);
        let states: Vec<_> = std::mem::replace(&mut self.states, running);
        for (index, state) in states.into_iter().enumerate() {
            let node = self.node(index);
            Clocks::set(node, 0);
            match state {
                State::Running => {}
                State::Frozen => node.thaw(),
                State::Suspended(suspension) => suspension.end(node),
                State::Stopping | State::Killed => down.push(index),
                State::Lost => lost = Some(index),
                State::LostWithCell => unreachable!("the cell is replaced before the healing"),
            }
        }
        if self.lasting.contains(&Kind::Suspend) {
            sleep(LINKS_LATER).await;
        }
        self.heal_links_and_store();
        for index in &down {
            self.node(*index).stopped().await;
            self.node(*index).start();
        }
        for index in down {
            self.node(index).ready().await;
        }
        if let Some(index) = lost {
            self.replace_voter(index).await;
        }
        if self.lasting.contains(&Kind::ReplaceCell) {
            self.wake_replaced_voter();
        }
        self.lasting.clear();
    }

    fn heal_links_and_store(&self) {
        let links = &self.setup.links;
        links.damage(None);
        links.heal();
        links.heal_replicas();
        (0..self.ids.len()).for_each(|voter| links.set_link(voter, Link::default()));
        if let Some(bucket) = &self.setup.bucket {
            bucket.set_rule(|_, _| None);
            bucket.set_delay(Duration::ZERO);
        }
    }
}
