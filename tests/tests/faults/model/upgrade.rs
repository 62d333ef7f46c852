//! Upgrades the nodes one by one, in the order of `docs/run/upgrade.md`.

use std::collections::BTreeSet;
use std::time::Instant;

use tidemark_tests::{Cells, Clocks, Fault};

use super::WORK;
use super::faults::{Kind, State};
use super::processes::Processes;

pub(super) struct Upgrade {
    /// The indexes of the nodes that still run the old program.
    old: BTreeSet<usize>,
    began: Instant,
    /// The wrapper of the old program, which must outlive the nodes.
    _clocks: Option<Clocks>,
}

impl Upgrade {
    /// Gives all nodes the old program, if the user has named one.
    pub(super) fn plan(cells: &mut Cells) -> Self {
        let program = std::env::var("TIDEMARK_OLD_PROGRAM").ok();
        let (clocks, mut old) = (program.as_deref().map(Clocks::new), BTreeSet::new());
        if let Some(clocks) = &clocks {
            for (index, node) in cells.nodes_mut().enumerate() {
                node.set_program(clocks.program().as_ref());
                old.insert(index);
            }
        }
        Self {
            old,
            began: Instant::now(),
            _clocks: clocks,
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.old.is_empty()
    }
}

impl Processes {
    /// Whether the old program withstands a fault.
    ///
    /// Release 0.4.0 can corrupt a database if a leader is deposed and does not restart. It also answers wrongly after a suspension, and
    /// in a cell that was replaced. So a voter may only be stopped or killed, and only while the others have no fault.
    pub(super) fn upgrade_allows(&self, kind: Kind, index: usize) -> bool {
        let is_replica = self.cell_of(index).is_none();
        self.upgrade.is_over()
            || match kind {
                Kind::Plain(Fault::Kill) | Kind::Stop => is_replica || self.lasting.is_empty(),
                Kind::Plain(_) => is_replica,
                Kind::Suspend => is_replica && !self.upgrade.old.contains(&index),
                Kind::KillCell | Kind::CutReplicas | Kind::ClockJump | Kind::Upgrade => true,
                Kind::StoreAway | Kind::SlowStore => true,
                Kind::Damage | Kind::ReplaceVoter | Kind::ReplaceCell => false,
            }
    }

    /// Asks the next node to stop. The healing starts it with the present program.
    pub(super) async fn stop_for_upgrade(&mut self) {
        // Replicas have the highest indexes, and the home's voters the lowest.
        let mut next = *self.upgrade.old.last().expect("an old node");
        if let Some(cell) = self.cell_of(next) {
            let leader = self.leader(cell).await;
            let is_old = |it: &usize| self.upgrade.old.contains(it);
            let mut old = self.voters_of(cell).into_iter().filter(is_old);
            next = old.find(|it| Some(*it) != leader).unwrap_or(next);
        }
        self.upgrade.old.remove(&next);
        let program = self.cells.program.clone();
        self.node(next).set_program(&program);
        self.node(next).ask_to_stop();
        self.states[next] = State::Stopping;
    }

    /// Upgrades nodes between two faults, at a pace that leaves none after the time [`WORK`], even if the seed has turned the fault
    /// `Upgrade` off.
    pub(super) async fn upgrade_overdue_nodes(&mut self) {
        while self.lasting.is_empty() && self.is_upgrade_overdue() {
            self.stop_for_upgrade().await;
            self.heal().await;
        }
    }

    fn is_upgrade_overdue(&self) -> bool {
        let (all, old) = (self.states.len(), self.upgrade.old.len());
        let due = WORK.mul_f64((all - old + 1) as f64 / all as f64);
        old > 0 && self.upgrade.began.elapsed() >= due
    }
}
