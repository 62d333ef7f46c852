//! Embedded replicas: clients of libSQL that keep a copy of the database in a file of their own, and ask for what is new.
//!
//! | request | answer |
//! |---|---|
//! | `GET info` | the number of the newest generation |
//! | `GET export/G` | the whole file, for a client that has none |
//! | `GET sync/G/a/b` | frames from `a` on of generation G, one transaction; or 400 with the newest generation, if there are none |
//!
//! What a generation is, the node knows ([`tidemark_protocol::embedded`]). The one that leads answers; the others hand on.
//! These clients write like remote ones, and ask for what is new behind each write.
//!
//! Traps:
//! - A 400 or 500 whose body has no `generation` is an error to the client, one that has is none.
//! - `b` is what the client has room for in its plans, not in its memory: whole transactions are sent, also longer ones.

use std::collections::HashMap;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use parking_lot::Mutex;
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::dump::DumpOutput;
use tidemark_protocol::embedded::{Pull, Pulled, Wanted};
use tidemark_protocol::{Failure, FailureKind};

use super::address::{addressed, database, refuse_key};
use super::refusal;
use crate::ask::Ask;
use crate::envelope;
use crate::forward::{Search, speaks_of_outage};
use crate::gateway::Gateway;
use crate::metrics::Route;
use crate::names::{bad_path, check_database, resolved};
use crate::primary::{looked, told_by_primary};
use crate::transit::Transfers;
use crate::transit::spool::SpoolWriter;

/// An answer is held in memory up to here, and in the spool beyond.
const HELD_BYTES_MAX: usize = 1 << 20;
const PAGES: HeaderValue = HeaderValue::from_static("application/octet-stream");
/// The same question has another answer a moment later.
const NEVER: HeaderValue = HeaderValue::from_static("private, no-store");

/// The parts of a path, by their names in the router.
type Parted = Result<Path<HashMap<String, String>>, PathRejection>;

pub(crate) async fn info(
    State(gateway): State<Arc<Gateway>>,
    path: Parted,
    request: Request,
) -> Response {
    answer(&gateway, path, request, |_| Ok(Wanted::Generation)).await
}

pub(crate) async fn export(
    State(gateway): State<Arc<Gateway>>,
    path: Parted,
    request: Request,
) -> Response {
    let wanted = |parts: &_| {
        let generation = number(parts, "generation")?;
        Ok(Wanted::File { generation })
    };
    answer(&gateway, path, request, wanted).await
}

pub(crate) async fn sync(
    State(gateway): State<Arc<Gateway>>,
    path: Parted,
    request: Request,
) -> Response {
    let wanted = |parts: &_| {
        let (from, to) = (number(parts, "from")?, number(parts, "to")?);
        if to <= from {
            let text = format!("Invalid property: to => {to} is not behind {from}");
            return Err(Failure::new(FailureKind::BadRequest, text));
        }
        let generation = number(parts, "generation")?;
        Ok(Wanted::Frames { generation, from })
    };
    answer(&gateway, path, request, wanted).await
}

/// Pages that a client has written by itself. They would go past every check of SQL.
pub(crate) async fn push(State(gateway): State<Arc<Gateway>>, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let work = async {
        let text = "this server takes writes as SQL, not as pages: open the replica without `offline`, in Rust with \
                    `new_remote_replica`, or with `remote_writes(true)`";
        Err(Failure::new(FailureKind::Forbidden, text))
    };
    let refuse = refusal::of_request;
    gateway.answer_as(refuse, Route::Hrana, &head, work).await
}

async fn answer(
    gateway: &Gateway,
    path: Parted,
    request: Request,
    wanted: impl FnOnce(&HashMap<String, String>) -> Result<Wanted, Failure>,
) -> Response {
    let (head, _) = request.into_parts();
    let work = async {
        let Path(parts) = path.map_err(|rejection| bad_path(&rejection))?;
        let name = match parts.get("database") {
            Some(name) => name.clone(),
            None => database(&head)?,
        };
        check_database(&name)?;
        refuse_key(&head)?;
        let wanted = wanted(&parts)?;
        pull(gateway, &head, &name, wanted).await
    };
    let refuse = refusal::of_request;
    gateway.answer_as(refuse, Route::Hrana, &head, work).await
}

/// A number from 1 in a path.
fn number(parts: &HashMap<String, String>, name: &str) -> Result<u32, Failure> {
    let text = parts.get(name).map(String::as_str).unwrap_or_default();
    let number = text.parse().ok().filter(|number| *number > 0);
    number.ok_or_else(|| {
        let max = u32::MAX;
        let text = format!("Invalid property: {name} => '{text}' is no number from 1 to {max}");
        Failure::new(FailureKind::BadRequest, text)
    })
}

async fn pull(
    gateway: &Gateway,
    head: &Parts,
    name: &str,
    wanted: Wanted,
) -> Result<Response, Failure> {
    let ask = Ask::read_within(DEADLINE_MAX, &head.headers)?;
    let addressed = addressed(head, name);
    let mut search = Search::new(&ask);
    loop {
        if let Some(response) = told_by_primary(gateway, &addressed, &ask).await? {
            return Ok(response);
        }
        match pull_here(gateway, name, wanted, &ask).await {
            // It led when it was asked, or was about to.
            Err(failure)
                if failure.kind == FailureKind::Unavailable
                    && !speaks_of_outage(&failure)
                    && search.goes_on(&gateway.node).await => {}
            pulled => return pulled,
        }
    }
}

async fn pull_here(
    gateway: &Gateway,
    name: &str,
    wanted: Wanted,
    ask: &Ask,
) -> Result<Response, Failure> {
    let database = resolved(&gateway.node, name)?;
    let held = Arc::new(Mutex::new(Held::default()));
    let output: DumpOutput = {
        let (held, transfers) = (Arc::downgrade(&held), Arc::clone(&gateway.transfers));
        Box::new(move |piece| {
            // Gone with the request: the node stops copying then.
            held.upgrade().is_some_and(|held| {
                let mut held = held.lock();
                held.take(&piece, &transfers)
            })
        })
    };
    let pull = Pull {
        database,
        wanted,
        deadline: ask.remaining()?,
    };
    let pulled = looked(ask, gateway.node.pull(pull, output)).await;
    let held = std::mem::take(&mut *held.lock());
    if let Some(failure) = held.failure {
        return Err(failure);
    }
    let mut response = match pulled? {
        Pulled::Newest(newest) if wanted == Wanted::Generation => {
            let body = format!(r#"{{"current_generation":{newest}}}"#);
            envelope::json(StatusCode::OK, Body::from(body))
        }
        Pulled::Newest(newest) => {
            let body = format!(r#"{{"generation":{newest}}}"#);
            envelope::json(StatusCode::BAD_REQUEST, Body::from(body))
        }
        Pulled::Written => {
            let mut response = match held.file {
                Some(file) => file.finish().sent().await?,
                None => Response::new(Body::from(held.bytes)),
            };
            response.headers_mut().insert(CONTENT_TYPE, PAGES);
            response
        }
    };
    response.headers_mut().insert(CACHE_CONTROL, NEVER);
    Ok(response)
}

/// What a node writes: in memory while it is little, then in the spool.
#[derive(Default)]
struct Held {
    bytes: Vec<u8>,
    file: Option<SpoolWriter>,
    failure: Option<Failure>,
}

impl Held {
    /// Whether it could be kept.
    fn take(&mut self, piece: &[u8], transfers: &Transfers) -> bool {
        if self.file.is_none() && self.bytes.len() + piece.len() <= HELD_BYTES_MAX {
            self.bytes.extend_from_slice(piece);
            return true;
        }
        let written = self.write(piece, transfers);
        self.failure = written.err();
        self.failure.is_none()
    }

    fn write(&mut self, piece: &[u8], transfers: &Transfers) -> Result<(), Failure> {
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
