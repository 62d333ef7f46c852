//! Receives the file of an import at its upload link.
//!
//! The bytes are hashed and written to the spool as they arrive. A file with another hash than announced is deleted.
//! The link stays valid, so a client that lost the answer may send the file again.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, Request};
use axum::http::header::{CONTENT_LENGTH, ETAG, EXPECT};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use futures_util::StreamExt;
use md5::{Digest, Md5};
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::admission::{discard, memory_failure};
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::NamePath;
use tidemark_gateway::http::{envelope, header};
use tidemark_gateway::metrics::Route;
use tidemark_gateway::transfer::spool::{Spool, SpoolFile, SpoolWriter};
use tidemark_host::budget::Reservation;
use tidemark_host::{BootInstant, spawn_blocking};
use tidemark_protocol::d1::{ErrorItem, malformed};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{Failure, FailureKind, Health};
use tidemark_router::DatabaseRoute;
use tokio::time::{timeout, timeout_at};

use crate::api::{D1Gateway, Shared};
use crate::transfer_state::links::{Upload, UploadLink};
use crate::transfer_state::{Etag, Secret, Transfers};

/// The idle timeout of an upload.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the rest of a refused file is read and discarded.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the body is drained if the request is refused up front. It is short, since this needs no valid link.
const EARLY_DISCARD_TIMEOUT: Duration = Duration::from_secs(2);
/// Bytes that are written and hashed at a time.
const BATCH_BYTES: usize = 1 << 20;
/// The maximum number of body chunks in one batch, however small they are.
const BATCH_PIECES_MAX: usize = 1024;

pub(crate) async fn upload(gateway: Shared, secret: NamePath, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let caller = &gateway.link_caller(Route::Upload);
    let work = async {
        match destination(&gateway, caller, secret, &head) {
            Ok(Destination::Here(slot, held)) => take(&gateway, slot, held, &head, body).await,
            Ok(Destination::There(route)) => {
                gateway.forwarder.forward_stream(route, &head, body).await
            }
            refused => {
                // Drain the body, unless the client is waiting for `100 Continue` and has not sent it.
                if !head.headers.contains_key(EXPECT) {
                    let _ = timeout(EARLY_DISCARD_TIMEOUT, discard(body.into_data_stream())).await;
                }
                refused.map(|_| unknown_link())
            }
        }
    };
    gateway.answer(caller, &head, work).await
}

enum Destination<'g> {
    Here(UploadLink, Reservation),
    There(DatabaseRoute<'g>),
    Nowhere,
}

fn destination<'g>(
    gateway: &'g D1Gateway,
    caller: &'g Caller<'g>,
    secret: NamePath,
    head: &Parts,
) -> Result<Destination<'g>, Failure> {
    let Some((secret, route)) = parsed(gateway, caller, secret) else {
        return Ok(Destination::Nowhere);
    };
    caller.check_may_change()?;
    let options = RequestOptions::read(&head.headers)?;
    let node = &*gateway.health;
    let transfers = &gateway.transfers;
    let slot = transfers
        .state
        .lock()
        .links
        .slot(secret, BootInstant::now());
    match slot {
        Some(slot) => Ok(Destination::Here(slot, transfers.receive()?)),
        None if options.forwarded || route.upstream().is_none() => {
            check_leader(node)?;
            Ok(Destination::Nowhere)
        }
        None => Ok(Destination::There(route)),
    }
}

/// Answers for a link that this node does not know, and does not forward.
pub(super) fn link_not_found(node: &dyn Health) -> Result<Response, Failure> {
    check_leader(node).map(|()| unknown_link())
}

/// Fails unless this node is the leader, since only the leader can decide that a link is invalid.
fn check_leader(node: &dyn Health) -> Result<(), Failure> {
    node.ready()?;
    if node.upstream().is_some() {
        let text = "this node does not lead; the leader may know the link";
        return Err(Failure::unavailable(text));
    }
    Ok(())
}

/// Parses the last segment of a link: its secret, and the issuing cell (omitted for the home cell).
pub(super) fn parsed<'g>(
    gateway: &'g D1Gateway,
    caller: &'g Caller<'g>,
    link: NamePath,
) -> Option<(Secret, DatabaseRoute<'g>)> {
    let Path(text) = link.ok()?;
    let (secret, cell) = match text.split_once('-') {
        None => (text.as_str(), CellId::HOME),
        Some((secret, cell)) => {
            let (cell, cells) = (cell.parse().ok()?, gateway.directory.cells()?);
            let known = cells.living().find(|known| known.id == cell)?.id;
            (secret, known)
        }
    };
    Some((secret.parse().ok()?, gateway.route_to(caller, cell)))
}

/// Returns the answer for a link that no node knows.
pub(super) fn unknown_link() -> Response {
    let text = "The link is not valid: it is unknown or expired, or the leader has changed";
    let failure = Failure::bad_request(text);
    let error = ErrorItem::from(&failure);
    envelope::refusal(StatusCode::NOT_FOUND, &error, &failure)
}

async fn take(
    gateway: &D1Gateway,
    slot: UploadLink,
    _held: Reservation,
    head: &Parts,
    body: Body,
) -> Result<Response, Failure> {
    let transfers = &gateway.transfers;
    let file = receive_file(transfers, slot, head, body).await?;
    let upload = Upload {
        file,
        request: gateway.forwarder.new_request_id(),
        begun: None,
        retry: None,
        expires: slot.expires,
    };
    if transfers.state.lock().links.put(slot, upload) {
        transfers.expire_later(slot.expires);
        // Ignore a failure to free spool space: it only affects later files.
        let _ = transfers.make_room();
    }
    let mut response = envelope::success(&(), None);
    let etag = HeaderValue::try_from(format!("\"{}\"", slot.etag)).expect("hex digits");
    response.headers_mut().insert(ETAG, etag);
    Ok(response)
}

async fn receive_file(
    transfers: &Arc<Transfers>,
    slot: UploadLink,
    head: &Parts,
    body: Body,
) -> Result<Arc<SpoolFile>, Failure> {
    let (spool, etag) = (Arc::clone(transfers.spool()?), slot.etag);
    let max = spool.config.import_bytes_max;
    let announced = header::parsed::<u64>(&head.headers, CONTENT_LENGTH);
    let mut body = body.into_data_stream();
    let read = async {
        if let Some(bytes) = announced.filter(|bytes| *bytes > max) {
            return Err(too_large(bytes, max));
        }
        transfers.make_room()?;
        let mut receiving = run_blocking(move || UploadWriter::begin(&spool)).await?;
        let mut batch = Vec::new();
        let mut got: u64 = 0;
        let mut waiting = 0;
        while let Some(piece) = next(&mut body).await? {
            got += piece.len() as u64;
            if got > max {
                return Err(too_large(got, max));
            }
            waiting += piece.len();
            batch.push(piece);
            if waiting >= BATCH_BYTES || batch.len() >= BATCH_PIECES_MAX {
                let full = std::mem::take(&mut batch);
                receiving = run_blocking(move || receiving.take(&full)).await?;
                waiting = 0;
            }
        }
        run_blocking(move || receiving.take(&batch)?.finish(etag)).await
    };
    let read = timeout_at(slot.expires.for_timer(), read)
        .await
        .unwrap_or_else(|_| {
            let text = "the link expired before the upload was complete";
            Err(Failure::new(FailureKind::Deadline, text))
        });
    let late = |failure: &Failure| failure.kind == FailureKind::Deadline;
    if read.as_ref().is_err_and(|failure| !late(failure)) {
        // Drain the body, or a client that does not read while it sends would miss the error.
        let _ = timeout(DISCARD_TIMEOUT, discard(body)).await;
    }
    read
}

async fn next(body: &mut axum::body::BodyDataStream) -> Result<Option<Bytes>, Failure> {
    match timeout(IDLE_TIMEOUT, body.next()).await {
        Ok(None) => Ok(None),
        Ok(Some(Ok(piece))) => Ok(Some(piece)),
        Ok(Some(Err(error))) => Err(memory_failure(&error)
            .unwrap_or_else(|| malformed(&format!("its body broke off: {error}")))),
        Err(_) => {
            let text = format!("nothing of the file came for {IDLE_TIMEOUT:?}");
            Err(Failure::new(FailureKind::Deadline, text))
        }
    }
}

fn too_large(got: u64, max: u64) -> Failure {
    let text = format!("the file has {got} bytes or more, the limit is {max} bytes");
    Failure::too_large(text)
}

/// Runs `work` on a blocking thread, so that it does not stall a Tokio worker.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    spawn_blocking(work)
        .await
        .expect("writing a file does not panic")
}

struct UploadWriter {
    writer: SpoolWriter,
    hash: Md5,
}

impl UploadWriter {
    fn begin(spool: &Arc<Spool>) -> Result<Self, Failure> {
        Ok(Self {
            writer: spool.create()?.for_import(),
            hash: Md5::new(),
        })
    }

    fn take(mut self, pieces: &[Bytes]) -> Result<Self, Failure> {
        for piece in pieces {
            self.hash.update(piece);
            self.writer.write(piece)?;
        }
        Ok(self)
    }

    fn finish(self, announced: Etag) -> Result<Arc<SpoolFile>, Failure> {
        let got = Etag(self.hash.finalize().into());
        if got != announced {
            let text = format!("the uploaded file has the md5 {got}, expected {announced}");
            return Err(Failure::bad_request(text));
        }
        Ok(self.writer.finish())
    }
}
