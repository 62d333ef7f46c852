//! Serves embedded replicas: libSQL clients that keep the database in a file of their own, and pull what is new.
//!
//! | request | answer |
//! |---|---|
//! | `GET info` | the number of the newest generation |
//! | `GET export/G` | the whole file, for a client that has none |
//! | `GET sync/G/a/b` | frames from `a` on of generation G, one transaction; or 400 with the newest generation, if there are none |
//!
//! A generation is a numbered sequence of WAL frames: see [`tidemark_protocol::embedded`]. The leader answers, and other nodes
//! forward. These clients send their writes as SQL over Hrana, and pull after each write.
//!
//! Traps:
//! - The client takes a 400 or 500 for an error only if its body has no `generation`.
//! - The node always sends whole transactions, even past frame `b`. The client accepts that.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use parking_lot::Mutex;
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::{PathParts, variables};
use tidemark_gateway::metrics::Route;
use tidemark_gateway::transfer::TransferResources;
use tidemark_gateway::transfer::spool::SpoolWriter;
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::d1::invalid_property;
use tidemark_protocol::dump::DumpOutput;
use tidemark_protocol::embedded::{PullResult, PullTarget};
use tidemark_protocol::{Failure, FailureKind, Operation, RequestId};
use tidemark_router::forwarder::Outgoing;
use tidemark_router::{Attempt, Routable};

use super::address::{database, with_db_in_path};
use super::refusal;
use crate::api::{HranaGateway, Shared};

/// An answer is held in memory up to this size, and in the spool beyond it.
const BUFFERED_BYTES_MAX: usize = 1 << 20;
const PAGES: HeaderValue = HeaderValue::from_static("application/octet-stream");
/// Forbids caching, because the response changes with each write.
const NO_STORE: HeaderValue = HeaderValue::from_static("private, no-store");

pub(crate) async fn info(gateway: Shared, path: PathParts, request: Request) -> Response {
    answer(&gateway, path, request, |_| Ok(PullTarget::Generation)).await
}

pub(crate) async fn export(gateway: Shared, path: PathParts, request: Request) -> Response {
    let wanted = |parts: &_| {
        let generation = number(parts, "generation")?;
        Ok(PullTarget::File { generation })
    };
    answer(&gateway, path, request, wanted).await
}

pub(crate) async fn sync(gateway: Shared, path: PathParts, request: Request) -> Response {
    let wanted = |parts: &_| {
        let (from, to) = (number(parts, "from")?, number(parts, "to")?);
        if to <= from {
            return Err(invalid_property("to", format!("{to} is not behind {from}")));
        }
        let generation = number(parts, "generation")?;
        Ok(PullTarget::Frames { generation, from })
    };
    answer(&gateway, path, request, wanted).await
}

/// Refuses pages that a client has written itself. They would bypass every check of SQL.
pub(crate) async fn push(gateway: Shared, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let caller = &gateway.caller(Route::Hrana, &head);
    let work = async {
        let text = "this server takes writes as SQL, not as pages: open the replica without `offline`, in Rust with \
                    `new_remote_replica`, or with `remote_writes(true)`";
        Err(Failure::new(FailureKind::Forbidden, text))
    };
    let refuse = refusal::of_request;
    gateway.answer_as(refuse, caller, &head, work).await
}

async fn answer(
    gateway: &HranaGateway,
    path: PathParts,
    request: Request,
    wanted: impl FnOnce(&HashMap<String, String>) -> Result<PullTarget, Failure>,
) -> Response {
    let (head, _) = request.into_parts();
    let caller = &gateway.caller(Route::Hrana, &head);
    let work = async {
        let mut parts = variables(path)?;
        let name = database(parts.remove("database"), &head)?;
        let wanted = wanted(&parts)?;
        let options = RequestOptions::read_within(DEADLINE_MAX, &head.headers)?;
        let mut request = PullRequest {
            gateway,
            caller,
            head: &head,
            name: &name,
            wanted,
        };
        gateway
            .route(caller, Some(&name))
            .run(&mut request, &options)
            .await
    };
    let refuse = refusal::of_request;
    gateway.answer_as(refuse, caller, &head, work).await
}

/// Reads a positive number from the path.
fn number(parts: &HashMap<String, String>, name: &str) -> Result<u32, Failure> {
    let text = parts.get(name).map(String::as_str).unwrap_or_default();
    let number = text.parse().ok().filter(|number| *number > 0);
    number.ok_or_else(|| {
        let max = u32::MAX;
        invalid_property(name, format!("'{text}' is no number from 1 to {max}"))
    })
}

struct PullRequest<'r> {
    gateway: &'r HranaGateway,
    caller: &'r Caller<'r>,
    head: &'r Parts,
    name: &'r str,
    wanted: PullTarget,
}

impl Routable for PullRequest<'_> {
    type Output = Response;

    const NEEDS_LEADER: bool = true;

    async fn run_here(&mut self, options: &RequestOptions) -> Result<Attempt<Response>, Failure> {
        let pulled = pull_here(self.gateway, self.caller, self.name, self.wanted, options).await;
        pulled.map(Attempt::Done)
    }

    fn outgoing(&self, id: Option<RequestId>, _: &RequestOptions) -> Outgoing<'_> {
        Outgoing::read(Cow::Owned(with_db_in_path(self.head, self.name)), id)
    }

    fn forwarded(&self, response: Response) -> Response {
        response
    }
}

async fn pull_here(
    gateway: &HranaGateway,
    caller: &Caller<'_>,
    name: &str,
    wanted: PullTarget,
    options: &RequestOptions,
) -> Result<Response, Failure> {
    let database = caller.require_id(name, options)?;
    let buffer = Arc::new(Mutex::new(OutputBuffer::default()));
    let output: DumpOutput = {
        let (buffer, transfers) = (
            Arc::downgrade(&buffer),
            Arc::clone(&gateway.transfer_resources),
        );
        Box::new(move |piece| {
            // The buffer is dropped with the request, and the node then stops copying.
            let buffer = buffer.upgrade();
            buffer.is_some_and(|buffer| buffer.lock().take(&piece, &transfers))
        })
    };
    let pull = caller.ask(Operation::Pull(database, wanted, output), options);
    let pulled = options.within_deadline(pull).await;
    let buffer = std::mem::take(&mut *buffer.lock());
    if let Some(failure) = buffer.failure {
        return Err(failure);
    }
    let mut response = match pulled? {
        PullResult::Newest(newest) if wanted == PullTarget::Generation => {
            let body = format!(r#"{{"current_generation":{newest}}}"#);
            envelope::json(StatusCode::OK, Body::from(body))
        }
        PullResult::Newest(newest) => {
            let body = format!(r#"{{"generation":{newest}}}"#);
            envelope::json(StatusCode::BAD_REQUEST, Body::from(body))
        }
        PullResult::Written => {
            let mut response = match buffer.file {
                Some(file) => file.finish().sent().await?,
                None => Response::new(Body::from(buffer.bytes)),
            };
            response.headers_mut().insert(CONTENT_TYPE, PAGES);
            response
        }
    };
    response.headers_mut().insert(CACHE_CONTROL, NO_STORE);
    Ok(response)
}

/// Buffers the node's output: in memory while it is small, then in the spool.
#[derive(Default)]
struct OutputBuffer {
    bytes: Vec<u8>,
    file: Option<SpoolWriter>,
    failure: Option<Failure>,
}

impl OutputBuffer {
    /// Returns whether the piece could be stored.
    fn take(&mut self, piece: &[u8], transfers: &TransferResources) -> bool {
        if self.file.is_none() && self.bytes.len() + piece.len() <= BUFFERED_BYTES_MAX {
            self.bytes.extend_from_slice(piece);
            return true;
        }
        let written = self.write(piece, transfers);
        self.failure = written.err();
        self.failure.is_none()
    }

    fn write(&mut self, piece: &[u8], transfers: &TransferResources) -> Result<(), Failure> {
        let file = match &mut self.file {
            Some(file) => file,
            None => {
                let mut file = transfers.spool()?.create()?;
                file.write(&std::mem::take(&mut self.bytes))?;
                self.file.insert(file)
            }
        };
        Ok(file.write(piece)?)
    }
}
