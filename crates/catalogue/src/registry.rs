//! The registry: the home's hidden database of all names. It is read by SQL, and never held in memory.
//!
//! ```text
//! claimed ──> named ──> deleted
//!    └──────> withdrawn
//! ```
//!
//! A claim is inserted only if its UUID is new and no claimed or named row has its name. That alone keeps names unique. All else is a
//! [`Notice`] of what a cell has committed. A notice replaces a row whose (moves, epoch, change) is lower, so duplicate and delayed
//! notices are harmless. Deleted and withdrawn rows stay for a while, so that a late claim or notice cannot take their place.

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
