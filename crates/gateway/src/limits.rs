//! The limits that an operator can set on requests.

use std::time::Duration;

use tidemark_protocol::contract::STATEMENTS_DEADLINE_DEFAULT;
use tidemark_protocol::d1::QueryBounds;

/// Bounds on what one request, and all of them together, may take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Bytes of one request's body. 32 MiB.
    pub body_bytes_max: usize,
    /// Bytes of all bodies that are being held. Over it: 429. 512 MiB.
    pub bodies_bytes_max: usize,
    /// Requests at a time, forwarded ones included. Over it: 429. 4096.
    pub requests_max: usize,
    /// Requests of one token at a time. Over it: 429. By default only `requests_max` applies.
    pub token_requests_max: Option<usize>,
    /// WebSockets and streams of clients, and the connections that relay them. Over it: 429. 100,000.
    pub sockets_max: usize,
    /// Bytes of the large messages that subscribers have not taken yet. Over it, the slowest are cut off. 256 MiB.
    pub backlog_bytes_max: usize,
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
            bodies_bytes_max: 512 << 20,
            requests_max: 4096,
            token_requests_max: None,
            sockets_max: 100_000,
            backlog_bytes_max: 256 << 20,
            token_subscriptions_max: 50_000,
            token_rows_max: None,
            database_rows_max: None,
            sql_time_max: None,
            query: QueryBounds::default(),
            statements_deadline: STATEMENTS_DEADLINE_DEFAULT,
        }
    }
}
