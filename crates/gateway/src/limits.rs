//! The limits that an operator can set on requests.

use std::time::Duration;

use tidemark_protocol::contract::STATEMENTS_DEADLINE_DEFAULT;
use tidemark_protocol::d1::QueryBounds;

/// Bounds on what one request or one token may take. The node's budget bounds all of them together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The maximum size of a request body. The default is 32 MiB.
    pub body_bytes_max: usize,
    /// Concurrent requests per token; more get a 429. By default only the node's budget applies.
    pub token_requests_max: Option<usize>,
    /// The total of live-query sockets, watches and change streams per token; more get a 429. The default is 50,000.
    pub token_subscriptions_max: usize,
    /// Rows read per second per token; beyond that, requests get a 429. Unlimited by default.
    pub token_rows_max: Option<u64>,
    /// Rows read per second per database; beyond that, requests get a 429. Unlimited by default.
    pub database_rows_max: Option<u64>,
    /// The time that SQLite may spend on one request before it gets a 408. By default only the deadline applies.
    pub sql_time_max: Option<Duration>,
    /// Bounds within one query.
    pub query: QueryBounds,
    /// The deadline for statements whose request sets none. The default is 30 s.
    pub statements_deadline: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            body_bytes_max: 32 << 20,
            token_requests_max: None,
            token_subscriptions_max: 50_000,
            token_rows_max: None,
            database_rows_max: None,
            sql_time_max: None,
            query: QueryBounds::default(),
            statements_deadline: STATEMENTS_DEADLINE_DEFAULT,
        }
    }
}
