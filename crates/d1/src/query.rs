//! The handlers of `query`, `raw` and `script`, which run the SQL in the body of the request.

use axum::extract::{Path, Request};
use axum::http::Method;
use axum::response::Response;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::{self, DatabasePath};
use tidemark_gateway::metrics::Route;
use tidemark_gateway::sql_request::{SqlOutcome, SqlRequest};
use tidemark_protocol::render::RowShape;
use tidemark_protocol::{Rules, d1};
use tidemark_router::forwarder::Effect;

use crate::api::{D1Gateway, Shared};

pub(crate) async fn query(gateway: Shared, path: DatabasePath, request: Request) -> Response {
    let route = Route::Query;
    run(&gateway, QueryPath { route, path }, request).await
}

pub(crate) async fn raw(gateway: Shared, path: DatabasePath, request: Request) -> Response {
    let route = Route::Raw;
    run(&gateway, QueryPath { route, path }, request).await
}

/// Runs SQL as an import does, but in one request, and without waiting for other imports.
pub(crate) async fn script(gateway: Shared, path: DatabasePath, request: Request) -> Response {
    let route = Route::Import;
    run(&gateway, QueryPath { route, path }, request).await
}

/// The parts of a query's path.
pub(crate) struct QueryPath {
    route: Route,
    path: DatabasePath,
}

/// Matches the path of [`query`] or [`raw`], unless it has percent-encoding.
pub(crate) fn match_path(method: &Method, path: &str) -> Option<QueryPath> {
    let path = path.strip_prefix("/client/v4/accounts/")?;
    let (path, route) = if let Some(path) = path.strip_suffix("/query") {
        (path, Route::Query)
    } else {
        (path.strip_suffix("/raw")?, Route::Raw)
    };
    let slash = path.bytes().position(|byte| byte == b'/')?;
    let (account, rest) = path.split_at(slash);
    let database = rest.strip_prefix("/d1/database/")?;
    let plain = |name: &str| {
        let mut bytes = name.bytes();
        !name.is_empty() && bytes.all(|byte| byte != b'/' && byte != b'%')
    };
    (method == Method::POST && plain(account) && plain(database)).then(|| QueryPath {
        route,
        path: Ok(Path((account.to_owned(), database.to_owned()))),
    })
}

pub(crate) async fn run(
    gateway: &D1Gateway,
    QueryPath { route, path }: QueryPath,
    request: Request,
) -> Response {
    let (shape, rules) = if route == Route::Raw {
        (RowShape::Arrays, Rules::Request)
    } else if route == Route::Import {
        (RowShape::Objects, Rules::Script)
    } else {
        (RowShape::Objects, Rules::Request)
    };
    let (head, body) = request.into_parts();
    let caller = &gateway.caller(route, &head);
    let work = async {
        let database = paths::database(path)?;
        let time = gateway.admission.limits().statements_deadline;
        let options = RequestOptions::read_within(time, &head.headers)?;
        let body = gateway.read_body(&head, body, &options).await?;
        let mut request = SqlRequest {
            gateway,
            caller,
            head: &head,
            body: &body.bytes,
            database: &database,
            effect: Effect::MayWrite,
            shape: shape.into(),
            rules,
            parse: d1::parse_query,
        };
        match request.run(&options).await? {
            SqlOutcome::Here(_, answer) => Ok(envelope::answer(answer)),
            SqlOutcome::Forwarded(response) => Ok(response),
            SqlOutcome::WrongShape(failure, bookmark) => {
                let mut response = envelope::failure(&failure);
                envelope::note_repeated(&mut response, &bookmark);
                Ok(response)
            }
        }
    };
    gateway.answer(caller, &head, work).await
}
