//! The interface through which this crate reads the databases of a voter or a replica.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tidemark_engine::{Database, Listeners};
use tidemark_host::Deadline;
use tidemark_protocol::value::without_params;
use tidemark_protocol::{
    Bookmark, BookmarkKey, DatabaseId, Delivered, Execute, Executed, Failure, Freshness, LocalId,
    OnMiss, Position, ReadContract, Rights, Seq, Why,
};

/// A node's copies of databases. Its methods take UUIDs.
#[async_trait]
pub trait Copies: Send + Sync + 'static {
    /// Returns the listeners that the node's copies notify of each applied transaction.
    fn listeners(&self) -> &Arc<Listeners>;

    /// Looks up a database's local copy in memory. This keeps an on-demand copy from eviction, but opens no files.
    fn find(&self, database: DatabaseId) -> Option<CopyInfo>;

    fn name_of(&self, database: DatabaseId) -> Option<String>;

    /// Opens the local copy if it is closed. Returns `None` if it cannot be read now, which may be temporary.
    async fn open(&self, database: DatabaseId) -> Option<OpenCopy>;

    /// Runs an ordinary request: see [`tidemark_protocol::Sql::execute`].
    async fn read(&self, request: Execute) -> Result<Executed, Failure>;
}

/// The status of the local copy of a database.
#[derive(Clone, Debug)]
pub struct CopyInfo {
    /// The local id. It changes when the database moves.
    pub id: LocalId,
    pub key: BookmarkKey,
    /// The state that readers see. It is `None` while the copy is damaged, or a branch that lacks its first state.
    pub position: Option<Position>,
    pub has_jurisdiction: bool,
    /// Whether this node leads the database's cell, so that there is no node to forward to.
    pub leads: bool,
    /// The reason why the copy may have missed transactions for some seconds, in words for the client.
    pub stale: Option<&'static str>,
}

impl CopyInfo {
    pub fn bookmark(&self, position: Position) -> Bookmark {
        Bookmark::issue_local(&self.key, self.id, position)
    }

    /// Whether only the leader can tell that the database is empty. Elsewhere a branch or a copy of a template may be listed before
    /// its content arrives.
    pub(crate) fn may_lack_content(&self) -> bool {
        !self.leads && self.position.is_none_or(|at| at.seq == Seq::ZERO)
    }

    /// Returns the copy's position, if it meets the read contract without waiting or further checks.
    fn meets(&self, contract: &Contract) -> Option<Position> {
        let position = self.position.filter(|at| at.seq.0 > 0)?;
        let is_met = match contract.read {
            ReadContract::FirstUnconstrained => true,
            ReadContract::Bookmark(bookmark) => {
                let seen = bookmark.verify_local(&self.key, self.id).ok()?;
                seen == position || (seen.epoch == position.epoch && seen.seq < position.seq)
            }
            ReadContract::Primary | ReadContract::FirstPrimary => false,
        };
        (is_met && contract.freshness == Freshness::Any).then_some(position)
    }
}

/// A handle that keeps a local copy from being closed or replaced. Hold it briefly, but longer than any view of the copy.
#[derive(Clone, Debug, derive_more::Deref)]
pub struct OpenCopy {
    #[deref]
    database: Arc<Database>,
    _guard: Arc<dyn Any + Send + Sync>,
}

impl OpenCopy {
    /// `guard` marks the database as in use until the last clone is dropped.
    pub fn new(database: Arc<Database>, guard: Arc<dyn Any + Send + Sync>) -> Self {
        Self {
            database,
            _guard: guard,
        }
    }
}

/// The consistency requirements of a read. They never request a past state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Contract {
    pub(crate) read: ReadContract,
    pub(crate) freshness: Freshness,
    pub(crate) on_miss: OnMiss,
    pub(crate) deadline: Duration,
}

/// Whether the local copy meets a read's consistency requirements, or the read must be forwarded.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Admission {
    /// The copy has reached this position, which meets the requirements. So does every later one.
    At(Position, Delivered),
    Forward(Why),
}

impl dyn Copies {
    /// Waits until the local copy meets a read's consistency requirements, with the same checks and errors as an ordinary read.
    pub(crate) async fn admit(
        &self,
        database: DatabaseId,
        contract: Contract,
    ) -> Result<Admission, Failure> {
        if let Some(position) = self.find(database).and_then(|copy| copy.meets(&contract)) {
            return Ok(Admission::At(position, Delivered::default()));
        }
        let nothing = without_params("SELECT 1");
        let call = Deadline::after(contract.deadline).call(Rights::ALL, None);
        let request = Execute {
            read: contract.read,
            freshness: contract.freshness,
            on_miss: contract.on_miss,
            ..Execute::new(call, database, vec![nothing])
        };
        Ok(match self.read(request).await? {
            Executed::Answer(answer) => Admission::At(answer.bookmark.claimed(), answer.delivered),
            Executed::Forward(why) => Admission::Forward(why),
        })
    }
}
