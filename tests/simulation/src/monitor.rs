//! Checks invariants on the status that each node reports.
//!
//! - A term of a cell has one leader.
//! - No two cells serve one database, or one name ([`owners`]).
//! - A voter that was replaced, or runs on an old disk, does not serve.
//! - One sequence number of a database has one checksum on all nodes.
//! - A node has applied no more than it knows to be committed.
//! - Until a node restarts, neither the state that its readers see nor its term goes back.
//!
//! The first violation is recorded with its time, and ends the run.

mod owners;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidemark_cells::Names;
use tidemark_protocol::node::{DatabaseStatus, NodeStatus, Role};
use tidemark_protocol::{CellId, DatabaseId, Epoch, NodeId, Position, Seq, StateChecksum, Term};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::owners::{Owners, owned};
use crate::layout::{Layout, cell_of};
use crate::world::time::Time;

/// A database's UUID. A catalogue also needs its cell.
type Key = (DatabaseId, Option<CellId>);

fn key(node: &NodeStatus, database: &DatabaseStatus) -> Key {
    let is_catalogue = database.uuid == DatabaseId::CATALOGUE;
    (database.uuid, is_catalogue.then(|| cell_of(node.node)))
}

/// Collects the nodes' status reports, and checks invariants on them.
#[derive(Debug)]
pub(crate) struct Monitor {
    time: Arc<Time>,
    seen: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    violation: Option<String>,
    /// The leader of each term.
    leaders: BTreeMap<(CellId, Term), NodeId>,
    /// Whether any copy may be dropped and fetched anew.
    drops_copies: bool,
    /// The highest cell that has joined.
    joined: u32,
    owners: Owners,
    /// The hosts of replaced or outdated voters. Their terms and states are not compared with the cell's.
    old: BTreeSet<String>,
    /// For each UUID, how often a client has turned its database's replication off and on.
    refetched: BTreeMap<String, usize>,
    /// For each replica and database, how often its copy has gone back.
    went_back: BTreeMap<(String, DatabaseId), usize>,
    /// Whether the clients have ended.
    is_resting: bool,
    /// The checksum of each state.
    states: HashMap<(Key, Epoch, Seq), StateChecksum>,
    /// Each node's latest status since its last restart.
    last: BTreeMap<String, NodeStatus>,
    /// The hosts whose disk has failed a write since their last restart.
    refused: BTreeSet<String>,
    /// A hash of all events, equal for every run of a seed.
    trace: u64,
    looks: u64,
}

impl Monitor {
    pub(crate) fn new(time: Arc<Time>, drops_copies: bool) -> Self {
        Self {
            time,
            seen: Mutex::new(State {
                drops_copies,
                ..State::default()
            }),
        }
    }

    pub(crate) fn time(&self) -> &Time {
        &self.time
    }

    /// Records and checks a node's status report.
    pub(crate) fn record_status(&self, host: &str, status: NodeStatus) {
        let mut seen = self.lock();
        seen.looks += 1;
        let line = format!("{} {host} {status:?}\n", self.time.ms());
        seen.trace(&line);
        if seen.old.contains(host) {
            if status.leading {
                seen.violate(format!("{} ms: the old {host} serves", self.time.ms()));
            }
            return;
        }
        if let Err(violation) = seen.check(host, &status) {
            seen.violate(format!("{} ms: {host}: {violation}", self.time.ms()));
        }
        seen.last.insert(host.to_owned(), status);
        let State { owners, last, .. } = &mut *seen;
        if let Err(violation) = owners.check(last, self.time.ms()) {
            seen.violate(format!("{} ms: {violation}", self.time.ms()));
        }
    }

    /// Records that a host's disk has failed a write. Until it restarts, its node may close copies.
    pub(crate) fn disk_refused(&self, host: &str) {
        self.lock().refused.insert(host.to_owned());
    }

    pub(crate) fn set_old(&self, host: &str, is_old: bool) {
        match is_old {
            true => self.lock().old.insert(host.to_owned()),
            false => self.lock().old.remove(host),
        };
    }

    /// Replicas will drop their copies of this database, and fetch new ones.
    pub(crate) fn expect_new_copies(&self, uuid: &str) {
        *self.lock().refetched.entry(uuid.to_owned()).or_default() += 1;
    }

    pub(crate) fn saw_cell(&self, cell: CellId) {
        let mut seen = self.lock();
        seen.joined = seen.joined.max(cell.0);
    }

    /// Whether all cells with a lower number have joined.
    pub(crate) fn may_join(&self, cell: CellId) -> bool {
        cell.0 <= self.lock().joined + 1
    }

    /// Whether leaders should report their [`Names`].
    pub(crate) fn is_resting(&self) -> bool {
        self.lock().is_resting
    }

    pub(crate) fn saw_names(&self, cell: CellId, names: Names) {
        self.lock().owners.names.insert(cell, names);
    }

    /// See [`Owners::check_at_rest`].
    pub(crate) fn check_at_rest(&self, layout: Layout) -> Result<(), String> {
        let mut seen = self.lock();
        seen.is_resting = true;
        seen.owners.check_at_rest(&seen.last, layout.cells)
    }

    pub(crate) fn moves(&self) -> u64 {
        self.lock().owners.moves
    }

    /// Logs an event, and adds it to the trace hash.
    pub(crate) fn note(&self, what: &str) {
        let line = format!("{} {what}\n", self.time.ms());
        tracing::info!(target: "simulation", ms = self.time.ms(), "{what}");
        self.lock().trace(&line);
    }

    /// Clears the per-process state of a host that has crashed.
    pub(crate) fn crashed(&self, host: &str) {
        let mut seen = self.lock();
        seen.last.remove(host);
        seen.refused.remove(host);
    }

    /// Records a violation that was found outside the monitor.
    pub(crate) fn violate(&self, violation: &str) {
        let violation = format!("{} ms: {violation}", self.time.ms());
        self.lock().violate(violation);
    }

    pub(crate) fn violation(&self) -> Option<String> {
        self.lock().violation.clone()
    }

    /// The latest status of each running node.
    pub(crate) fn last(&self) -> BTreeMap<String, NodeStatus> {
        self.lock().last.clone()
    }

    /// The host that reports itself as the cell's leader in the highest term, if any.
    pub(crate) fn leader(&self, cell: CellId) -> Option<String> {
        let seen = self.lock();
        let leading = seen
            .last
            .iter()
            .filter(|(_, status)| status.leading && cell_of(status.node) == cell);
        let newest = leading.max_by_key(|(_, status)| status.term);
        newest.map(|(host, _)| host.clone())
    }

    /// The hash of all events so far.
    pub(crate) fn trace(&self) -> u64 {
        self.lock().trace
    }

    /// Terms that had a leader.
    pub(crate) fn terms(&self) -> usize {
        self.lock().leaders.len()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn trace(&mut self, line: &str) {
        self.trace = xxh3_64_with_seed(line.as_bytes(), self.trace);
    }

    fn violate(&mut self, violation: String) {
        self.violation.get_or_insert(violation);
    }

    fn check(&mut self, host: &str, status: &NodeStatus) -> Result<(), String> {
        if status.leading {
            let leader = *self
                .leaders
                .entry((cell_of(status.node), status.term))
                .or_insert(status.node);
            if leader != status.node {
                let (term, node) = (status.term, status.node);
                return Err(format!("term {term} is led by {leader} and by {node}"));
            }
        }
        if let Some(cell) = &status.cell
            && cell.applied > cell.committed
        {
            let (applied, committed) = (cell.applied, cell.committed);
            return Err(format!("applied {applied:?}, committed {committed:?}"));
        }
        for database in &status.databases {
            let Position {
                epoch,
                seq,
                checksum,
            } = database.position;
            let id = database.uuid;
            let known = self
                .states
                .get(&(key(status, database), epoch, seq))
                .copied();
            match known {
                Some(known) if known != checksum => {
                    return Err(format!(
                        "database {id} has checksum {checksum} at {seq}, elsewhere {known}"
                    ));
                }
                Some(_) => {}
                None => {
                    self.states
                        .insert((key(status, database), epoch, seq), checksum);
                }
            }
        }
        let Some(before) = self.last.get(host) else {
            return Ok(());
        };
        if status.term < before.term {
            return Err(format!("term {} after {}", status.term, before.term));
        }
        for old in &before.databases {
            let new = status.databases.iter().find(|new| new.uuid == old.uuid);
            // A copy that was dropped, or closed after a disk error, appears empty.
            let may_be_empty = self.drops_copies || self.refused.contains(host);
            let is_fetched_anew =
                |it: &&DatabaseStatus| may_be_empty && it.position.seq == Seq::ZERO;
            // A copy at no known position serves nothing until the log repairs it, and reports its last checkpoint. Before it was
            // opened, it reported the manifest's position, which a synced WAL may have taken further.
            let is_unidentified = |it: &&DatabaseStatus| {
                (it.damaged.as_ref()).is_some_and(|why| why.contains("at no known position"))
            };
            if let Some(new) = new.filter(|it| !is_fetched_anew(it) && !is_unidentified(it))
                && !new.position.reached(&old.position)
            {
                let (id, new, old) = (old.uuid, new.position, old.position);
                // A refetched copy starts empty, and may then pass through all states that the feed has. The clients' checks would
                // catch a read of the empty state, or of one that is older than the read has asked for.
                let drops = self.refetched.get(&id.to_string()).copied().unwrap_or(0);
                let went_back = self.went_back.entry((host.to_owned(), id)).or_default();
                *went_back += 1;
                if status.role != Role::Replica || *went_back > drops {
                    return Err(format!("database {id} is at {new} after {old}"));
                }
            }
        }
        Ok(())
    }
}

/// Whether all nodes have converged: each copy is at its leader's position, and nodes that should hold all databases do.
pub(crate) fn agree(last: &BTreeMap<String, NodeStatus>, layout: Layout) -> bool {
    let state = |database: &DatabaseStatus| (database.uuid, database.position);
    let states = |status: &NodeStatus| Vec::from_iter(status.databases.iter().map(state));
    let owned = Vec::from_iter(owned(last).into_iter().map(|(_, it)| state(it)));
    let agrees = |(host, status): (&String, &NodeStatus)| {
        let leads = |it: &&NodeStatus| it.leading && cell_of(it.node) == cell_of(status.node);
        last.values().find(leads).is_some_and(|leader| {
            let (ours, theirs) = (states(status), states(leader));
            let has_all = !layout.holds_all(host) || theirs.iter().all(|it| ours.contains(it));
            let is_current = |it| theirs.contains(it) || owned.contains(it);
            has_all && !theirs.is_empty() && ours.iter().all(is_current)
        })
    };
    last.len() == layout.hosts().len() && last.iter().all(agrees)
}
