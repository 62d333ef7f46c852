//! The limits that an operator can set on requests.

use std::time::Duration;

use tidemark_protocol::contract::STATEMENTS_DEADLINE_DEFAULT;
use tidemark_protocol::d1::QueryBounds;

/// Bounds on what one request or one token may take. The node's budget bounds all of them together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Bytes of one request's body. 32 MiB.
    pub body_bytes_max: usize,
    /// Requests of one token at a time. Over it: 429. By default only the node's budget applies.
    pub token_requests_max: Option<usize>,
    /// Sockets with live queries, watches and streams of changes that one token has, all together. Over it: 429. 50,000.
    pub token_subscriptions_max: usize,
    /// Rows a second that are read for one token. Over it: 429. By default there is no limit.
    pub token_rows_max: Option<u64>,
    /// Rows a second that are read of one database. Over it: 429. By default there is no limit.
    pub database_rows_max: Option<u64>,
    /// Time that SQLite may work on the statements of one request. Over it: 408. By default only the deadline applies.
    pub sql_time_max: Option<Duration>,
    /// Bounds within one query.
    pub query: QueryBounds,
    /// The deadline for statements whose request names none. 30 s.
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
