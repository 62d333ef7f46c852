//! The request and response for suggesting indexes that would speed up a query.

use serde::{Deserialize, Serialize};

use crate::d1::parsed;
use crate::error::Failure;

/// The body of a request for advice.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
pub struct IndexAdviceBody {
    /// One or more statements. Their parameters need no values.
    pub sql: String,
}

impl IndexAdviceBody {
    /// Reads a body. Unknown keys are ignored.
    pub fn parse(body: &[u8]) -> Result<Self, Failure> {
        parsed(body)
    }
}

/// The plan of a text's statements, and the indexes that improve it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct IndexAdvice {
    /// The lines of `EXPLAIN QUERY PLAN` with the existing indexes. Each level is indented by two spaces.
    pub plan: Vec<String>,
    /// Empty if no index was found that improves the plan.
    pub suggestions: Vec<SuggestedIndex>,
}

/// An index that the database does not have.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SuggestedIndex {
    /// The table that gets the index.
    pub table: String,
    /// The `CREATE INDEX` statement.
    pub statement: String,
    /// The plan once all suggested indexes exist. A join may need several.
    pub plan: Vec<String>,
}
