//! What the gateway knows of read leases, under which replicas answer the reads of `global` databases.

use crate::bookmark::Bookmark;
use crate::contract::OnMiss;
use crate::id::NodeId;

/// Keeps a replica from answering a plain read under its lease, which it does only with [`OnMiss::Forward`].
pub const NOT_UNDER_LEASE: OnMiss = OnMiss::Error;

/// Spares a forwarded write the wait for the replica that forwards it.
#[allow(missing_debug_implementations)] // A closure has no `Debug`.
pub struct Ticket {
    /// The random number under which the replica has registered the database with the leader.
    pub number: u64,
    /// Must be called with the answer's bookmark, before the answer is passed on.
    pub on_answer: Box<dyn FnOnce(Bookmark) + Send + Sync>,
}

/// The last part of `tidemark-delivered` in a leader's answer for a `global` database.
#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display)]
pub enum LeaseNote {
    /// A replica with a copy and a lease could have answered this read.
    #[display("reads=global")]
    GlobalRead,
    /// The answer waited for replicas, and longest for this one.
    #[display("waited-for=node-{_0}")]
    WaitedFor(NodeId),
    /// The answer waited for the end of the leases that earlier leaders may have granted.
    #[display("waited-for=earlier-leases")]
    WaitedForEarlierLeases,
}

impl LeaseNote {
    /// Returns the text of the note in a header `tidemark-delivered`, if it has one.
    pub fn find(header: &str) -> Option<&str> {
        let (_, last) = header.rsplit_once(' ')?;
        (last.starts_with("waited-for=") || last.starts_with("reads=")).then_some(last)
    }

    /// Whether a header `tidemark-delivered` has [`Self::GlobalRead`].
    pub fn is_global_read(header: &str) -> bool {
        header.ends_with("reads=global")
    }
}
