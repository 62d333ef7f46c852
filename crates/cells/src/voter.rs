//! What the work between cells needs from the voter on which it runs.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use serde::de::DeserializeOwned;
use tidemark_host::Deadline;
use tidemark_protocol::{
    Catalogue, Failure, LocalId, NodeId, Position, RequestId, Statement, Term, Value,
};
use tokio::sync::watch;

use crate::failures::malformed;

/// One voter of a cell.
#[async_trait]
pub trait Voter: Debug + Send + Sync + 'static {
    /// Watches the term in which this node serves as the leader.
    fn term(&self) -> watch::Receiver<Option<Term>>;

    /// Returns the leader with its base URL, if that is another node.
    fn other_leader(&self) -> Option<(NodeId, String)>;

    /// Confirms that `term` still lasts, by the lease or by a majority.
    async fn confirm(&self, term: Term, deadline: Deadline) -> bool;

    /// Returns the catalogue in memory. Hold it briefly: while it is held, each change copies all of it.
    fn catalogue(&self) -> Option<Arc<Catalogue>>;

    /// Watches the position at which the catalogue in memory was read. It changes after the catalogue does.
    fn catalogue_position(&self) -> watch::Receiver<Option<Position>>;

    /// Runs a query on this node's copy of the catalogue or the registry. It sees only what is committed.
    async fn read(&self, database: LocalId, query: Statement) -> Result<Vec<Vec<Value>>, Failure>;

    /// Commits one transaction to the catalogue or the registry, as the leader of `term`. After a success,
    /// [`Self::catalogue`] and [`Self::read`] show it and all transactions before it.
    async fn write(
        &self,
        term: Term,
        database: LocalId,
        statements: Vec<Statement>,
        request: Option<RequestId>,
    ) -> Result<Written, Failure>;
}

/// The result of [`Voter::write`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Written {
    /// Whether it changed anything. If not, it is no proof that the term still lasts.
    pub wrote: bool,
    /// Whether an earlier try of the request was committed, so that these statements did not run.
    pub repeated: bool,
}

/// Runs a query whose one column is JSON.
pub(crate) async fn read_json<T: DeserializeOwned>(
    voter: &dyn Voter,
    database: LocalId,
    query: Statement,
) -> Result<Vec<T>, Failure> {
    let parse = |row: &Vec<Value>| match row.as_slice() {
        [Value::Text(json)] => serde_json::from_str(json).map_err(malformed),
        other => Err(malformed(format_args!("{other:?}"))),
    };
    voter
        .read(database, query)
        .await?
        .iter()
        .map(parse)
        .collect()
}
