//! The interface through which a voter runs the statements of this crate.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use serde::de::DeserializeOwned;
use tidemark_protocol::{Failure, FailureKind, LocalId, RequestId, Statement, Term, Value};

use crate::in_memory::Catalogue;

/// A voter's copies of the catalogue and the registry.
#[async_trait]
pub trait Tables: Debug + Send + Sync + 'static {
    /// Returns the catalogue in memory. Hold it briefly: while it is held, each change copies all of it.
    fn catalogue(&self) -> Option<Arc<Catalogue>>;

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
    ) -> Result<WriteOutcome, Failure>;
}

/// The result of [`Tables::write`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriteOutcome {
    /// Whether the transaction changed anything. If not, its success does not prove that this node still leads.
    pub wrote: bool,
    /// Whether an earlier try of the request was committed, so that these statements did not run.
    pub repeated: bool,
}

/// Runs a query whose one column is JSON.
pub(crate) async fn read_json<T: DeserializeOwned>(
    tables: &dyn Tables,
    database: LocalId,
    query: Statement,
) -> Result<Vec<T>, Failure> {
    let parse = |row: &Vec<Value>| match row.as_slice() {
        [Value::Text(json)] => serde_json::from_str(json).map_err(malformed),
        other => Err(malformed(format_args!("{other:?}"))),
    };
    tables
        .read(database, query)
        .await?
        .iter()
        .map(parse)
        .collect()
}

/// Returns the failure for a row or a message that cannot be parsed.
pub fn malformed(reason: impl std::fmt::Display) -> Failure {
    Failure::new(
        FailureKind::Internal,
        format!("a record of names is malformed: {reason}"),
    )
}
