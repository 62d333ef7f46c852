//! The messages that wait to be sent to the source on one connection.
//!
//! Appliers add messages without waiting, and the connection's writer takes them out. Every part is bounded: one acknowledgement and
//! a few control messages per database, one echo, one probe, and one list of hashes per running resynchronisation.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_protocol::node::ReplicaStatus;
use tidemark_protocol::{LocalId, NodeId, PageNo, Position, Region};
use tidemark_replication::stream::{
    CONFIRMATIONS_PER_MESSAGE_MAX, HASHES_PER_MESSAGE_MAX, Introduction, ReplicaMessage,
};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The outgoing side of one connection.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    number: u64,
    /// Whether the source may send an image's pages before `ImageBegin`.
    pub(crate) resumes: bool,
    /// Whether the source understands the list of children.
    pub(crate) takes_children: bool,
    /// The source's identity, or `None` if its version sends no `Introduction`.
    pub(crate) source: Option<Welcome>,
    waiting: Mutex<Queues>,
    filled: Notify,
    broken: CancellationToken,
    ended: CancellationToken,
}

/// The source's identity and settings, from the handshake and its `Welcome` message.
#[derive(Debug)]
pub(crate) struct Welcome {
    pub(crate) introduction: Introduction,
    pub(crate) node: NodeId,
    pub(crate) region: Region,
    pub(crate) heartbeat: Duration,
}

#[derive(Debug, Default)]
struct Queues {
    echo: Option<u64>,
    controls: VecDeque<ReplicaMessage>,
    /// The newest freshness probe. It is sent after the control messages and the list of children, so its reply acknowledges them.
    ask: Option<u64>,
    hashes: VecDeque<HashList>,
    /// The newest list of children, and whether it has yet to be sent.
    children: (Vec<ReplicaStatus>, bool),
    confirmations: HashMap<LocalId, Position>,
    /// The first protocol error, for which the connection must end.
    violation: Option<String>,
    /// A database whose local state the source lacks.
    lacking: Option<LocalId>,
}

/// The page hashes of one database, which are sent in several messages.
#[derive(Debug)]
struct HashList {
    database: LocalId,
    hashes: Arc<Vec<u64>>,
    sent: usize,
}

impl Outbox {
    pub(crate) fn new(number: u64) -> Self {
        Self {
            number,
            ..Self::default()
        }
    }

    /// Returns the connection's number within this process.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// Whether the source is a parent.
    pub(crate) fn is_to_parent(&self) -> bool {
        self.source
            .as_ref()
            .is_some_and(|source| source.introduction.parent.is_some())
    }

    /// Queues a control message. Control messages are sent in order.
    pub(crate) fn control(&self, message: ReplicaMessage) {
        self.put(|waiting| {
            if let ReplicaMessage::Unfollow { database } | ReplicaMessage::Follow { database, .. } =
                message
            {
                waiting.hashes.retain(|list| list.database != database); // overtaken
            }
            waiting.controls.push_back(message);
        });
    }

    /// Queues the hashes of all pages of a database.
    pub(crate) fn hashes(&self, database: LocalId, hashes: Arc<Vec<u64>>) {
        self.put(|waiting| {
            waiting.hashes.push_back(HashList {
                database,
                hashes,
                sent: 0,
            })
        });
    }

    /// Queues the acknowledgement that the database is applied up to `position`.
    pub(crate) fn confirm(&self, database: LocalId, position: Position) {
        self.put(|waiting| waiting.confirmations.insert(database, position));
    }

    /// Queues the list of children, if it has changed and the source supports that message.
    pub(crate) fn children(&self, children: Vec<ReplicaStatus>) {
        if self.takes_children && self.waiting.lock().children.0 != children {
            self.put(|waiting| waiting.children = (children, true));
        }
    }

    /// Answers a heartbeat.
    pub(crate) fn echo(&self, stamp: u64) {
        self.put(|waiting| waiting.echo = Some(stamp));
    }

    /// Queues a freshness probe, which covers the databases that were requested before.
    pub(crate) fn ask(&self, stamp: u64) {
        self.put(|waiting| waiting.ask = Some(stamp));
    }

    /// Reports that the source broke the protocol, which closes the connection.
    pub(crate) fn protocol_error(&self, violation: impl Into<String>) {
        self.waiting
            .lock()
            .violation
            .get_or_insert_with(|| violation.into());
        self.broken.cancel();
    }

    /// Reports that the source lacks this replica's state of a database, which closes the connection.
    pub(crate) fn lacks(&self, database: LocalId) {
        self.waiting.lock().lacking = Some(database);
        self.broken.cancel();
    }

    /// The database that [`Outbox::lacks`] named.
    pub(crate) fn lacking(&self) -> Option<LocalId> {
        self.waiting.lock().lacking
    }

    /// Resolves with the first protocol error.
    pub(crate) async fn broken(&self) -> String {
        self.broken.cancelled().await;
        self.waiting.lock().violation.clone().unwrap_or_default()
    }

    /// Signals that the connection is over.
    pub(crate) fn end(&self) {
        self.ended.cancel();
    }

    /// Returns a token that is cancelled when the connection is over.
    pub(crate) fn end_token(&self) -> CancellationToken {
        self.ended.clone()
    }

    pub(crate) async fn ended(&self) {
        self.ended.cancelled().await;
    }

    /// Resolves when there may be a message to send.
    pub(crate) async fn wait_for_message(&self) {
        self.filled.notified().await;
    }

    /// Takes the next message, by priority: echo, control messages, children, probe, hashes, confirmations.
    pub(crate) fn next(&self) -> Option<ReplicaMessage> {
        let mut waiting = self.waiting.lock();
        if let Some(stamp) = waiting.echo.take() {
            return Some(ReplicaMessage::Echo { stamp });
        }
        if let Some(message) = waiting.controls.pop_front() {
            return Some(message);
        }
        if std::mem::take(&mut waiting.children.1) {
            let children = waiting.children.0.clone();
            return Some(ReplicaMessage::Children { children });
        }
        if let Some(stamp) = waiting.ask.take() {
            return Some(ReplicaMessage::Ask { stamp });
        }
        if let Some(list) = waiting.hashes.front_mut() {
            let message = list.next();
            if list.sent == list.hashes.len() {
                waiting.hashes.pop_front();
            }
            return Some(message);
        }
        if waiting.confirmations.is_empty() {
            return None;
        }
        let taken = waiting.confirmations.extract_if(|_, _| true);
        let confirmations = taken.take(CONFIRMATIONS_PER_MESSAGE_MAX).collect();
        Some(ReplicaMessage::Applied { confirmations })
    }

    fn put<R>(&self, change: impl FnOnce(&mut Queues) -> R) {
        change(&mut self.waiting.lock());
        self.filled.notify_one();
    }
}

impl HashList {
    fn next(&mut self) -> ReplicaMessage {
        let from = self.sent;
        let to = self.hashes.len().min(from + HASHES_PER_MESSAGE_MAX);
        self.sent = to;
        ReplicaMessage::Hashes {
            database: self.database,
            first: PageNo(u32::try_from(from + 1).expect("SQLite has fewer than 2^32 pages")),
            last: to == self.hashes.len(),
            hashes: self.hashes[from..to].to_vec(),
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{Epoch, Seq, StateChecksum};

    use super::*;

    fn at(seq: u64) -> Position {
        Position {
            epoch: Epoch::FIRST,
            seq: Seq(seq),
            checksum: StateChecksum(seq),
        }
    }

    fn database(number: u32) -> LocalId {
        let mut bytes = [0; 16];
        bytes[..4].copy_from_slice(&number.to_le_bytes());
        LocalId::from_bytes(bytes)
    }

    #[test]
    fn newer_confirmation_replaces_older_and_many_are_split() {
        let outbox = Outbox::new(1);
        let many = u32::try_from(CONFIRMATIONS_PER_MESSAGE_MAX).expect("small") + 1;
        for number in 0..many {
            outbox.confirm(database(number), at(1));
            outbox.confirm(database(number), at(2));
        }
        let mut sizes = Vec::new();
        while let Some(message) = outbox.next() {
            let ReplicaMessage::Applied { confirmations } = message else {
                panic!("{message:?}")
            };
            assert!(confirmations.iter().all(|(_, position)| *position == at(2)));
            sizes.push(confirmations.len());
        }
        assert_eq!(sizes, [CONFIRMATIONS_PER_MESSAGE_MAX, 1]);
    }

    #[test]
    fn long_hash_list_is_sent_in_pieces_and_an_empty_one_as_one() {
        let outbox = Outbox::new(1);
        outbox.hashes(database(1), Arc::new(vec![7; HASHES_PER_MESSAGE_MAX + 3]));
        outbox.hashes(database(2), Arc::new(Vec::new()));
        let mut seen = Vec::new();
        while let Some(ReplicaMessage::Hashes {
            first,
            last,
            hashes,
            ..
        }) = outbox.next()
        {
            seen.push((first.0 as usize, last, hashes.len()));
        }
        let max = HASHES_PER_MESSAGE_MAX;
        assert_eq!(seen, [(1, false, max), (max + 1, true, 3), (1, true, 0)]);
    }
}
