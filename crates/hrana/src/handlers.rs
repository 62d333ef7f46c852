//! The handlers of Hrana's requests over HTTP, and of the requests that open a WebSocket.

use std::sync::Arc;

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request};
use axum::http::Method;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use tidemark_gateway::console;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::{NamePath, check_database, database_in_headers, variables};
use tidemark_gateway::http::web_socket::Upgrade;
use tidemark_gateway::metrics::Route;
use tidemark_protocol::d1::malformed;
use tidemark_protocol::{Failure, FailureKind};

use crate::address::{database, refuse_key};
use crate::api::{HranaGateway, Shared};
use crate::job::{Job, Reply, Work};
use crate::v1::{BatchBody, ExecuteBody, V1Request};
use crate::wire::{Cursor, Pipeline, is_too_large};
use crate::{baton, refusal, socket};

/// The database in the path, if the route has one.
pub(crate) type DatabaseInPath = Result<Option<Path<String>>, PathRejection>;

/// The endpoint by which clients check that the node supports a Hrana version.
pub(crate) async fn version() -> &'static str {
    "Hrana over HTTP"
}

pub(crate) async fn pipeline(gateway: Shared, path: DatabaseInPath, request: Request) -> Response {
    run(&gateway, path, request, Form::Pipeline).await
}

pub(crate) async fn cursor(gateway: Shared, path: DatabaseInPath, request: Request) -> Response {
    run(&gateway, path, request, Form::Cursor).await
}

/// Runs a statement sent with Hrana version 1.
pub(crate) async fn execute(gateway: Shared, path: DatabaseInPath, request: Request) -> Response {
    run(&gateway, path, request, Form::Execute).await
}

/// Runs a batch sent with Hrana version 1.
pub(crate) async fn batch(gateway: Shared, path: DatabaseInPath, request: Request) -> Response {
    run(&gateway, path, request, Form::Batch).await
}

/// Matches the path of [`pipeline`] below a database, unless it has percent-encoding, and returns its database.
pub(crate) fn match_path(method: &Method, path: &str) -> Option<DatabaseInPath> {
    let (name, rest) = path.strip_prefix("/db/")?.split_once('/')?;
    let is_pipeline = method == Method::POST && matches!(rest, "v2/pipeline" | "v3/pipeline");
    (is_pipeline && !name.is_empty() && !name.contains('%'))
        .then(|| Ok(Some(Path(name.to_owned()))))
}

/// Serves `/`: a WebSocket for clients, and the console for browsers.
pub(crate) async fn root(gateway: Shared, request: Request) -> Response {
    let (mut head, _) = request.into_parts();
    match Upgrade::of(&mut head).await {
        Ok(upgrade) => connect(gateway.0, database_in_headers(&head), head, upgrade),
        Err(_) => console::page(head.headers).await,
    }
}

/// Serves the URL of a database, which only WebSockets use.
pub(crate) async fn database_root(gateway: Shared, named: NamePath, request: Request) -> Response {
    let (mut head, _) = request.into_parts();
    match Upgrade::of(&mut head).await {
        Ok(upgrade) => connect(gateway.0, variables(named), head, upgrade),
        Err(rejection) => rejection.into_response(),
    }
}

fn connect(
    gateway: Arc<HranaGateway>,
    name: Result<String, Failure>,
    head: Parts,
    upgrade: Upgrade,
) -> Response {
    let name = refuse_key(&head).and(name);
    match name.and_then(|name| check_database(&name).map(|()| name)) {
        Ok(name) => socket::upgrade(gateway, name, head, upgrade),
        Err(failure) => refusal::of_request(&failure),
    }
}

/// Refuses a client whose URL ends with the database's name instead of a slash. Such a client resolves its paths
/// against the parent, and so drops the name.
pub(crate) async fn refuse_missing_name(gateway: Shared, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let text = "the name of the database is missing: the URL must end with a slash, as in http://host/db/NAME/";
    let caller = &gateway.caller(Route::Hrana, &head);
    let work = async { Err(Failure::new(FailureKind::NoDatabase, text)) };
    let refuse = refusal::of_request;
    gateway.answer_as(refuse, caller, &head, work).await
}

/// The kind of an HTTP request's body.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Pipeline,
    Cursor,
    /// A statement in Hrana version 1.
    Execute,
    /// A batch in Hrana version 1.
    Batch,
}

pub(crate) async fn run(
    gateway: &HranaGateway,
    path: DatabaseInPath,
    request: Request,
    form: Form,
) -> Response {
    let (head, body) = request.into_parts();
    let caller = &gateway.caller(Route::Hrana, &head);
    let work = async {
        let path = path.map_err(|rejection| malformed(&rejection.body_text()))?;
        let name = database(path.map(|Path(name)| name), &head)?;
        let time = gateway.admission.limits().statements_deadline;
        let options = RequestOptions::read_within(time, &head.headers)?;
        let body = gateway.read_body(&head, body, &options).await?;
        let (baton, work) = match form {
            Form::Pipeline => {
                let Pipeline { baton, requests } = read(&body.bytes)?;
                (baton, Work::Requests(requests))
            }
            Form::Cursor => {
                let Cursor { baton, batch } = read(&body.bytes)?;
                (baton, Work::Cursor(batch))
            }
            Form::Execute => {
                let ExecuteBody { stmt } = read(&body.bytes)?;
                (None, Work::V1(V1Request::Stmt(stmt)))
            }
            Form::Batch => {
                let BatchBody { batch } = read(&body.bytes)?;
                (None, Work::V1(V1Request::Batch(batch)))
            }
        };
        let baton = baton.as_deref().map(baton::read).transpose()?;
        let job = Job {
            gateway,
            caller,
            head: &head,
            body: Some(&body.bytes),
            name: &name,
            baton: &baton.unwrap_or_default(),
            work: &work,
        };
        match job.run(&options).await? {
            Reply::Http(response) => Ok(response),
            Reply::Message(..) => unreachable!("only a WebSocket sends messages"),
        }
    };
    let refuse = refusal::of_request;
    gateway.answer_as(refuse, caller, &head, work).await
}

fn read<T: DeserializeOwned>(body: &Bytes) -> Result<T, Failure> {
    serde_json::from_slice(body).map_err(|error| {
        if is_too_large(&error) {
            return Failure::too_large(error.to_string());
        }
        malformed(&error)
    })
}
