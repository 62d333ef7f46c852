//! The sending side: `POST /tidemark/v1/cell/databases/{uuid}/image`.
//!
//! The request's body has the receiver's page hashes, eight bytes each. [`super::body`] describes the answer. Any voter
//! answers from its applied state, which is committed regardless of who leads. So the request does not name the voter
//! that it is meant for. The receiver's membership may be outdated anyway.
//!
//! An image holds a snapshot, which keeps the WAL from starting over. So the sender gives up if the receiver takes
//! nothing for [`STALL_MAX`], or if the WAL grows by more than both the database's size and [`WAL_BYTES_MAX`]. It also
//! gives up if the database is deleted or replaced here.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Path as UrlPath, Request, State};
use axum::http::StatusCode;
use axum::http::header::RETRY_AFTER;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use bytes::{Buf, Bytes};
use futures_util::stream;
use tidemark_consensus::Consensus;
use tidemark_host::wait_on;
use tidemark_net::{ClusterSecret, unauthorized};
use tidemark_protocol::{DatabaseId, Term};
use tidemark_replication::stream::SourceMessage;
use tidemark_replication::{Shipper, send_image};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::body::table_length;
use crate::databases::Databases;
use crate::pipeline::DatabaseHandle;

/// Where a voter fetches the image of a database.
const IMAGE_PATH: &str = "/tidemark/v1/cell/databases/{uuid}/image";
/// Header of a 410 that names the deleted database. Without it no answer says that one was deleted.
pub(super) const DELETED: &str = "tidemark-deleted";
/// Page hashes of one request. Pages beyond them are sent as if they differed.
pub(super) const HASHES_MAX: usize = 8 << 20;
/// Images on their way at once.
const IMAGES_MAX: usize = 4;
/// How long a receiver waits for other images to end.
const PERMIT_WAIT: Duration = Duration::from_secs(10);
/// Time for the hashes to come in.
const HASHES_WAIT: Duration = Duration::from_secs(60);
/// How long a receiver may take no data.
const STALL_MAX: Duration = Duration::from_secs(30);
/// Growth of the WAL that an image may cost in any case.
const WAL_BYTES_MAX: u64 = 1 << 30;
/// Messages in memory on their way out.
const MESSAGES_AHEAD: usize = 4;
/// Pieces in which a table of requests leaves.
const TABLE_PIECE_BYTES: usize = 256 << 10;

/// Where a peer is asked for a database.
pub(super) fn image_url(base_url: &str, database: DatabaseId) -> String {
    let path = IMAGE_PATH.replace("{uuid}", &database.to_string());
    format!("{}{path}", base_url.trim_end_matches('/'))
}

/// Sends images to other voters.
#[derive(Debug)]
pub(crate) struct ImageServer {
    databases: Arc<Databases>,
    consensus: Consensus,
    shipper: Arc<Shipper>,
    secret: ClusterSecret,
    permits: Arc<Semaphore>,
}

impl ImageServer {
    pub(crate) fn routes(
        databases: Arc<Databases>,
        consensus: Consensus,
        shipper: Arc<Shipper>,
        secret: ClusterSecret,
    ) -> Router {
        let server = Arc::new(Self {
            databases,
            consensus,
            shipper,
            secret,
            permits: Arc::new(Semaphore::new(IMAGES_MAX)),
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
    if server.secret.admit(&head.headers).is_none() {
        return unauthorized();
    }
    let Ok(database) = uuid.parse::<DatabaseId>() else {
        return (StatusCode::BAD_REQUEST, "the path names no database").into_response();
    };
    let hashes = match timeout(HASHES_WAIT, to_bytes(body, HASHES_MAX * 8)).await {
        Ok(Ok(hashes)) if hashes.len().is_multiple_of(8) => hashes,
        Ok(Ok(_)) => {
            return (StatusCode::BAD_REQUEST, "page hashes have eight bytes each").into_response();
        }
        Ok(Err(error)) => {
            return (StatusCode::PAYLOAD_TOO_LARGE, error.to_string()).into_response();
        }
        Err(_elapsed) => return StatusCode::REQUEST_TIMEOUT.into_response(),
    };
    if server.databases.is_gone(database) {
        return deleted(database);
    }
    let permit = Arc::clone(&server.permits).acquire_owned();
    let Ok(Ok(permit)) = timeout(PERMIT_WAIT, permit).await else {
        return busy("too many images are on their way");
    };
    let Some(handle) = server.databases.wake(database).await else {
        return if server.databases.is_gone(database) {
            deleted(database)
        } else {
            // Not here yet, being replaced, or closed by a replacement that failed.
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
        if let Err(error) = send(&server.databases, handle, term, hashes, &to).await {
            tracing::warn!(%database, %error, "an image for a voter is broken off");
            drop(timeout(STALL_MAX, to.send(Err(error))).await);
        }
        drop(permit);
    });
    let body = stream::unfold(body, async |mut body| Some((body.recv().await?, body)));
    Body::from_stream(body).into_response()
}

/// The receiver removes its copy too. The header tells this from the 410 of an unrelated server.
fn deleted(database: DatabaseId) -> Response {
    let named = [(DELETED, database.to_string())];
    (StatusCode::GONE, named, "the database was deleted").into_response()
}

fn busy(why: &'static str) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, [(RETRY_AFTER, "1")], why).into_response()
}

/// Why an image was broken off. The receiver only sees that the body ends early.
#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error("the receiver took nothing for {STALL_MAX:?}, or is gone")]
    Receiver,
    #[error("it could not be read to its end")]
    Read,
    #[error("the writer stopped")]
    Writer,
}

type Chunk = Result<Bytes, SendError>;

async fn send(
    databases: &Databases,
    handle: Arc<DatabaseHandle>,
    term: Term,
    hashes: Bytes,
    to: &mpsc::Sender<Chunk>,
) -> Result<(), SendError> {
    let (messages, mut pieces) = mpsc::channel(MESSAGES_AHEAD);
    let (done, outcome) = oneshot::channel();
    // The snapshot keeps the WAL from starting over.
    let wal = databases.directory(handle.id()).join("main.db-wal");
    let wal_bytes = move || std::fs::metadata(&wal).map_or(0, |file| file.len());
    let wal_bytes_max = wal_bytes() + handle.database().file_size().max(WAL_BYTES_MAX);
    let source = Arc::clone(&handle);
    let threads = Arc::clone(&databases.context.environment.threads);
    databases.context.environment.threads.run(Box::new(move || {
        let deliver = |message| {
            wal_bytes() <= wal_bytes_max && wait_on(&*threads, messages.send(message)).is_ok()
        };
        // The caller may be gone.
        let _ = done.send(read(&source, term, hashes, deliver));
    }));
    while let Some(piece) = pieces.recv().await {
        pass_on(to, piece).await?;
    }
    if !outcome.await.unwrap_or(false) {
        return Err(SendError::Read);
    }
    // The table is read after the image, so it has every request of the image.
    let table = handle.requests().await.ok_or(SendError::Writer)?;
    drop(handle);
    pass_on(to, table_length(&table)).await?;
    let mut rest = table;
    while !rest.is_empty() {
        let piece = rest.split_to(rest.len().min(TABLE_PIECE_BYTES));
        pass_on(to, piece).await?;
    }
    Ok(())
}

async fn pass_on(to: &mpsc::Sender<Chunk>, piece: Bytes) -> Result<(), SendError> {
    let sent = timeout(STALL_MAX, to.send(Ok(piece))).await;
    sent.map_err(|_elapsed| SendError::Receiver)?
        .map_err(|_closed| SendError::Receiver)
}

/// Reads the image. Blocks. Returns false if it did not reach the end.
fn read(
    handle: &DatabaseHandle,
    term: Term,
    mut hashes: Bytes,

    mut deliver: impl FnMut(Bytes) -> bool,
) -> bool {
    let mut theirs = Vec::with_capacity(hashes.len() / 8);
    while hashes.has_remaining() {
        theirs.push(hashes.get_u64_le());
    }
    let deliver_piece = |piece: Option<SourceMessage>| {
        if handle.is_closing() {
            return false;
        }
        let heartbeat = SourceMessage::Heartbeat { stamp: 0, term };
        let message = piece.unwrap_or(heartbeat);
        deliver(message.encode())
    };
    match send_image(handle.database(), term, &theirs, deliver_piece) {
        Ok(position) => position.is_some(),
        Err(error) => {
            tracing::error!(database = %handle.id(), %error, "cannot read a state to send");
            false
        }
    }
}
