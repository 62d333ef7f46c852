//! The list of a database's slow queries, as nodes send it to each other and to clients.

use serde::{Deserialize, Serialize};
use tidemark_protocol::index_advice::IndexAdvice;

use super::QueryStats;

/// The queries that cost most, and the nodes that counted them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SlowQueries {
    pub queries: Vec<SlowQuery>,
    /// The ids of the nodes whose figures are in the list.
    pub nodes: Vec<String>,
    /// Each node whose figures are not, with the reason.
    pub missing: Vec<String>,
    /// Other reasons why the list may lack queries.
    pub gaps: Vec<String>,
    /// Whether `missing` and `gaps` are empty.
    pub complete: bool,
    /// The token may not list the replicas that are disconnected, so `missing` lacks them.
    pub only_connected: bool,
    /// The runs that the nodes counted without keeping or sending their SQL.
    pub unlisted_runs: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SlowQuery {
    pub sql: String,
    #[serde(flatten)]
    pub stats: QueryStats,
    pub advice: Option<IndexAdvice>,
    /// Why a query that an index could help has no `advice`.
    pub advice_error: Option<String>,
}
