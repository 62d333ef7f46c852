//! Rejects a write before it is proposed, unless the leader and a majority have disk space for it.
//!
//! Raft commits in order, so an entry that no majority can store would block all later ones, even a deletion that frees space. The
//! leader therefore keeps a safety margin ([`Space`]). As the disks fill, it first rejects writes that grow a database, and much
//! later other writes. Catalogue writes are never rejected.
//!
//! The leader estimates each voter's free space as its last report, minus the accepted writes that were not yet applied at that time.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tidemark_consensus::{Consensus, LogIndex, MemberStatus};
use tidemark_engine::{Admission, Growth, UsedPages};
use tidemark_host::Space;
use tidemark_protocol::cell::VoterFreeSpace;
use tidemark_protocol::connection_state::TokenTag;
use tidemark_protocol::{Failure, LocalId, NodeId};
use tokio::sync::watch;
use tokio::time::timeout;

use super::context::PipelineContext;
use super::size_limit::{self, Limit};
use crate::failures::full;

/// How many copies of a transaction are briefly on disk: in the Raft log, in the WAL, and in the database or a temporary file.
const WRITE_AMPLIFICATION: u64 = 3;
/// The leader checks its free disk space again after admitting this many bytes.
const CHECK_EVERY_BYTES: u64 = 256 << 10;
/// A follower that has been silent for longer does not count toward a majority.
const SILENT_MAX: Duration = Duration::from_secs(2);
/// How long to wait for fresh disk reports: enough for a running probe and the next one.
const PROBES_TIMEOUT: Duration = Duration::from_secs(3);
/// The free space, in safety margins, that followers need before a nearly full leader transfers leadership. A smaller difference is
/// normal between equal disks, and the successor would soon be full too.
const HANDOVER_MARGINS: u64 = 5;
/// Replaces `HANDOVER_MARGINS` if another program has filled the leader's disk.
const URGENT_MARGINS: u64 = 2;
/// The retry delay suggested to clients while the leader awaits new disk reports.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The leader's accounting of free disk space on the voters of its cell.
#[derive(Debug)]
pub(crate) struct DiskAccounting {
    node: NodeId,
    /// The bytes of all transactions that were admitted, and of those among them that are applied or discarded.
    admitted: AtomicU64,
    settled: AtomicU64,
    /// `admitted` may grow to this value before free space must be checked again.
    checked: AtomicU64,
    reports: Mutex<BTreeMap<NodeId, Report>>,
    /// The number of probes requested. `probes_done` is the value that it had when the last finished probe began.
    pub(crate) probes_wanted: watch::Sender<u64>,
    pub(crate) probes_done: watch::Sender<u64>,
    refusals: Counter,
}

#[derive(Clone, Copy, Debug)]
struct Report {
    node: NodeId,
    room: VoterFreeSpace,
    /// [`DiskAccounting::settled`] before the disk was measured.
    settled: u64,
}

impl Report {
    fn room(self, grows: bool) -> u64 {
        match grows {
            true => self.room.for_growth,
            false => self.room.for_changes,
        }
    }

    /// Returns the room that is left once `admitted` is written, or `None` if that does not fit.
    fn left(self, grows: bool, admitted: u64) -> Option<u64> {
        let spent = WRITE_AMPLIFICATION * admitted.saturating_sub(self.settled);
        self.room(grows).checked_sub(spent)
    }
}

pub(crate) fn room_of(space: Space) -> VoterFreeSpace {
    VoterFreeSpace {
        for_growth: space.free_for_growth(),
        for_changes: space.free_for_writes(),
    }
}

impl DiskAccounting {
    pub(super) fn new(node: NodeId, refusals: Counter) -> Self {
        Self {
            node,
            admitted: AtomicU64::new(0),
            settled: AtomicU64::new(0),
            checked: AtomicU64::new(0),
            reports: Mutex::default(),
            probes_wanted: watch::Sender::new(0),
            probes_done: watch::Sender::new(0),
            refusals,
        }
    }

    /// Call before probing a member. Pass the returned callback the reported free space, which is `None` before version 0.3.0.
    pub(crate) fn begin_probe(&self, node: NodeId) -> impl FnOnce(Option<VoterFreeSpace>) {
        let settled = self.settled.load(Relaxed);
        move |room| {
            let room = room.unwrap_or(room_of(Space::UNKNOWN));
            let report = Report {
                node,
                room,
                settled,
            };
            self.reports.lock().insert(node, report);
            self.checked.store(0, Relaxed);
        }
    }

    /// Probes the followers for their free space, and waits until they have reported or failed to.
    pub(crate) async fn refresh(&self) {
        let (mut done, wanted) = (self.probes_done.subscribe(), self.ask_for_probe());
        // After a timeout, the older reports are used.
        let _ = timeout(PROBES_TIMEOUT, done.wait_for(|done| *done >= wanted)).await;
    }

    fn ask_for_probe(&self) -> u64 {
        self.probes_wanted.send_modify(|wanted| *wanted += 1);
        *self.probes_wanted.borrow()
    }

    /// Returns the disk reports of the other responsive voters, the best first, and the size of a majority.
    fn followers(&self, consensus: &Consensus, grows: bool) -> (Vec<Report>, usize) {
        let mut voters = consensus.members().members;
        voters.retain(|member| member.voter);
        let majority = voters.len() / 2 + 1;
        voters.retain(|it| it.node != self.node && it.silent.is_some_and(|it| it < SILENT_MAX));
        let purged = consensus.metrics().purged;
        (self.rank_followers(voters, purged, grows), majority)
    }

    /// Sorts followers by free space, largest first. Those that need a Raft snapshot come last: they cannot acknowledge writes until
    /// they have installed it, and it may not fit.
    fn rank_followers(
        &self,
        mut voters: Vec<MemberStatus>,
        purged: Option<LogIndex>,
        grows: bool,
    ) -> Vec<Report> {
        let reports = self.reports.lock();
        let report = |node| {
            reports.get(&node).copied().unwrap_or(Report {
                node,
                room: room_of(Space::UNKNOWN),
                settled: 0,
            })
        };
        voters.sort_by_key(|it| (it.matched < purged, Reverse(report(it.node).room(grows))));
        Vec::from_iter(voters.iter().map(|it| report(it.node)))
    }

    /// Whether another program has filled the disk: free space is far below the level at which this node stops writing temporary
    /// files. Pending transactions are not counted, because they would use the same space on any leader.
    pub(crate) fn is_filled_externally(consensus: &Consensus) -> bool {
        let own = consensus.present_disk_space();
        own.free < own.kept_from_temporary_files() / 4
    }

    /// Returns a follower that should lead, because this node's disk is nearly full and a majority of others has plenty.
    pub(crate) fn better_leader(
        &self,
        consensus: &Consensus,
        own: Space,
        may_lead: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let (followers, majority) = self.followers(consensus, true);
        let margins = match Self::is_filled_externally(consensus) {
            true => URGENT_MARGINS,
            false => HANDOVER_MARGINS,
        };
        self.choose_leader(followers, majority, own, margins, may_lead)
    }

    /// Decides for [`Self::better_leader`]. A follower that may not lead still counts toward the majority.
    fn choose_leader(
        &self,
        followers: Vec<Report>,
        majority: usize,
        own: Space,
        margins: u64,
        may_lead: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let with_plenty = self.with_free_space(followers, margins * own.margin());
        let is_better = own.free_for_growth() < own.margin() && with_plenty.len() >= majority;
        let best = with_plenty.iter().find(|it| may_lead(it.node))?;
        is_better.then_some(best.node)
    }

    /// Keeps the followers that have more than `bytes` free for growth after storing all admitted transactions.
    fn with_free_space(&self, mut followers: Vec<Report>, bytes: u64) -> Vec<Report> {
        let admitted = self.admitted.load(Relaxed);
        followers.retain(|it| {
            it.room != room_of(Space::UNKNOWN) && it.left(true, admitted) > Some(bytes)
        });
        followers
    }

    /// Returns the disk reports of this node and of the best followers that complete a majority, and this node's disk space.
    fn majority_reports(&self, consensus: &Consensus, grows: bool) -> (Vec<Report>, Space) {
        let (settled, space) = (self.settled.load(Relaxed), consensus.disk_space());
        // Too few responsive followers are no error here: Raft refuses the write without a majority.
        let (mut needed, majority) = self.followers(consensus, grows);
        needed.truncate(majority - 1);
        needed.push(Report {
            node: self.node,
            room: room_of(space),
            settled,
        });
        (needed, space)
    }

    /// Whether a further write of this size fits, if it may use the margin.
    pub(crate) fn fits(&self, consensus: &Consensus, bytes: u64) -> bool {
        let admitted = self.admitted.load(Relaxed) + bytes;
        let (needed, _) = self.majority_reports(consensus, false);
        needed.iter().all(|it| it.left(false, admitted).is_some())
    }

    /// Fails unless the disks have space for a file of this size that is copied without going through the Raft log.
    pub(crate) fn check_copy(&self, consensus: &Consensus, bytes: u64) -> Result<(), Failure> {
        self.check(consensus, bytes.div_ceil(WRITE_AMPLIFICATION), true)
    }

    /// Fails unless all admitted transactions fit on the disks. `bytes` is the size of the one being checked.
    pub(crate) fn check(
        &self,
        consensus: &Consensus,
        bytes: u64,
        grows: bool,
    ) -> Result<(), Failure> {
        let (needed, space) = self.majority_reports(consensus, grows);
        let admitted = self.admitted.load(Relaxed);
        if let Some(full) = needed
            .iter()
            .find(|it| it.room(grows) < WRITE_AMPLIFICATION * bytes)
        {
            if full.node == self.node
                && Self::is_filled_externally(consensus)
                && self.better_leader(consensus, space, |_| true).is_some()
            {
                let text =
                    "the leader's disk is full, and another voter is about to lead; try again";
                return Err(Failure::unavailable(text).retry_after(RETRY_DELAY));
            }
            self.refusals.inc();
            return Err(full_disk(
                full.node,
                full.room(grows),
                WRITE_AMPLIFICATION * bytes,
            ));
        }
        let is_half_spent = |it: &Report| it.left(grows, admitted) < Some(it.room(grows) / 2);
        if needed.iter().any(is_half_spent) {
            self.ask_for_probe();
        }
        if needed.iter().any(|it| it.left(grows, admitted).is_none()) {
            let text = "the voters' disks are nearly full, and earlier writes have yet to reach them; try again";
            return Err(Failure::overloaded(text).retry_after(RETRY_DELAY));
        }
        let left = needed.iter().map(|it| it.left(true, admitted)).min();
        let unchecked = (left.flatten().unwrap_or(0) / WRITE_AMPLIFICATION).min(CHECK_EVERY_BYTES);
        self.checked.store(admitted + unchecked, Relaxed);
        Ok(())
    }
}

/// Admits the transactions of one database, and counts them until they are applied.
#[derive(Debug)]
pub(crate) struct DatabaseAdmission {
    context: Arc<PipelineContext>,
    database: LocalId,
    unsettled: AtomicU64,
}

impl DatabaseAdmission {
    pub(crate) fn new(context: Arc<PipelineContext>, database: LocalId) -> Self {
        let unsettled = AtomicU64::new(0);
        Self {
            context,
            database,
            unsettled,
        }
    }

    fn limit(&self) -> Option<Limit> {
        let catalogue = self.context.catalogue.read();
        let own = catalogue
            .as_ref()
            .and_then(|it| it.get(self.database)?.size_limit);
        let (bytes, setting) = match own {
            Some(own) => (own, "its size limit"),
            None => (self.context.database_bytes_max?, "--database-size"),
        };
        Some(Limit { bytes, setting })
    }

    /// Reserves disk space for a transaction, until it is applied or discarded, or `self` is dropped.
    pub(crate) fn reserve_space(&self, bytes: usize, grows: bool) -> Result<(), Failure> {
        let (room, bytes) = (&self.context.disk_room, bytes as u64);
        if room.admitted.fetch_add(bytes, Relaxed) + bytes > room.checked.load(Relaxed)
            && let Some(consensus) = self.context.consensus.get()
            && let Err(refusal) = room.check(consensus, bytes, grows)
        {
            room.admitted.fetch_sub(bytes, Relaxed);
            return Err(refusal);
        }
        self.unsettled.fetch_add(bytes, Relaxed);
        Ok(())
    }

    /// Releases reserved disk space, except for the `pending_bytes` that still await their commit.
    pub(super) fn settle(&self, pending_bytes: usize) {
        let pending = pending_bytes as u64;
        let before = self.unsettled.fetch_min(pending, Relaxed);
        if before > pending {
            let settled = &self.context.disk_room.settled;
            settled.fetch_add(before - pending, Relaxed);
        }
    }
}

impl Drop for DatabaseAdmission {
    fn drop(&mut self) {
        self.settle(0);
    }
}

impl Admission for DatabaseAdmission {
    fn has_drop_protection(&self) -> bool {
        let catalogue = self.context.catalogue.read();
        let entry = catalogue.as_ref().and_then(|it| it.get(self.database));
        entry.is_some_and(|it| it.attributes.restrictions.has_drop_protection())
    }

    fn has_foreign_keys_off(&self, token: TokenTag) -> bool {
        let now_ms = self.context.environment.clock.unix_ms();
        let catalogue = self.context.catalogue.read();
        let entry = catalogue.as_ref().and_then(|it| it.get(self.database));
        entry.is_some_and(|it| it.attributes.has_recent_foreign_keys_off(token, now_ms))
    }

    fn is_above_limit(&self, pages: u32) -> bool {
        self.limit()
            .is_some_and(|limit| size_limit::bytes(pages) > limit.bytes)
    }

    fn admit(&self, growth: Growth, used: Option<UsedPages>) -> Result<(), Failure> {
        if let Some(used) = used
            && let Some(limit) = self.limit()
        {
            let stored = || {
                let catalogue = self.context.catalogue.read();
                catalogue.as_ref()?.get(self.database)?.attributes.oversize
            };
            let oversized = &self.context.oversized;
            oversized.check(self.database, limit, stored, growth, used)?;
        }
        self.reserve_space(growth.bytes, growth.pages_after > growth.pages_before)
    }
}

fn full_disk(node: NodeId, room: u64, needed: u64) -> Failure {
    full(&format!(
        "the disk of voter {node} has room for {room} bytes, and this write needs {needed}. Enlarge the disk, or delete or \
         move databases. Their history frees its space after an hour"
    ))
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::Incarnation;

    use super::*;

    /// Leadership must not go to a voter whose disk the transactions in flight are about to fill.
    #[test]
    fn a_follower_has_plenty_only_after_the_transactions_that_are_on_their_way() {
        let space = Space {
            free: 140 << 20,
            reserved: 10 << 20,
            all: 400 << 20,
        };
        let room = DiskAccounting::new(NodeId(1), Counter::default());
        let have_plenty = || {
            let reports = room.reports.lock().values().copied().collect();
            room.with_free_space(reports, HANDOVER_MARGINS * space.margin())
                .len()
        };
        room.begin_probe(NodeId(2))(Some(room_of(space)));
        room.begin_probe(NodeId(3))(None);
        assert_eq!(have_plenty(), 1);
        room.admitted.store(30 << 20, Relaxed);
        assert_eq!(have_plenty(), 0);
    }

    #[test]
    fn a_full_leader_hands_over_to_the_best_follower_that_may_lead() {
        let space = |free| Space {
            free,
            reserved: 10 << 20,
            all: 400 << 20,
        };
        let room = DiskAccounting::new(NodeId(1), Counter::default());
        room.begin_probe(NodeId(2))(Some(room_of(space(300 << 20))));
        room.begin_probe(NodeId(3))(Some(room_of(space(200 << 20))));
        let chosen = |unfit: &[u64]| {
            let followers = room.reports.lock().values().copied().collect();
            let may_lead = |node: NodeId| !unfit.contains(&node.0);
            room.choose_leader(followers, 2, space(0), HANDOVER_MARGINS, may_lead)
        };
        assert_eq!(chosen(&[]), Some(NodeId(2)));
        assert_eq!(chosen(&[2]), Some(NodeId(3)));
        assert_eq!(chosen(&[2, 3]), None);
    }

    /// The leader must not fill the only follower that can commit, by counting on one with too little space to catch up.
    #[test]
    fn a_follower_that_the_log_no_longer_reaches_comes_last() {
        let room = DiskAccounting::new(NodeId(1), Counter::default());
        let followers = [(2, 10, 50), (3, 90, 20)].map(|(node, matched, bytes)| {
            room.begin_probe(NodeId(node))(Some(VoterFreeSpace {
                for_growth: bytes,
                for_changes: bytes,
            }));
            MemberStatus {
                node: NodeId(node),
                address: String::new(),
                incarnation: Incarnation(1),
                voter: true,
                matched: Some(LogIndex(matched)),
                silent: Some(Duration::ZERO),
            }
        });
        let best =
            |purged| room.rank_followers(followers.to_vec(), Some(LogIndex(purged)), true)[0].node;
        assert_eq!([10, 11].map(best), [NodeId(2), NodeId(3)]);
    }
}
