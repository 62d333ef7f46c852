//! The feed: an in-memory buffer of recently committed transactions, from which replicas (its subscribers) catch up.
//!
//! All databases share one size limit, and the oldest transactions are evicted first. A subscriber whose next transaction was evicted
//! gets an image (a snapshot of the database's pages) instead, which is also faster for a copy that is far behind. A transaction
//! above [`TRANSACTION_SENT_BYTES_MAX`] is never buffered, so every subscriber then needs an image.
//!
//! After an image, the subscriber needs the transactions that committed during the transfer. A [`Hold`] spares them from eviction.
//! Spared transactions have a second limit of the same size. Above it, the database with the most spared bytes loses its oldest.

mod subscriber;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidemark_host::budget::{Holder, Pool, Reservation};
use tidemark_protocol::node::{DatabaseReplica, ReplicaStatus};
use tidemark_protocol::{CompactMap, LocalId, NodeId, Position, Region, Transaction};
use tokio::time::Instant;

use crate::source::Withheld;
use crate::stream::{Lineage, TRANSACTION_SENT_BYTES_MAX};

pub(crate) use self::subscriber::Subscriber;

/// The result of looking up the transactions after a position.
#[derive(Debug, PartialEq, Eq)]
pub enum After {
    /// These transactions follow, in this order. There may be more.
    Transactions(Vec<Transaction>),
    /// The position is the newest.
    UpToDate,
    /// The feed does not have the position: it is too old, or of another history.
    Gap,
}

/// The newest committed transactions of all databases, and their subscribers.
#[derive(Debug)]
pub struct Feed {
    bytes_max: usize,
    recent: Mutex<FeedBuffer>,
    subscribers: Mutex<Vec<Weak<Subscriber>>>,
}

#[derive(Debug)]
struct FeedBuffer {
    newest: CompactMap<LocalId, Position>,
    /// The last transactions of each database that has any here. They lead to its newest position.
    tails: HashMap<LocalId, VecDeque<Transaction>>,
    /// The eviction queue: the database of each transaction, oldest first. Excludes those spared by a `Hold`.
    order: VecDeque<LocalId>,
    bytes: Reservation,
    held: BTreeMap<LocalId, HoldCounts>,
    /// The sum of the newest sequence numbers of all databases.
    commits: u64,
}

/// Counts a database's `Hold` guards, and the transactions spared from eviction, which are the oldest of its tail.
#[derive(Debug, Default)]
struct HoldCounts {
    holds: usize,
    spared: usize,
    bytes: usize,
}

/// A guard that spares a database's transactions from eviction until it is dropped.
#[derive(Debug)]
pub(crate) struct Hold(Arc<Feed>, LocalId);

impl Drop for Hold {
    fn drop(&mut self) {
        let Self(feed, database) = self;
        let mut recent = feed.recent.lock();
        let held = recent.held.get_mut(database).expect("it is held");
        held.holds -= 1;
        if held.holds == 0 {
            while recent.drop_spared(*database) {}
            recent.held.remove(database);
        }
    }
}

impl Feed {
    /// Creates a feed whose size limit in bytes is the size of the pool `memory`.
    pub fn new(memory: Pool) -> Self {
        Self {
            bytes_max: memory.size(),
            recent: Mutex::new(FeedBuffer {
                newest: CompactMap::default(),
                tails: HashMap::new(),
                order: VecDeque::new(),
                bytes: Reservation::empty(memory, Holder::NODE),
                held: BTreeMap::new(),
                commits: 0,
            }),
            subscribers: Mutex::default(),
        }
    }

    /// Records the position of a database that was just opened.
    pub fn begin(&self, database: LocalId, newest: Position) {
        let mut recent = self.recent.lock();
        if recent.newest.get(&database) != Some(&newest) {
            recent.forget(database);
            recent.newest.insert(database, newest);
            recent.commits += newest.seq.0;
        }
    }

    /// Records a position that was reached without a transaction, and wakes the subscribers, which now need an image.
    pub fn skip_to(&self, database: LocalId, newest: Position) {
        self.begin(database, newest);
        for subscriber in self.subscribers() {
            subscriber.mark_changed(database);
        }
    }

    /// Adds the next committed transaction of a database, and wakes its subscribers.
    pub fn push(&self, transaction: Transaction) {
        let database = transaction.header().database;
        self.keep(transaction);
        for subscriber in self.subscribers() {
            subscriber.mark_changed(database);
        }
    }

    fn keep(&self, transaction: Transaction) {
        let header = *transaction.header();
        let bytes = transaction.encoded().len();
        if bytes > self.bytes_max.min(TRANSACTION_SENT_BYTES_MAX) {
            // Do not buffer so large a transaction: it would evict those that other databases' subscribers still need.
            return self.begin(header.database, header.next);
        }
        let mut recent = self.recent.lock();
        let known = recent.newest.get(&header.database);
        if known.is_some_and(|newest| *newest != header.base) {
            // After a restart the Raft log is replayed from before the files' position. Restart the tail at this transaction.
            recent.forget(header.database);
        }
        let counted = recent.newest.insert(header.database, header.next);
        recent.commits -= counted.map_or(0, |newest| newest.seq.0);
        recent.commits += header.next.seq.0;
        let tail = recent.tails.entry(header.database).or_default();
        tail.push_back(transaction);
        recent.order.push_back(header.database);
        recent.bytes.grow(bytes);
        while recent.bytes.amount() > self.bytes_max {
            recent.drop_oldest(self.bytes_max);
        }
    }

    pub(crate) fn hold(self: &Arc<Self>, database: LocalId) -> Hold {
        self.recent.lock().held.entry(database).or_default().holds += 1;
        Hold(Arc::clone(self), database)
    }

    /// Returns the transactions after `position`, up to `bytes_max` bytes. The first one may exceed that limit.
    pub fn after(&self, database: LocalId, position: Position, bytes_max: usize) -> After {
        let recent = self.recent.lock();
        if recent.newest.get(&database) == Some(&position) {
            return After::UpToDate;
        }
        let Some(tail) = recent.tails.get(&database) else {
            return After::Gap;
        };
        let key = (position.epoch, position.seq);
        let start = tail.partition_point(|transaction| {
            let base = transaction.header().base;
            (base.epoch, base.seq) < key
        });
        match tail.get(start) {
            Some(first) if first.header().base == position => {}
            _ => return After::Gap,
        }
        let mut bytes = 0;
        let transactions = tail.range(start..).take_while(|transaction| {
            let before = bytes;
            bytes += transaction.encoded().len();
            before == 0 || bytes <= bytes_max
        });
        After::Transactions(transactions.cloned().collect())
    }

    /// Whether a database went through `state`, judging only by the transactions in memory.
    pub fn lineage(&self, database: LocalId, state: Position) -> Lineage {
        let recent = self.recent.lock();
        let Some(&newest) = recent.newest.get(&database) else {
            return Lineage::Unknown;
        };
        let empty = VecDeque::new();
        let tail = recent.tails.get(&database).unwrap_or(&empty);
        let base = |transaction: &Transaction| transaction.header().base;
        let oldest = tail.front().map_or(newest, base);
        let found = tail.binary_search_by(|one| base(one).age(&state));
        if state == newest || found.is_ok_and(|at| base(&tail[at]) == state) {
            Lineage::Contains
        } else if state.reached(&oldest) {
            Lineage::Lacks
        } else {
            Lineage::Unknown
        }
    }

    /// Returns the newest position of a database, if it is known.
    pub fn newest(&self, database: LocalId) -> Option<Position> {
        self.recent.lock().newest.get(&database).copied()
    }

    /// Returns the sum of the newest sequence numbers of all databases.
    pub fn commits(&self) -> u64 {
        self.recent.lock().commits
    }

    /// Removes a deleted database from the feed.
    pub fn forget(&self, database: LocalId) {
        self.recent.lock().forget(database);
    }

    #[cfg(test)]
    fn bytes(&self) -> usize {
        self.recent.lock().bytes.amount()
    }

    /// Adds a subscriber. It stays until the caller drops it.
    pub(crate) fn subscribe(
        &self,
        node: NodeId,
        region: Region,
        url: Option<String>,
    ) -> Arc<Subscriber> {
        let subscriber = Arc::new(Subscriber::new(node, region, url));
        let mut subscribers = self.subscribers.lock();
        subscribers.retain(|known| known.strong_count() > 0);
        subscribers.push(Arc::downgrade(&subscriber));
        subscriber
    }

    /// Notifies the subscribers of a database that it was deleted.
    pub fn announce_deletion(&self, database: LocalId) {
        self.withhold(database, Withheld::Dropped);
    }

    /// Ends the subscriptions of replicas that lack this cell's catalogue, so they refetch the database's metadata and resubscribe.
    pub fn announce_edit(&self, database: LocalId) {
        let all = self.subscribers();
        for subscriber in all.iter().filter(|it| !it.has_catalogue()) {
            subscriber.withhold(database, Withheld::Dropped);
        }
    }

    /// Ends all subscriptions to a database. Subscribers receive this notice before the reply to any later freshness probe.
    pub fn withhold(&self, database: LocalId, why: Withheld) {
        for subscriber in self.subscribers() {
            subscriber.withhold(database, why);
        }
    }

    /// Returns the children that the connected replicas last reported, each with its parent.
    pub fn children(&self) -> Vec<(NodeId, ReplicaStatus)> {
        let all = self.subscribers();
        all.iter().flat_map(|one| one.children()).collect()
    }

    /// Returns the status of each connected replica.
    pub fn replicas(&self) -> Vec<ReplicaStatus> {
        let now = Instant::now();
        let all = self.subscribers();
        all.iter().map(|one| one.status(now)).collect()
    }

    /// Returns the status of each replica that follows this database, which is at `newest`.
    pub fn replicas_of(&self, database: LocalId, newest: Position) -> Vec<DatabaseReplica> {
        let now = Instant::now();
        let all = self.subscribers();
        let replicas = all
            .iter()
            .filter_map(|one| one.status_of(database, newest, now));
        let mut replicas: Vec<_> = replicas.collect();
        replicas.sort_by(|a, b| (&a.region, a.node).cmp(&(&b.region, b.node)));
        replicas
    }

    fn subscribers(&self) -> Vec<Arc<Subscriber>> {
        let subscribers = self.subscribers.lock();
        subscribers.iter().filter_map(Weak::upgrade).collect()
    }
}

impl FeedBuffer {
    fn drop_oldest(&mut self, spared_bytes_max: usize) {
        let Some(database) = self.order.pop_front() else {
            return;
        };
        let Some(held) = self.held.get_mut(&database) else {
            let bytes = self.pop_oldest(database);
            return self.bytes.shrink(bytes);
        };
        let bytes = self.tails[&database][held.spared].encoded().len();
        self.bytes.shrink(bytes);
        held.spared += 1;
        held.bytes += bytes;
        while self.held.values().map(|held| held.bytes).sum::<usize>() > spared_bytes_max
            && let Some((largest, _)) = self.held.iter().max_by_key(|(_, held)| held.bytes)
        {
            self.drop_spared(*largest);
        }
    }

    /// Evicts the oldest transaction that a `Hold` has spared. Returns false if the database has none.
    fn drop_spared(&mut self, database: LocalId) -> bool {
        if self.held.get(&database).is_none_or(|held| held.spared == 0) {
            return false;
        }
        let bytes = self.pop_oldest(database);
        let held = self.held.get_mut(&database).expect("it is held");
        held.spared -= 1;
        held.bytes -= bytes;
        true
    }

    /// Removes the oldest transaction of a database, and returns its size. The tail shrinks with it, so that an idle database keeps none.
    fn pop_oldest(&mut self, database: LocalId) -> usize {
        let tail = self.tails.get_mut(&database).expect("it has a tail");
        let oldest = tail.pop_front().expect("no tail is empty");
        if tail.is_empty() {
            self.tails.remove(&database);
        } else if tail.len() * 4 < tail.capacity() {
            tail.shrink_to(tail.len() * 2);
        }
        oldest.encoded().len()
    }

    fn forget(&mut self, database: LocalId) {
        while self.drop_spared(database) {}
        self.commits -= self.newest.remove(&database).map_or(0, |it| it.seq.0);
        if let Some(tail) = self.tails.remove(&database) {
            self.bytes
                .shrink(tail.iter().map(|it| it.encoded().len()).sum());
            self.order.retain(|id| *id != database);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use tidemark_protocol::{
        Epoch, PAGE_SIZE, PageNo, Seq, StateChecksum, TransactionBuilder, TransactionHeader,
    };

    use super::*;

    fn at(seq: u64) -> Position {
        Position {
            epoch: Epoch::FIRST,
            seq: Seq(seq),
            checksum: StateChecksum(seq * 7),
        }
    }

    pub(crate) fn transaction(database: LocalId, base: u64, pages: u32) -> Transaction {
        let mut builder = TransactionBuilder::new();
        for page in 1..=pages {
            builder.push(PageNo(page), &[0; PAGE_SIZE]);
        }
        let header = TransactionHeader {
            database,
            base: at(base),
            next: at(base + 1),
            request: None,
            proposed_at_ms: 0,
            pages_after: pages,
        };
        builder.finish(header, &[]).expect("a valid record")
    }

    #[test]
    fn position_inside_the_run_is_continued_and_outside_is_a_gap() {
        let a = LocalId::from_bytes([1; 16]);
        let b = LocalId::from_bytes([2; 16]);
        let one = transaction(a, 0, 1).encoded().len();
        let feed = Feed::new(Pool::new(one * 4));
        feed.begin(a, at(0));
        for base in 0..3 {
            feed.push(transaction(a, base, 1));
        }
        assert_eq!(feed.after(a, at(3), 1 << 20), After::UpToDate);
        let After::Transactions(found) = feed.after(a, at(1), 1 << 20) else {
            panic!("a gap")
        };
        assert_eq!(found.len(), 2);
        let After::Transactions(found) = feed.after(a, at(0), one) else {
            panic!("a gap")
        };
        assert_eq!(found.len(), 1, "bounded by bytes");
        let other = Position {
            checksum: StateChecksum(0),
            ..at(1)
        };
        assert_eq!(
            feed.after(a, other, 1 << 20),
            After::Gap,
            "equal seq, other content"
        );
        assert_eq!(feed.after(b, at(0), 1 << 20), After::Gap);

        // Transactions of another database evict the oldest one.
        feed.push(transaction(b, 0, 1));
        feed.push(transaction(b, 1, 1));
        assert_eq!(feed.after(a, at(0), 1 << 20), After::Gap);
        let After::Transactions(found) = feed.after(a, at(1), 1 << 20) else {
            panic!("a gap")
        };
        assert_eq!(found.len(), 2);
        assert!(feed.bytes() <= one * 4);

        feed.forget(a);
        assert_eq!(feed.after(a, at(3), 1 << 20), After::Gap);
        assert_eq!(feed.bytes(), one * 2);
    }

    #[test]
    fn no_other_database_pushes_out_what_is_held_and_holds_have_a_bound() {
        let [quiet, busy] = [1, 2].map(|byte| LocalId::from_bytes([byte; 16]));
        let one = transaction(quiet, 0, 1).encoded().len();
        let feed = Arc::new(Feed::new(Pool::new(one * 4)));
        let has = |database, seq| feed.after(database, at(seq), one) != After::Gap;
        let [first, second, _busy] = [quiet, quiet, busy].map(|id| feed.hold(id));
        feed.push(transaction(quiet, 0, 1));
        for base in 0..100 {
            feed.push(transaction(busy, base, 1));
        }
        assert!(has(busy, 93) && !has(busy, 92));
        drop(first);
        assert!(has(quiet, 0));
        drop(second);
        assert!(!has(quiet, 0));
        feed.forget(busy);
        assert_eq!(feed.bytes(), 0);
    }

    #[test]
    fn database_whose_transactions_were_evicted_keeps_no_buffer() {
        let [idle, busy] = [1, 2].map(|byte| LocalId::from_bytes([byte; 16]));
        let feed = Feed::new(Pool::new(transaction(idle, 0, 1).encoded().len() * 100));
        for database in [idle, busy] {
            for base in 0..100 {
                feed.push(transaction(database, base, 1));
            }
        }
        let recent = feed.recent.lock();
        assert!(!recent.tails.contains_key(&idle));
    }

    #[test]
    fn a_transaction_beyond_the_bound_is_a_gap_and_pushes_nothing_out() {
        let a = LocalId::from_bytes([1; 16]);
        let b = LocalId::from_bytes([2; 16]);
        let feed = Feed::new(Pool::new(transaction(a, 0, 1).encoded().len()));
        feed.push(transaction(a, 0, 1));
        feed.push(transaction(b, 0, 2));
        assert_eq!(feed.after(b, at(0), 1 << 20), After::Gap);
        assert_eq!(feed.after(b, at(1), 1 << 20), After::UpToDate);
        let kept = feed.after(a, at(0), 1 << 20);
        assert!(matches!(kept, After::Transactions(_)), "{kept:?}");
    }
}
