//! The types openraft is instantiated with.
//!
//! Standard leader ids (one leader per term), so that the term alone is the fencing token.

use openraft::impls::{BoxedErrorSource, Entry, EntryPayload, InlineBatch, Vote};
use openraft::vote::leader_id_std;
use openraft::{RaftTypeConfig, alias};

use super::Member;
use super::completion::Completion;
use super::proposal::Proposal;
use super::runtime::Runtime;

/// The cell's type configuration.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Cell;

// Written out because openraft's macro cannot set `Responder<T>`.
impl RaftTypeConfig for Cell {
    type D = Proposal;
    type R = ();
    type NodeId = u64;
    type Node = Member;
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = Vote<Self::LeaderId>;
    type Payload = EntryPayload<Proposal, u64, Member>;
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
pub(crate) type CellSnapshot = alias::SnapshotOf<Cell, super::snapshot::Content>;
