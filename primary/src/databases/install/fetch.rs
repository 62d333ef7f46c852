//! The receiving side. It fetches one database from a peer into a new file beside the old one.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderValue, Method, StatusCode};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use tidemark_consensus::keep_fetched;
use tidemark_engine::{Assembled, Assembly, EngineError, OldPages, PageError, PageSource};
use tidemark_host::wait_on;
use tidemark_net::Answer;
use tidemark_protocol::{DatabaseId, PAGE_SIZE, PageNo, with_causes};
use tidemark_replication::stream::SourceMessage;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::Installer;
use super::body::{Piece, Pieces};
use super::error::InstallError;
use super::serve::{DELETED, HASHES_MAX, image_url};
use crate::databases::replacement::CopyReservation;
use crate::pipeline::DatabaseHandle;

/// Databases that are fetched at once.
pub(super) const FETCHES_MAX: usize = 2;
/// The longest silence of the peer. It sends a heartbeat every few megabytes.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// How long the disk may take for one piece.
const DISK_WAIT: Duration = Duration::from_secs(60);
/// Pieces in memory on their way to the disk.
const PIECES_AHEAD: usize = 4;
/// Bytes of a refusal's text that are kept.
const REASON_BYTES_MAX: usize = 1024;

impl Installer {
    /// Fetches the pages that differ from the copy here. Returns `None` if the peer knows that the database was deleted.
    pub(super) async fn fetch(
        &self,
        database: DatabaseId,
        source_url: &str,
        reservation: CopyReservation,
    ) -> Result<Option<(Assembled, CopyReservation)>, InstallError> {
        let databases = &self.databases;
        let old = match databases.wake(database).await {
            Some(handle) => databases.on_thread(move || old_pages(handle)).await?,
            None => OldPages::default(),
        };
        let Some(response) = self.ask(database, old.hashes(), source_url).await? else {
            return Ok(None);
        };
        let (to, pieces) = mpsc::channel(PIECES_AHEAD);
        let waiting = Arc::clone(&databases.context.environment.threads);
        let directory = databases.directory(database);
        let building = databases.on_thread(move || {
            let mut pieces = pieces;
            let next = || wait_on(&*waiting, pieces.recv());
            // On a failure, the image is dropped before the reservation.
            let image = build(database, &directory, old, next)?;
            Ok::<_, InstallError>(image.map(|image| (image, reservation)))
        });
        let (received, built) = tokio::join!(receive(database, response, to), building);
        // An error of the disk comes first, because it also makes the receiver fail.
        let image = built??;
        received?;
        image.map(Some).ok_or(InstallError::Cut {
            database,
            part: "pages",
        })
    }

    async fn ask(
        &self,
        database: DatabaseId,
        hashes: &[u64],
        source_url: &str,
    ) -> Result<Option<Answer>, InstallError> {
        if source_url.is_empty() {
            return Err(InstallError::Source { database });
        }
        let mut body = BytesMut::with_capacity(hashes.len().min(HASHES_MAX) * 8);
        for hash in hashes.iter().take(HASHES_MAX) {
            body.extend_from_slice(&hash.to_le_bytes());
        }
        let url = image_url(source_url, database);
        let request = self.client.request(Method::POST, &url);
        let failed = |reason| InstallError::Connection { database, reason };
        let silent = |_elapsed| InstallError::Silent {
            database,
            silence: SILENCE_MAX,
        };
        let mut response = timeout(SILENCE_MAX, self.client.send(request, body.freeze()))
            .await
            .map_err(silent)?
            .map_err(|error| failed(error.to_string()))?;
        let status = response.status();
        if status.is_success() {
            return Ok(Some(response));
        }
        // Any server could answer 410 at this address. Only a peer that knows of the deletion names the database.
        let deleted = response.headers().get(DELETED);
        let names = |deleted: &HeaderValue| *deleted == database.to_string();
        if status == StatusCode::GONE
            && database != DatabaseId::CATALOGUE
            && deleted.is_some_and(names)
        {
            return Ok(None);
        }
        let text = timeout(SILENCE_MAX, next_chunk(&mut response))
            .await
            .map_err(silent)?;
        let text = text.map_err(failed)?.unwrap_or_default();
        let text = &text[..text.len().min(REASON_BYTES_MAX)];
        Err(InstallError::Refused {
            database,
            status: status.as_u16(),
            reason: String::from_utf8_lossy(text).into_owned(),
        })
    }
}

/// Passes the body on, piece by piece.
async fn receive(
    database: DatabaseId,
    mut response: Answer,
    to: mpsc::Sender<Piece>,
) -> Result<(), InstallError> {
    let mut pieces = Pieces::of(database);
    loop {
        let chunk = timeout(SILENCE_MAX, next_chunk(&mut response)).await;
        let chunk = chunk.map_err(|_elapsed| InstallError::Silent {
            database,
            silence: SILENCE_MAX,
        })?;
        let chunk = chunk.map_err(|reason| InstallError::Connection { database, reason })?;
        let Some(chunk) = chunk else {
            return pieces.end();
        };
        pieces.extend(&chunk);
        while let Some(piece) = pieces.next()? {
            let taken = timeout(DISK_WAIT, to.send(piece)).await;
            let taken = taken.map_err(|_elapsed| InstallError::Silent {
                database,
                silence: DISK_WAIT,
            })?;
            // The builder reports its own error.
            taken.map_err(|_closed| InstallError::Stopped)?;
        }
    }
}

/// The next bytes of the body. `None` at its end.
async fn next_chunk(response: &mut Answer) -> Result<Option<Bytes>, String> {
    while let Some(frame) = response.body_mut().frame().await {
        let frame = frame.map_err(|error| with_causes(&error))?;
        // Trailers are ignored.
        if let Ok(data) = frame.into_data() {
            return Ok(Some(data));
        }
    }
    Ok(None)
}

/// Writes the pieces. `None` if they ended too early.
fn build(
    database: DatabaseId,
    directory: &Path,
    old: OldPages,
    mut next: impl FnMut() -> Option<Piece>,
) -> Result<Option<Assembled>, InstallError> {
    let unexpected = |part: &dyn std::fmt::Debug| InstallError::Unexpected {
        database,
        part: format!("{part:?}"),
    };
    let failed = |source| InstallError::Rebuild { database, source };
    let mut old = Some(old);
    let mut assembly: Option<Assembly> = None;
    let mut image = None;
    while let Some(piece) = next() {
        match piece {
            Piece::Message(SourceMessage::Heartbeat { .. }) => {}
            Piece::Message(SourceMessage::ImageBegin {
                database: of,
                term: _,
                position,
                page_count,
            }) if of == database => {
                let old = old.take().ok_or_else(|| unexpected(&"second beginning"))?;
                let begun = Assembly::begin(database, directory, old, position, page_count);
                assembly = Some(begun.map_err(failed)?);
            }
            Piece::Message(SourceMessage::Pages {
                database: of,
                pages,
            }) if of == database => {
                let assembly = assembly.as_mut().ok_or_else(|| unexpected(&"pages"))?;
                for (page, image) in pages.iter() {
                    assembly.receive(page, image).map_err(failed)?;
                    fail::fail_point!("primary::image_page");
                }
            }
            Piece::Message(SourceMessage::ImageEnd { database: of }) if of == database => {
                let assembly = assembly.take().ok_or_else(|| unexpected(&"end"))?;
                image = Some(assembly.finish().map_err(failed)?);
            }
            Piece::Message(message) => return Err(unexpected(&message)),
            Piece::Requests(table) => {
                let kept = keep_fetched(directory, &table)
                    .map_err(|source| InstallError::Files { database, source })?;
                if !kept {
                    let bytes = table.len() as u64;
                    return Err(InstallError::Requests { database, bytes });
                }
                return Ok(image);
            }
        }
    }
    Ok(None)
}

/// The pages of an open database. Blocks: reads every page.
fn old_pages(handle: Arc<DatabaseHandle>) -> OldPages {
    match handle.database().snapshot().and_then(OldPages::of) {
        Ok(old) => old,
        Err(EngineError::Unidentified { .. }) => {
            let hashes = handle.page_hashes().unwrap_or_default();
            OldPages::new(Unidentified(handle), hashes)
        }
        Err(error) => {
            tracing::warn!(database = %handle.id(), %error, "an old copy is of no use");
            OldPages::default()
        }
    }
}

/// Files at no known position, which only their owner reads.
#[derive(Debug)]
struct Unidentified(Arc<DatabaseHandle>);

impl PageSource for Unidentified {
    fn read(&mut self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> Result<(), PageError> {
        *into = *self.0.page(page)?;
        Ok(())
    }
}
