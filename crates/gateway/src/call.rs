//! A request about one database: its path, headers and body, read in one place.

use std::time::Duration;

use axum::body::Body;
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use tidemark_protocol::contract::{DEADLINE_DEFAULT, DEADLINE_MAX};
use tidemark_protocol::{DatabaseId, Failure};

use crate::ask::Ask;
use crate::gateway::Gateway;
use crate::limits::HeldBody;
use crate::names::{self, DatabasePath};
use crate::primary::at_primary;

/// A request whose path and headers are sound, and whose body has arrived.
pub(crate) struct Call<'r> {
    pub(crate) gateway: &'r Gateway,
    pub(crate) head: &'r Parts,
    /// The name or id in the path.
    pub(crate) database: String,
    pub(crate) ask: Ask,
    body: HeldBody,
}

impl<'r> Call<'r> {
    /// Reads a request that has just arrived.
    pub(crate) async fn read(
        gateway: &'r Gateway,
        path: DatabasePath,
        head: &'r Parts,
        body: Body,
    ) -> Result<Self, Failure> {
        Self::read_within(DEADLINE_DEFAULT, gateway, path, head, body).await
    }

    /// Reads a request that goes through a whole database. Its default deadline is the longest there is.
    pub(crate) async fn read_long(
        gateway: &'r Gateway,
        path: DatabasePath,
        head: &'r Parts,
        body: Body,
    ) -> Result<Self, Failure> {
        Self::read_within(DEADLINE_MAX, gateway, path, head, body).await
    }

    async fn read_within(
        time: Duration,
        gateway: &'r Gateway,
        path: DatabasePath,
        head: &'r Parts,
        body: Body,
    ) -> Result<Self, Failure> {
        let database = names::database(path)?;
        let ask = Ask::read_within(time, &head.headers)?;
        let body = gateway.gate.read(&head.headers, body, ask.expires).await?;
        Ok(Self {
            gateway,
            head,
            database,
            ask,
            body,
        })
    }

    pub(crate) fn body(&self) -> &Bytes {
        &self.body.bytes
    }

    /// The database, as this node's catalogue has it.
    pub(crate) fn resolved(&self) -> Result<DatabaseId, Failure> {
        names::resolved(&self.gateway.node, &self.database)
    }

    /// Forwards a change to the primary, and returns its answer. `None`: this node is the primary.
    pub(crate) async fn at_primary(&self) -> Result<Option<Response>, Failure> {
        at_primary(self.gateway, self.head, self.body(), &self.ask).await
    }
}
