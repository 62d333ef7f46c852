//! Injects the faults that the seed chooses, several at a time.
//!
//! At most one fault touches the network at a time, because two on one link would undo each other. Crashes, slow disks and
//! wrong clocks happen beside it. No more voters are down than a majority can spare, except in a power failure, which takes
//! all nodes, or all voters of one cell.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tidemark_protocol::CellId;
use turmoil::Sim;

use crate::layout::{Layout, Tuning, cell_of};
use crate::machines::{Machines, Power};
use crate::model::Order;
use crate::node::Site;
use crate::world::disk::{Trouble, lock};
use crate::world::folders::End;
use crate::world::scheduler::Scheduler;

/// Time between two faults.
const PAUSE_MS: Range<u64> = 300..5_000;
/// How long a fault lasts.
const LASTS_MS: Range<u64> = 200..8_000;
/// The latency of a slow link.
const SLOW_LINK: Duration = Duration::from_millis(700);
/// A disk that has become slow: a flush may take longer than the lease, which must not depend on it.
const SLOW_FLUSH: Duration = Duration::from_millis(1500);
/// The possible bounds of a clock's skew: none, a minute, five hours, or far more than the history's retention.
const SKEWS_MAX_MS: [i64; 5] = [
    0,
    60_000,
    5 * 3_600_000,
    400 * 86_400_000,
    4000 * 86_400_000,
];

/// A failing disk first accepts up to this many more changes, so that the fault can begin at any point of an operation.
const CHANGES_MAX: u32 = 60;

/// What may happen to a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum DiskFault {
    /// What is not synced is lost or torn when the power fails
    Power,
    /// Nothing can grow for a while, and then the node is killed
    Full,
    /// Every change fails, and then the power does
    Broken,
}

/// Kinds of faults, as they are counted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, clap::ValueEnum)]
pub(crate) enum Kind {
    Crash,
    PowerFailure,
    Cut,
    CutOneWay,
    Isolation,
    Hold,
    Glitch,
    SlowLink,
    SlowDisk,
    ClockJump,
    CellFailure,
    CutCell,
    CutParent,
    BrokenConnections,
    PowerLoss,
    FullDisk,
    BrokenDisk,
    HoldReplica,
    CutWithReplicas,
}

/// The kinds to choose from. Repeating a kind makes it more likely.
const KINDS: &[Kind] = &[
    Kind::Crash,
    Kind::Crash,
    Kind::Crash,
    Kind::PowerFailure,
    Kind::Cut,
    Kind::CutOneWay,
    Kind::CutOneWay,
    Kind::Isolation,
    Kind::Isolation,
    Kind::Hold,
    Kind::Hold,
    Kind::Glitch,
    Kind::Glitch,
    Kind::SlowLink,
    Kind::SlowDisk,
    Kind::ClockJump,
];

/// The further kinds in a cluster of several cells.
const CELL_KINDS: &[Kind] = &[
    Kind::CellFailure,
    Kind::CutCell,
    Kind::CutCell,
    Kind::CutParent,
    Kind::CutParent,
    Kind::BrokenConnections,
];

/// The further kinds if replicas hold leases.
const LEASE_KINDS: &[Kind] = &[
    Kind::HoldReplica,
    Kind::HoldReplica,
    Kind::CutWithReplicas,
    Kind::CutWithReplicas,
];

/// Returns the kinds that fit a cluster, without those of disks.
pub(crate) fn kinds_of(layout: Layout, has_leases: bool) -> Vec<Kind> {
    let of_cells = if layout.cells > 1 { CELL_KINDS } else { &[] };
    [KINDS, of_cells, if has_leases { LEASE_KINDS } else { &[] }].concat()
}

/// How a fault is undone.
#[derive(Debug)]
enum Undo {
    Start(usize),
    FreeSpace(usize),
    /// Ends a disk fault, and restarts its node.
    Restart(usize, End),
    Repair(Vec<(usize, usize)>),
    RepairOneWay(usize, usize),
    Release(Vec<(usize, usize)>),
    ResetLatency(usize, usize),
    SpeedUp(usize),
    KeepConnections,
}

/// The faults of a run.
pub(crate) struct Faults {
    sites: Vec<Arc<Site>>,
    tuning: Tuning,
    scheduler: Arc<Scheduler>,
    random: fastrand::Rng,
    /// A separate generator for disk faults, so that enabling them does not change a seed's other faults.
    disk_random: fastrand::Rng,
    disk_faults: Vec<DiskFault>,
    has_leases: bool,
    /// The generator for wall clock faults.
    clock_random: fastrand::Rng,
    next_ms: u64,
    active: Vec<(u64, Undo)>,
    counts: BTreeMap<Kind, u64>,
}

impl Faults {
    pub(crate) fn new(
        sites: Vec<Arc<Site>>,
        tuning: Tuning,
        scheduler: Arc<Scheduler>,
        random: fastrand::Rng,
        disk_faults: &[DiskFault],
        has_leases: bool,
    ) -> Self {
        Self {
            sites,
            tuning,
            scheduler,
            disk_random: random.clone().fork(),
            disk_faults: disk_faults.to_vec(),
            has_leases,
            clock_random: random.clone().fork().fork(),
            random,
            next_ms: 0,
            active: Vec::new(),
            counts: BTreeMap::new(),
        }
    }

    /// How often each kind happened.
    pub(crate) fn counts(&self) -> BTreeMap<String, u64> {
        let named = self.counts.iter();
        named
            .map(|(kind, count)| (format!("{kind:?}"), *count))
            .collect()
    }

    /// Sets the latencies of all links.
    pub(crate) fn set_latencies(&self, sim: &Sim<'_>) {
        for a in 0..self.sites.len() {
            for b in a + 1..self.sites.len() {
                self.set_latency(sim, a, b);
            }
        }
    }

    fn set_latency(&self, sim: &Sim<'_>, a: usize, b: usize) {
        let cell = self.sites[a].votes_in();
        let longest = if cell.is_some() && cell == self.sites[b].votes_in() {
            self.tuning.near_max
        } else {
            self.tuning.far
        };
        sim.set_link_max_message_latency(self.name(a), self.name(b), longest);
    }

    /// Undoes the faults that have expired by `now_ms`, and injects the next one if it is due.
    pub(crate) fn step(&mut self, sim: &mut Sim<'_>, now_ms: u64) {
        self.undo_expired(sim, now_ms);
        if now_ms >= self.next_ms {
            self.next_ms = now_ms + self.random.u64(PAUSE_MS);
            self.inject(sim, now_ms);
        }
    }

    /// Like [`Self::step`], but the only faults are a leader that is killed and one that hangs, by turns.
    pub(crate) fn fail_over(&mut self, sim: &mut Sim<'_>, now_ms: u64) {
        self.undo_expired(sim, now_ms);
        let Some(at) = self.leader(CellId::HOME).filter(|_| now_ms >= self.next_ms) else {
            return;
        };
        self.next_ms = now_ms + 2 * LASTS_MS.end;
        let kind =
            [Kind::Crash, Kind::Hold][usize::from(self.counts.values().sum::<u64>() % 2 == 1)];
        *self.counts.entry(kind).or_default() += 1;
        if kind == Kind::Hold {
            return self.hold(sim, at, now_ms + LASTS_MS.end);
        }
        self.crash(sim, at, End::Kill);
        self.active.push((now_ms + LASTS_MS.end, Undo::Start(at)));
    }

    fn undo_expired(&mut self, sim: &mut Sim<'_>, now_ms: u64) {
        let (over, active) = std::mem::take(&mut self.active)
            .into_iter()
            .partition(|(until, _)| *until <= now_ms);
        self.active = active;
        for (_, undo) in over {
            self.undo(sim, undo);
        }
    }

    /// Injects faults only while the operator of `machines` allows it, and takes down the voters that have stopped.
    pub(crate) fn step_recovery(&mut self, machines: &Machines, sim: &mut Sim<'_>, now_ms: u64) {
        if !self.sites.iter().any(|it| it.node == machines.spare.node) {
            self.sites.push(Arc::clone(&machines.spare));
            self.set_latencies(sim);
        }
        match machines.has_faults.load(Ordering::Relaxed) {
            true => self.step(sim, now_ms),
            false => self.heal(sim),
        }
        self.take_down_stopped(sim);
    }

    /// Injects and ends faults as the workload of the model orders. One that it does not end in time ends by itself.
    pub(crate) fn obey(&mut self, orders: Vec<Order>, sim: &mut Sim<'_>, now_ms: u64) {
        self.undo_expired(sim, now_ms);
        for (fault, answer) in orders {
            let time = now_ms..now_ms + LASTS_MS.end;
            let has_begun = fault.is_some_and(|(kind, at)| self.inject_at(sim, kind, at, time));
            if fault.is_none() {
                self.heal(sim);
            }
            // The workload has ended if nobody waits.
            let _ = answer.send(has_begun);
        }
        self.take_down_stopped(sim);
    }

    fn take_down_stopped(&self, sim: &mut Sim<'_>) {
        for (at, site) in self.sites.iter().enumerate() {
            if *site.power.borrow() == Power::Stopped {
                self.crash(sim, at, End::Stop);
                site.power.send_replace(Power::Off);
                sim.bounce(self.name(at));
            }
        }
    }

    /// Undoes everything.
    pub(crate) fn heal(&mut self, sim: &mut Sim<'_>) {
        for (_, undo) in std::mem::take(&mut self.active) {
            self.undo(sim, undo);
        }
    }

    fn inject(&mut self, sim: &mut Sim<'_>, now_ms: u64) {
        let kinds = kinds_of(self.sites[0].layout, self.has_leases);
        let mut kind = kinds[self.random.usize(..kinds.len())];
        if kind == Kind::Crash {
            kind = match self
                .disk_faults
                .get(self.disk_random.usize(..=self.disk_faults.len()))
            {
                Some(DiskFault::Power) => Kind::PowerLoss,
                Some(DiskFault::Full) => Kind::FullDisk,
                Some(DiskFault::Broken) => Kind::BrokenDisk,
                None => Kind::Crash,
            };
        }
        let until = now_ms + self.random.u64(LASTS_MS);
        let at = self.victim();
        let has_begun = self.inject_at(sim, kind, at, now_ms..until);
        // A wrong clock does most harm at a start or an election.
        if has_begun && kind != Kind::ClockJump && self.clock_random.u32(..4) == 0 {
            self.jump_clock(at);
            *self.counts.entry(Kind::ClockJump).or_default() += 1;
        }
    }

    /// Injects a fault at a node, unless it does not fit the faults that still last.
    fn inject_at(&mut self, sim: &mut Sim<'_>, kind: Kind, at: usize, time: Range<u64>) -> bool {
        let (now_ms, until) = (time.start, time.end);
        let is_network = matches!(
            kind,
            Kind::Cut
                | Kind::CutOneWay
                | Kind::Isolation
                | Kind::Hold
                | Kind::Glitch
                | Kind::SlowLink
                | Kind::CutCell
                | Kind::CutParent
                | Kind::HoldReplica
                | Kind::CutWithReplicas
        );
        if is_network && (self.touches_network() || self.sites.len() < 2) {
            return false;
        }
        let mut to = self.random.usize(..self.sites.len().max(2) - 1);
        to += usize::from(to >= at);
        match kind {
            Kind::Crash | Kind::PowerLoss | Kind::FullDisk | Kind::BrokenDisk
                if !self.may_crash(at) =>
            {
                return false;
            }
            Kind::Crash | Kind::PowerLoss => {
                self.note(&format!("{kind:?} of {}", self.name(at)));
                let end = if kind == Kind::Crash {
                    End::Kill
                } else {
                    self.power_loss()
                };
                self.crash(sim, at, end);
                self.active.push((until, Undo::Start(at)));
            }
            Kind::FullDisk => {
                self.trouble(at, Trouble::Full);
                // Free the space halfway, so that a node that survived runs for a while before it is killed.
                self.active
                    .push((now_ms.midpoint(until), Undo::FreeSpace(at)));
                self.active.push((until, Undo::Restart(at, End::Kill)));
            }
            Kind::BrokenDisk => {
                self.trouble(at, Trouble::Broken);
                let end = self.power_loss();
                self.active.push((until, Undo::Restart(at, end)));
            }
            Kind::PowerFailure => self.fail_power(sim, None, now_ms),
            Kind::CellFailure => self.fail_power(sim, Some(cell_of(self.sites[at].node)), now_ms),
            Kind::CutCell => {
                let cell = Some(cell_of(self.sites[at].node));
                self.cut_from_voters(sim, until, |site| site.votes_in() == cell);
            }
            Kind::CutParent => {
                let parent = format!("replica-{}", self.random.u32(1..=2));
                self.cut_from_voters(sim, until, |site| site.name == parent);
            }
            Kind::HoldReplica => {
                let replicas =
                    (0..self.sites.len()).filter(|it| self.sites[*it].votes_in().is_none());
                let replicas = Vec::from_iter(replicas);
                let replica = self.random.choice(replicas).expect("there are replicas");
                self.hold(sim, replica, until);
            }
            Kind::CutWithReplicas => {
                let node = self.sites[at].node;
                self.cut_from_voters(sim, until, |it| it.node == node || it.votes_in().is_none());
            }
            Kind::BrokenConnections => {
                self.note("new connections break");
                for site in &self.sites {
                    site.connector.break_connections(Some(self.random.fork()));
                }
                self.active.push((until, Undo::KeepConnections));
            }
            Kind::Cut | Kind::Glitch => {
                self.note(&format!("{kind:?} {} and {}", self.name(at), self.name(to)));
                sim.partition(self.name(at), self.name(to));
                let until = if kind == Kind::Glitch {
                    now_ms + 100
                } else {
                    until
                };
                self.active.push((until, Undo::Repair(vec![(at, to)])));
            }
            Kind::CutOneWay => {
                self.note(&format!("cut {} to {}", self.name(at), self.name(to)));
                sim.partition_oneway(self.name(at), self.name(to));
                self.active.push((until, Undo::RepairOneWay(at, to)));
            }
            Kind::Isolation => {
                self.note(&format!("isolate {}", self.name(at)));
                let links = self.links_of(at);
                for (a, b) in &links {
                    sim.partition(self.name(*a), self.name(*b));
                }
                self.active.push((until, Undo::Repair(links)));
            }
            Kind::Hold => self.hold(sim, at, until),
            Kind::SlowLink => {
                self.note(&format!("long way {} to {}", self.name(at), self.name(to)));
                sim.set_link_max_message_latency(self.name(at), self.name(to), SLOW_LINK);
                self.active.push((until, Undo::ResetLatency(at, to)));
            }
            Kind::SlowDisk => {
                self.note(&format!("slow disk {}", self.name(at)));
                lock(&self.sites[at].health).flush_max = SLOW_FLUSH;
                self.active.push((until, Undo::SpeedUp(at)));
            }
            Kind::ClockJump => self.jump_clock(at),
        }
        *self.counts.entry(kind).or_default() += 1;
        true
    }

    /// Skews a node's wall clock. Usually also corrects the clocks of the other voters of its cell.
    fn jump_clock(&mut self, at: usize) {
        let most = SKEWS_MAX_MS[self.clock_random.usize(..SKEWS_MAX_MS.len())];
        let (ahead, is_alone) = (
            self.clock_random.i64(-most..=most),
            self.clock_random.u32(..8) > 0,
        );
        self.note(&format!(
            "clock of {}: {ahead} ms, alone: {is_alone}",
            self.name(at)
        ));
        let site = &self.sites[at];
        let voters = self
            .sites
            .iter()
            .filter(|it| it.votes_in().is_some() && it.votes_in() == site.votes_in());
        for voter in voters.clone().filter(|_| is_alone) {
            voter.ahead_ms.store(0, Ordering::Relaxed);
        }
        site.ahead_ms.store(ahead, Ordering::Relaxed);
        let wrong = voters.filter(|it| it.ahead_ms.load(Ordering::Relaxed) != 0);
        if wrong.count() > site.layout.minority() {
            site.time.was_majority_wrong.store(true, Ordering::Relaxed);
        }
    }

    fn hold(&mut self, sim: &Sim<'_>, at: usize, until: u64) {
        self.note(&format!("hold {}", self.name(at)));
        let links = self.links_of(at);
        for (a, b) in &links {
            sim.hold(self.name(*a), self.name(*b));
        }
        self.active.push((until, Undo::Release(links)));
    }

    fn trouble(&mut self, at: usize, trouble: Trouble) {
        let changes = self.disk_random.u32(..=CHANGES_MAX);
        self.note(&format!(
            "disk of {}: {trouble:?} after {changes} changes",
            self.name(at)
        ));
        lock(&self.sites[at].health).trouble = Some((trouble, changes));
    }

    fn power_loss(&mut self) -> End {
        match self.disk_faults.contains(&DiskFault::Power) {
            true => End::Power(self.disk_random.fork()),
            false => End::Kill,
        }
    }

    /// Crashes all nodes, or all voters of one cell.
    fn fail_power(&mut self, sim: &mut Sim<'_>, cell: Option<CellId>, now_ms: u64) {
        self.note(&format!("the power fails: {cell:?}"));
        for at in 0..self.sites.len() {
            if !self.is_down(at) && (cell.is_none() || self.sites[at].votes_in() == cell) {
                let end = self.power_loss();
                self.crash(sim, at, end);
                let until = now_ms + self.random.u64(LASTS_MS);
                self.active.push((until, Undo::Start(at)));
            }
        }
    }

    /// Cuts the links between some nodes and all other voters. Replicas still reach them.
    fn cut_from_voters(&mut self, sim: &Sim<'_>, until: u64, is_cut: impl Fn(&Site) -> bool) {
        let cut = (0..self.sites.len()).filter(|at| is_cut(&self.sites[*at]));
        let cut = cut.inspect(|at| self.note(&format!("cut off {}", self.name(*at))));
        let mut links: Vec<_> = cut.flat_map(|at| self.links_of(at)).collect();
        links.retain(|(_, to)| self.sites[*to].votes_in().is_some() && !is_cut(&self.sites[*to]));
        for (a, b) in &links {
            sim.partition(self.name(*a), self.name(*b));
        }
        self.active.push((until, Undo::Repair(links)));
    }

    fn leader(&self, cell: CellId) -> Option<usize> {
        let name = self.sites[0].monitor.leader(cell)?;
        self.sites.iter().position(|site| site.name == name)
    }

    /// Chooses the target of a fault: a leader half of the time, or else any node.
    fn victim(&mut self) -> usize {
        let cell = match self.sites[0].layout.cells {
            1 => CellId::HOME,
            _ => cell_of(self.sites[self.random.usize(..self.sites.len())].node),
        };
        match self.leader(cell) {
            Some(leader) if self.random.bool() => leader,
            _ => self.random.usize(..self.sites.len()),
        }
    }

    fn undo(&self, sim: &mut Sim<'_>, undo: Undo) {
        match undo {
            Undo::FreeSpace(at) => {
                self.note(&format!("room on {}", self.name(at)));
                lock(&self.sites[at].health).trouble = None;
            }
            Undo::Restart(at, end) => {
                self.crash(sim, at, end);
                self.undo(sim, Undo::Start(at));
            }
            Undo::Start(at) => {
                self.note(&format!("start {}", self.name(at)));
                sim.bounce(self.name(at));
            }
            Undo::Repair(links) => {
                self.note("repair");
                for (a, b) in links {
                    sim.repair(self.name(a), self.name(b));
                }
            }
            Undo::RepairOneWay(from, to) => {
                self.note("repair");
                sim.repair_oneway(self.name(from), self.name(to));
            }
            Undo::Release(links) => {
                self.note("release");
                for (a, b) in links {
                    sim.release(self.name(a), self.name(b));
                }
            }
            Undo::ResetLatency(a, b) => {
                self.note("short way");
                self.set_latency(sim, a, b);
            }
            Undo::KeepConnections => {
                self.note("new connections last");
                for site in &self.sites {
                    site.connector.break_connections(None);
                }
            }
            Undo::SpeedUp(at) => {
                self.note("quick disk");
                lock(&self.sites[at].health).flush_max = self.tuning.flush_max;
            }
        }
    }

    /// Crashes a node. Writes that it makes while its tasks are dropped do not reach the disk.
    fn crash(&self, sim: &mut Sim<'_>, at: usize, end: End) {
        let site = &self.sites[at];
        let mut folders = lock(&site.folders);
        folders.crash(end).expect("a folder that can be copied");
        sim.crash(self.name(at));
        self.scheduler.settle();
        folders
            .remove_previous()
            .expect("a folder that can be removed");
        site.monitor.crashed(&site.name);
        let mut health = lock(&site.health);
        (health.trouble, health.has_refused) = (None, false);
    }

    fn may_crash(&self, at: usize) -> bool {
        let cell = self.sites[at].votes_in();
        let is_voter = |at: usize| cell.is_some() && self.sites[at].votes_in() == cell;
        let down = (0..self.sites.len()).filter(|at| is_voter(*at) && self.is_down(*at));
        // The only voter of a cell may crash too.
        let survivable = self.sites[at].layout.minority().max(1);
        !self.is_down(at) && (!is_voter(at) || down.count() < survivable)
    }

    fn is_down(&self, at: usize) -> bool {
        let mut undos = self.active.iter();
        undos.any(
            |(_, undo)| matches!(undo, Undo::Start(down) | Undo::Restart(down, _) if *down == at),
        )
    }

    fn touches_network(&self) -> bool {
        let mut undos = self.active.iter();
        undos.any(|(_, undo)| {
            !matches!(
                undo,
                Undo::Start(_)
                    | Undo::FreeSpace(_)
                    | Undo::Restart(..)
                    | Undo::SpeedUp(_)
                    | Undo::KeepConnections
            )
        })
    }

    fn links_of(&self, at: usize) -> Vec<(usize, usize)> {
        let others = (0..self.sites.len()).filter(|other| *other != at);
        others.map(|other| (at, other)).collect()
    }

    fn name(&self, at: usize) -> &str {
        &self.sites[at].name
    }

    fn note(&self, what: &str) {
        self.sites[0].monitor.note(what);
    }
}
