//! A request about one database: its path, headers and body, read in one place.

use axum::body::Body;
use axum::http::HeaderMap;
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::admission::HeldBody;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::{self, DatabasePath};
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::node::DatabaseInfo;
use tidemark_protocol::{DatabaseId, Failure};
use tidemark_router::DatabaseRoute;
use tidemark_router::forwarder::Effect;

use crate::api::D1Gateway;

/// A request whose path and headers are valid, and whose body has arrived.
pub(crate) struct DatabaseCall<'r> {
    pub(crate) gateway: &'r D1Gateway,
    pub(crate) caller: &'r Caller<'r>,
    pub(crate) head: &'r Parts,
    /// The name or id in the path.
    pub(crate) database: String,
    pub(crate) options: RequestOptions,
    body: HeldBody,
}

impl<'r> DatabaseCall<'r> {
    /// Reads a request that has just arrived.
    pub(crate) async fn read(
        gateway: &'r D1Gateway,
        caller: &'r Caller<'r>,
        path: DatabasePath,
        head: &'r Parts,
        body: Body,
    ) -> Result<Self, Failure> {
        Self::read_by(RequestOptions::read, gateway, caller, path, head, body).await
    }

    /// Reads a request that processes a whole database. Its deadline defaults to the maximum.
    pub(crate) async fn read_long(
        gateway: &'r D1Gateway,
        caller: &'r Caller<'r>,
        path: DatabasePath,
        head: &'r Parts,
        body: Body,
    ) -> Result<Self, Failure> {
        let options = |headers: &HeaderMap| RequestOptions::read_within(DEADLINE_MAX, headers);
        Self::read_by(options, gateway, caller, path, head, body).await
    }

    /// Like [`Self::read_long`], for work that the leader aborts if it stalls. Only the client can limit its total time.
    pub(crate) async fn read_open_ended(
        gateway: &'r D1Gateway,
        caller: &'r Caller<'r>,
        path: DatabasePath,
        head: &'r Parts,
        body: Body,
    ) -> Result<Self, Failure> {
        Self::read_by(
            RequestOptions::read_open_ended,
            gateway,
            caller,
            path,
            head,
            body,
        )
        .await
    }

    async fn read_by(
        options: fn(&HeaderMap) -> Result<RequestOptions, Failure>,
        gateway: &'r D1Gateway,
        caller: &'r Caller<'r>,
        path: DatabasePath,
        head: &'r Parts,
        body: Body,
    ) -> Result<Self, Failure> {
        let database = paths::database(path)?;
        let options = options(&head.headers)?;
        let body = gateway.read_body(head, body, &options).await?;
        Ok(Self {
            gateway,
            caller,
            head,
            database,
            options,
            body,
        })
    }

    pub(crate) fn body(&self) -> &Bytes {
        &self.body.bytes
    }

    /// Looks up the database in this node's catalogue.
    pub(crate) fn require_id(&self, options: &RequestOptions) -> Result<DatabaseId, Failure> {
        self.caller.require_id(&self.database, options)
    }

    /// Returns this node's information about the database.
    pub(crate) async fn info(
        &self,
        options: &RequestOptions,
    ) -> Result<Option<DatabaseInfo>, Failure> {
        let info = self.caller.database(&self.database, options);
        self.options.within_deadline(info).await
    }

    /// Does `work` if this node leads the database's cell, and otherwise returns the leader's answer.
    pub(crate) async fn at_leader<F>(
        &self,
        effect: Effect,
        work: impl Fn(RequestOptions) -> F + Send,
    ) -> Result<Response, Failure>
    where
        F: Future<Output = Result<Response, Failure>> + Send,
    {
        self.route()
            .at_leader(self.head, self.body(), effect, &self.options, work)
            .await
    }

    pub(crate) fn route(&self) -> DatabaseRoute<'_> {
        self.gateway.route(self.caller, Some(&self.database))
    }
}
