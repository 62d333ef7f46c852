//! The registry: an internal database in the home cell that keeps database names unique across cells. A row's states are:
//!
//! ```text
//! claimed ──> named ──> deleted
//!    └──────> withdrawn
//! ```
//!
//! A cell claims a name before it creates a database. The claim succeeds only if the UUID is new and no claimed or named row has the
//! name. The cell reports each later change in a [`Notice`]. A notice only replaces a row with a lower version (moves, epoch,
//! change), so duplicate and delayed notices are harmless. Deleted and withdrawn rows remain as tombstones for a while.

mod generations;
mod names;
mod reports;

use serde::de::DeserializeOwned;
use tidemark_protocol::{Failure, LocalId, Statement, Term, Value};

pub use self::generations::GenerationRange;
pub use self::names::{Claim, NameState, Notice, RegistryRow, Row, Sweep, names_after};
use crate::sql::statement;
use crate::tables::{Tables, read_json};

/// The registry at a voter of the home.
#[derive(Clone, Copy, Debug)]
pub struct Registry<'a>(pub &'a dyn Tables);

impl Registry<'_> {
    /// Creates the tables, unless they exist.
    pub async fn create(self, term: Term) -> Result<(), Failure> {
        let schema = [names::SCHEMA, generations::SCHEMA].join("\n");
        self.write(term, vec![statement(&schema, [])]).await
    }

    async fn write(self, term: Term, statements: Vec<Statement>) -> Result<(), Failure> {
        let written = self.0.write(term, LocalId::REGISTRY, statements, None);
        written.await.map(drop)
    }

    async fn all<T: DeserializeOwned, const N: usize>(
        self,
        sql: &str,
        params: [Value; N],
    ) -> Result<Vec<T>, Failure> {
        read_json(self.0, LocalId::REGISTRY, statement(sql, params)).await
    }

    async fn one<T: DeserializeOwned, const N: usize>(
        self,
        sql: &str,
        params: [Value; N],
    ) -> Result<Option<T>, Failure> {
        Ok(self.all(sql, params).await?.pop())
    }
}
