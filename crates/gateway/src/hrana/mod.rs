//! Hrana over HTTP: what the remote clients of libSQL and Turso speak, at every node.
//!
//! 1. The database is named by the path, by `x-namespace`, or by the first label of the host.
//! 2. [`mod@baton`] says where the stream stands; a new one begins without.
//! 3. [`stream`] and [`mod@batch`] hand the statements to the node, or say that the leader should have them all ([`job`]).
//! 4. [`results`] and [`mod@refusal`] are what the client reads.
//!
//! Version 1 has no streams ([`first`]). A WebSocket ([`socket`]) goes the same way, message by message. Clients that keep a copy of the database write like this as
//! well, and pull what is new by [`embedded`].
//!
//! A read sees what its client wrote before, without the client's help: see [`crate::seen`]. A client that goes from node to
//! node has to bring along the baton, or the bookmark that each answer has in `x-d1-bookmark`.
//!
//! Nothing is kept for a stream between two requests, so none ever expires, and any node can go on with it. The one
//! exception is a transaction that stays open, which the node that leads has ([`standing`]). One that begins and ends in
//! the same batch is run as a whole.
//!
//! Invariants:
//! - The status is 200 whatever SQL did. Any other says that none of the request was done, but for a write of unknown
//!   outcome at another node.
//! - What a statement of a transaction changed is never there without the rest of it.

mod address;
mod answers;
mod arguments;
mod batch;
mod baton;
pub(crate) mod dump;
pub(crate) mod embedded;
mod first;
mod interactive;
mod job;
mod refusal;
mod results;
mod savepoints;
mod socket;
mod stream;
mod text;
pub(crate) mod wire;

use std::sync::Arc;

use axum::extract::rejection::PathRejection;
use axum::extract::ws::WebSocketUpgrade;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::{Path, Request, State};
use axum::http::Method;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use tidemark_protocol::{Failure, FailureKind};

use self::address::{database, refuse_key};
use self::first::{Several, Single, Whole};
use self::job::{Job, Reply, Work};
use self::wire::{Cursor, Pipeline, is_too_large};
use crate::ask::Ask;
use crate::console;
use crate::gateway::Gateway;
use crate::metrics::Route;
use crate::names::{bad_path, check_database};

/// The database of a path.
pub(crate) type Named = Result<Path<String>, PathRejection>;

/// Clients ask whether this version is spoken.
pub(crate) async fn version() -> &'static str {
    "Hrana over HTTP"
}

/// The same below a database's path.
pub(crate) async fn version_of(_: Named) -> &'static str {
    version().await
}

pub(crate) async fn pipeline(State(gateway): State<Arc<Gateway>>, request: Request) -> Response {
    run(&gateway, None, request, Form::Pipeline).await
}

pub(crate) async fn pipeline_of(
    State(gateway): State<Arc<Gateway>>,
    named: Named,
    request: Request,
) -> Response {
    run(&gateway, Some(named), request, Form::Pipeline).await
}

pub(crate) async fn cursor(State(gateway): State<Arc<Gateway>>, request: Request) -> Response {
    run(&gateway, None, request, Form::Cursor).await
}

pub(crate) async fn cursor_of(
    State(gateway): State<Arc<Gateway>>,
    named: Named,
    request: Request,
) -> Response {
    run(&gateway, Some(named), request, Form::Cursor).await
}

/// A statement, by version 1.
pub(crate) async fn execute(State(gateway): State<Arc<Gateway>>, request: Request) -> Response {
    run(&gateway, None, request, Form::Execute).await
}

pub(crate) async fn execute_of(
    State(gateway): State<Arc<Gateway>>,
    named: Named,
    request: Request,
) -> Response {
    run(&gateway, Some(named), request, Form::Execute).await
}

/// A batch, by version 1.
pub(crate) async fn batch(State(gateway): State<Arc<Gateway>>, request: Request) -> Response {
    run(&gateway, None, request, Form::Batch).await
}

pub(crate) async fn batch_of(
    State(gateway): State<Arc<Gateway>>,
    named: Named,
    request: Request,
) -> Response {
    run(&gateway, Some(named), request, Form::Batch).await
}

/// The database, if this is the path of [`pipeline_of`] with nothing in it that is encoded.
pub(crate) fn asked(method: &Method, path: &str) -> Option<Named> {
    let (name, rest) = path.strip_prefix("/db/")?.split_once('/')?;
    let is_pipeline = method == Method::POST && matches!(rest, "v2/pipeline" | "v3/pipeline");
    (is_pipeline && !name.is_empty() && !name.contains('%')).then(|| Ok(Path(name.to_owned())))
}

/// How a request asks for a WebSocket, or does not.
type Upgrade = Result<WebSocketUpgrade, WebSocketUpgradeRejection>;

/// The root: a WebSocket for clients, a page for people.
pub(crate) async fn root(
    State(gateway): State<Arc<Gateway>>,
    upgrade: Upgrade,
    request: Request,
) -> Response {
    let (head, _) = request.into_parts();
    match upgrade {
        Ok(upgrade) => connect(gateway, database(&head), head, upgrade),
        Err(_) => console::page(head.headers).await,
    }
}

/// The URL of a database, which is there for WebSockets.
pub(crate) async fn root_of(
    State(gateway): State<Arc<Gateway>>,
    named: Named,
    upgrade: Upgrade,
    request: Request,
) -> Response {
    let (head, _) = request.into_parts();
    let name = named.map(|Path(name)| name);
    let name = name.map_err(|rejection| bad_path(&rejection));
    match upgrade {
        Ok(upgrade) => connect(gateway, name, head, upgrade),
        Err(rejection) => rejection.into_response(),
    }
}

fn connect(
    gateway: Arc<Gateway>,
    name: Result<String, Failure>,
    head: Parts,
    upgrade: WebSocketUpgrade,
) -> Response {
    let name = refuse_key(&head).and(name);
    match name.and_then(|name| check_database(&name).map(|()| name)) {
        Ok(name) => socket::upgrade(gateway, name, head, upgrade),
        Err(failure) => refusal::of_request(&failure),
    }
}

/// What a client sends whose URL ends with the name of its database instead of a slash: it takes the name for a file
/// beside which the others are.
pub(crate) async fn nameless(State(gateway): State<Arc<Gateway>>, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let text = "the name of the database is missing: the URL must end with a slash, as in http://host/db/NAME/";
    let work = async { Err(Failure::new(FailureKind::NoDatabase, text)) };
    let refuse = refusal::of_request;
    gateway.answer_as(refuse, Route::Hrana, &head, work).await
}

/// The same request with one slash where its path has several: some clients put one behind a URL that ends with one.
pub(crate) fn tidied<B>(mut request: Request<B>) -> Request<B> {
    let path = request.uri().path();
    if path.starts_with("/db/") && path.contains("//") {
        let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
        // Parts of a path make a path.
        let query = request.uri().query().map(|query| format!("?{query}"));
        if let Ok(tidy) = format!("/{}{}", parts.join("/"), query.unwrap_or_default()).parse() {
            *request.uri_mut() = tidy;
        }
    }
    request
}

/// What is asked for, and in which form.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Pipeline,
    Cursor,
    /// Of version 1.
    Execute,
    /// The same.
    Batch,
}

async fn run(gateway: &Gateway, named: Option<Named>, request: Request, form: Form) -> Response {
    let (head, body) = request.into_parts();
    let work = async {
        let name = match named {
            Some(named) => named.map_err(|rejection| bad_path(&rejection))?.0,
            None => database(&head)?,
        };
        check_database(&name)?;
        refuse_key(&head)?;
        let ask = Ask::read(&head.headers)?;
        let body = gateway.gate.read(&head.headers, body, ask.expires).await?;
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
                let Single { stmt } = read(&body.bytes)?;
                (None, Work::Whole(Whole::Stmt(stmt)))
            }
            Form::Batch => {
                let Several { batch } = read(&body.bytes)?;
                (None, Work::Whole(Whole::Batch(batch)))
            }
        };
        let baton = baton.as_deref().map(baton::read).transpose()?;
        let job = Job {
            gateway,
            head: &head,
            body: Some(&body.bytes),
            name: &name,
            baton: &baton.unwrap_or_default(),
            work: &work,
        };
        match job.run(ask).await? {
            Reply::Http(response) => Ok(response),
            Reply::Message(..) => unreachable!("only a WebSocket sends messages"),
        }
    };
    let refuse = refusal::of_request;
    gateway.answer_as(refuse, Route::Hrana, &head, work).await
}

fn read<T: DeserializeOwned>(body: &Bytes) -> Result<T, Failure> {
    serde_json::from_slice(body).map_err(|error| {
        if is_too_large(&error) {
            return Failure::new(FailureKind::TooLarge, error.to_string());
        }
        let text = format!("The request is malformed: {error}");
        Failure::new(FailureKind::BadRequest, text)
    })
}
