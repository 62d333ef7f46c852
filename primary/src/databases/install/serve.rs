//! The sending side of a snapshot install: `POST /tidemark/v1/cell/databases/{uuid}/image`.
//!
//! The request's body has the receiver's page hashes, eight bytes each. [`super::body`] describes the answer. Any voter may respond,
//! because it sends only committed state.
//!
//! The sender holds no read transaction and no thread while it waits for the receiver. It gives up if the receiver stalls for
//! [`STALL_MAX`], or if the database is deleted or replaced here.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path as UrlPath, Request, State};
use axum::http::header::RETRY_AFTER;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tidemark_consensus::Consensus;
use tidemark_protocol::{LocalId, Term};
use tidemark_replication::stream::SourceMessage;
use tidemark_replication::{ImageError, ImageSender, Shipper};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::body::table_length;
use crate::databases::{Databases, DatabasesError};
use crate::pipeline::DatabaseHandle;

/// Where a voter fetches the image of a database.
pub(super) const IMAGE_PATH: &str = "/tidemark/v1/cell/databases/{uuid}/image";
/// The header of a 410 response that names the deleted database. Without it, a 410 does not count as a deletion.
pub(super) const DELETED: &str = "tidemark-deleted";
/// The request header by which a receiver declares that it accepts pages before `ImageBegin`.
pub(super) const RESUMES_HEADER: &str = "tidemark-resumes";
/// The request header with the position of the newest entry in the receiver's request table, as JSON.
pub(super) const REQUESTS_AFTER: &str = "tidemark-requests-after";
/// The most page hashes in one request. Pages beyond them are sent as if they differed.
pub(super) const HASHES_MAX: usize = 8 << 20;
/// How long a request for an image waits for a permit while other images are being sent.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a receiver may send or take no data.
const STALL_MAX: Duration = Duration::from_secs(30);
/// The size of the chunks in which a request table is sent.
const TABLE_PIECE_BYTES: usize = 256 << 10;

/// Sends images to other voters.
#[derive(Debug)]
pub(crate) struct ImageServer {
    databases: Arc<Databases>,
    consensus: Consensus,
    shipper: Arc<Shipper>,
}

impl ImageServer {
    pub(crate) fn routes(
        databases: Arc<Databases>,
        consensus: Consensus,
        shipper: Arc<Shipper>,
    ) -> Router {
        let server = Arc::new(Self {
            databases,
            consensus,
            shipper,
        });
        let routes = Router::new().route(IMAGE_PATH, post(image));
        routes.with_state(server)
    }
}

async fn image(
    State(server): State<Arc<ImageServer>>,
    UrlPath(uuid): UrlPath<String>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let Ok(database) = uuid.parse::<LocalId>() else {
        return (StatusCode::BAD_REQUEST, "the path names no database").into_response();
    };
    let hashes = match read_hashes(body).await {
        Ok(hashes) => hashes,
        Err(refusal) => return refusal.into_response(),
    };
    if server.databases.is_gone(database) {
        return gone_response(database);
    }
    let images = &server.databases.context.environment.budget.voter_images;
    let permit = images.reserve(1);
    let Ok(permit) = timeout(PERMIT_TIMEOUT, permit).await else {
        return busy("too many images are on their way");
    };
    let Some(handle) = server.databases.visit(database).await else {
        return if server.databases.is_gone(database) {
            gone_response(database)
        } else {
            // The database has not arrived yet, is being replaced, or was closed by a failed replacement.
            busy("the database is not open here")
        };
    };
    if handle.is_damaged() || handle.database().position().is_none() {
        return busy("the copy here is damaged");
    }
    let term = server.consensus.leadership().borrow().term;
    let (to, body) = mpsc::channel(1);
    server.shipper.count_image();
    tokio::spawn(async move {
        let sent = send(&server.databases, handle, term, &head.headers, hashes, &to);
        match sent.await {
            // A batch hangs up on each large database, and fetches it later.
            Ok(()) | Err(SendError::Disconnected) => {}
            Err(error) => {
                tracing::warn!(%database, %error, "an image for a voter is broken off");
                drop(timeout(STALL_MAX, to.send(Err(error))).await);
            }
        }
        drop(permit);
    });
    let body = stream::unfold(body, async |mut body| Some((body.recv().await?, body)));
    Body::from_stream(body).into_response()
}

async fn read_hashes(body: Body) -> Result<Vec<u64>, (StatusCode, &'static str)> {
    let (mut chunks, mut bytes) = (body.into_data_stream(), Vec::new());
    let stalled = |_elapsed| {
        (
            StatusCode::REQUEST_TIMEOUT,
            "the page hashes stopped coming",
        )
    };
    while let Some(chunk) = timeout(STALL_MAX, chunks.next()).await.map_err(stalled)? {
        let chunk = chunk.map_err(|_| (StatusCode::BAD_REQUEST, "the page hashes broke off"))?;
        if bytes.len() + chunk.len() > HASHES_MAX * 8 {
            return Err((StatusCode::PAYLOAD_TOO_LARGE, "too many page hashes"));
        }
        bytes.extend_from_slice(&chunk);
    }
    match bytes.as_chunks() {
        (hashes, []) => Ok(hashes.iter().copied().map(u64::from_le_bytes).collect()),
        _ => Err((StatusCode::BAD_REQUEST, "page hashes have eight bytes each")),
    }
}

/// Builds the 410 that makes the receiver delete its copy. The header distinguishes it from an unrelated server's 410.
fn gone_response(database: LocalId) -> Response {
    let named = [(DELETED, database.to_string())];
    (StatusCode::GONE, named, "the database was deleted").into_response()
}

fn busy(why: &'static str) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, [(RETRY_AFTER, "1")], why).into_response()
}

/// The reason why sending an image was aborted. The receiver only sees that the body ends early.
#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error("the receiver took nothing for {STALL_MAX:?}")]
    Stalled,
    #[error("the receiver has closed the connection")]
    Disconnected,
    #[error(transparent)]
    Read(#[from] ImageError),
    #[error("cannot read the table of requests")]
    Requests(#[from] std::io::Error),
    #[error("the copy here is damaged, deleted or replaced")]
    Closed,
    #[error(transparent)]
    Stopped(#[from] DatabasesError),
}

type Chunk = Result<Bytes, SendError>;

async fn send(
    databases: &Databases,
    handle: Arc<DatabaseHandle>,
    term: Term,
    headers: &HeaderMap,
    hashes: Vec<u64>,
    to: &mpsc::Sender<Chunk>,
) -> Result<(), SendError> {
    // Wait for the local writer to catch up: the receiver may have applied more of the Raft log.
    handle.caught_up().await.map_err(|_| SendError::Closed)?;
    let copy = || async {
        let copy = (!handle.is_closing()).then(|| Arc::clone(handle.database()));
        copy.ok_or(SendError::Closed)
    };
    let sink = |mut messages: Vec<_>| async move {
        if messages.is_empty() {
            messages.push(SourceMessage::Heartbeat { stamp: 0, term });
        }
        for message in messages {
            send_chunk(to, message.encode()).await?;
        }
        Ok(())
    };
    let sender = ImageSender::new(term, hashes, headers.contains_key(RESUMES_HEADER));
    let threads = &*databases.context.environment.threads;
    sender.send(threads, copy, sink).await?;
    // Read the request table after the image, so that it covers every transaction in the image.
    let table = handle.requests().await;
    let table = table.ok_or(SendError::Closed)?;
    drop(handle);
    let known = headers.get(REQUESTS_AFTER);
    let known = known.and_then(|known| serde_json::from_slice(known.as_bytes()).ok());
    let table = Bytes::from(
        databases
            .on_thread(move || table.encode_after(known))
            .await??,
    );
    send_chunk(to, table_length(&table)).await?;
    let mut rest = table;
    while !rest.is_empty() {
        let piece = rest.split_to(rest.len().min(TABLE_PIECE_BYTES));
        send_chunk(to, piece).await?;
    }
    Ok(())
}

async fn send_chunk(to: &mpsc::Sender<Chunk>, piece: Bytes) -> Result<(), SendError> {
    let sent = timeout(STALL_MAX, to.send(Ok(piece))).await;
    sent.map_err(|_elapsed| SendError::Stalled)?
        .map_err(|_closed| SendError::Disconnected)
}
