//! The types that openraft is instantiated with.
//!
//! Leader ids are the standard ones, with one leader per term. So the term alone is the fencing token.

use bytes::Bytes;
use openraft::impls::{BoxedErrorSource, Entry, EntryPayload, InlineBatch, Vote};
use openraft::raft::responder::Responder;
use openraft::vote::leader_id_std;
use openraft::{ChangeMembers, RaftTypeConfig, alias};

use crate::Member;
use crate::entry::Proposal;
use crate::runtime::Runtime;

/// openraft's type configuration for a cell.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Cell;

impl RaftTypeConfig for Cell {
    type D = Proposal;
    type R = ();
    type NodeId = u64;
    type Node = Member;
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = ChangeMembers<u64, Member>;
    type Payload = EntryPayload<Proposal, Membership>;
    type Entry = Entry<CommittedLeaderId, Self::Payload>;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = Completion<T>
    where
        T: Send + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = BoxedErrorSource;
}

pub(crate) type CommittedLeaderId = leader_id_std::CommittedLeaderId<u64>;
pub(crate) type LogId = alias::LogIdOf<Cell>;
pub(crate) type CellVote = alias::VoteOf<Cell>;
pub(crate) type CellEntry = alias::EntryOf<Cell>;
pub(crate) type CellPayload = alias::PayloadOf<Cell>;
pub(crate) type Membership = openraft::Membership<u64, Member>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<Cell>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<Cell>;
pub(crate) type CellSnapshot = alias::SnapshotOf<Cell, SnapshotContent>;

/// The index of an entry in the cell's log, from 0. One log carries all databases.
#[derive(
    Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default, derive_more::Display,
)]
pub struct LogIndex(pub u64);

/// The data of a snapshot, as openraft passes it from one voter to another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SnapshotContent {
    /// The encoded manifest: the position of every database.
    pub(crate) manifest: Bytes,
    /// Base URL of the node from which to fetch the databases. Empty if that node is not in its own membership.
    pub(crate) source: String,
}

/// The callback through which openraft answers one request.
pub(crate) struct Completion<T>(Box<dyn FnOnce(T) + Send>);

impl<T> Completion<T> {
    pub(crate) fn new(complete: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Box::new(complete))
    }
}

impl<T: Send + 'static> Responder<Cell, T> for Completion<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}
