//! The one entrance of the routes that answer in D1's envelope: it finds the caller and admits the request before a handler runs.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Query, Request};
use axum::http::HeaderMap;
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::admission::HeldBody;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::{check_account, check_database, variables};
use tidemark_gateway::metrics::Route;
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::d1::malformed;
use tidemark_protocol::node::DatabaseInfo;
use tidemark_protocol::{CellId, DatabaseId, Failure};
use tidemark_router::DatabaseRoute;
use tidemark_router::forwarder::Effect;

use crate::api::{D1Gateway, Shared};
use crate::once::add_digest;

pub(crate) type Reply = Result<Response, Failure>;
pub(crate) type Variables = Result<Path<Vec<String>>, PathRejection>;

/// A request that the gateway has admitted.
#[derive(Clone, Copy)]
pub(crate) struct Call<'r> {
    pub(crate) gateway: &'r Arc<D1Gateway>,
    pub(crate) caller: &'r Caller<'r>,
    pub(crate) head: &'r Parts,
    variables: &'r Result<Vec<String>, Failure>,
}

/// Admits a request, counts it under `route`, and lets `handler` answer it.
pub(crate) async fn admit(
    route: Route,
    handler: fn(Call<'_>, Body) -> BoxFuture<'_, Reply>,
    (gateway, path, request): (Shared, Variables, Request),
) -> Response {
    let (head, body) = request.into_parts();
    let call = Call {
        gateway: &gateway,
        caller: &gateway.caller(route, &head),
        head: &head,
        variables: &variables(path),
    };
    let work = handler(call, body);
    gateway.answer(call.caller, &head, work).await
}

impl<'r> Call<'r> {
    /// Returns the last variable part of the path.
    pub(crate) fn name(self) -> Result<&'r str, Failure> {
        let variables = self.variables.as_ref().map_err(Failure::clone)?;
        Ok(variables.last().expect("the route has a variable"))
    }

    /// Returns the database's name or UUID from the path, after checking its text and that of any account before it.
    pub(crate) fn database(self) -> Result<&'r str, Failure> {
        if let Ok([account, _]) = self.variables.as_deref() {
            check_account(account)?;
        }
        check_database(self.name()?).and(self.name())
    }

    pub(crate) fn parameters<P: DeserializeOwned>(self) -> Result<P, Failure> {
        let query = Query::try_from_uri(&self.head.uri);
        Ok(query.map_err(|it| malformed(&it.body_text()))?.0)
    }

    /// Returns this call with another head, for the handler of another route.
    pub(crate) fn with_head(self, head: &'r Parts) -> Self {
        Self { head, ..self }
    }

    /// Does `work` if this node leads the home cell, and otherwise returns that leader's answer.
    pub(crate) async fn at_home<F: Future<Output = Reply> + Send>(
        self,
        body: &Bytes,
        effect: Effect,
        options: &RequestOptions,
        work: impl Fn(RequestOptions) -> F + Send,
    ) -> Reply {
        let home = self.gateway.route_to(self.caller, CellId::HOME);
        home.at_leader(self.head, body, effect, options, work).await
    }
}

/// A request about one database, whose path and headers are valid, and whose body has arrived.
#[derive(derive_more::Deref)]
pub(crate) struct DatabaseCall<'r> {
    #[deref]
    call: Call<'r>,
    /// The name or id in the path.
    pub(crate) database: String,
    pub(crate) options: RequestOptions,
    body: HeldBody,
}

impl<'r> DatabaseCall<'r> {
    /// Reads a request that has just arrived.
    pub(crate) async fn read(call: Call<'r>, body: Body) -> Result<Self, Failure> {
        Self::read_by(RequestOptions::read, call, body).await
    }

    /// Reads a request that processes a whole database. Its deadline defaults to the maximum.
    pub(crate) async fn read_long(call: Call<'r>, body: Body) -> Result<Self, Failure> {
        let options = |headers: &HeaderMap| RequestOptions::read_within(DEADLINE_MAX, headers);
        Self::read_by(options, call, body).await
    }

    /// Like [`Self::read_long`], for work that the leader aborts if it stalls. Only the client can limit its total time.
    pub(crate) async fn read_open_ended(call: Call<'r>, body: Body) -> Result<Self, Failure> {
        Self::read_by(RequestOptions::read_open_ended, call, body).await
    }

    async fn read_by(
        options: fn(&HeaderMap) -> Result<RequestOptions, Failure>,
        call: Call<'r>,
        body: Body,
    ) -> Result<Self, Failure> {
        let database = call.database()?.to_owned();
        let mut options = options(&call.head.headers)?;
        let body = call.gateway.read_body(call.head, body, &options).await?;
        // The path is left out, because a retry may name the database by its UUID.
        let (method, query) = (call.head.method.as_str(), call.head.uri.query());
        add_digest(&mut options, (method, query), &body.bytes);
        Ok(Self {
            call,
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
    pub(crate) async fn at_leader<F: Future<Output = Reply> + Send>(
        &self,
        effect: Effect,
        work: impl Fn(RequestOptions) -> F + Send,
    ) -> Reply {
        self.route()
            .at_leader(self.head, self.body(), effect, &self.options, work)
            .await
    }

    pub(crate) fn route(&self) -> DatabaseRoute<'_> {
        self.gateway.route(self.caller, Some(&self.database))
    }
}
