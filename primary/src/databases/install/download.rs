//! Downloads a database image (its pages and its request table) from a peer.

use std::time::Duration;

use axum::http::{HeaderValue, StatusCode};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use tidemark_net::{Answer, PeerClient};
use tidemark_protocol::{LocalId, Position, with_causes};
use tidemark_replication::stream::{Pages, SourceMessage};
use tokio::time::timeout;

use super::body::{ImageParser, Piece};
use super::error::InstallError;
use super::serve::{DELETED, HASHES_MAX, IMAGE_PATH, REQUESTS_AFTER, RESUMES_HEADER};

/// Read timeout. The peer sends heartbeats while it has no pages to send.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
/// The slowest assumed upload, 1 Mbit/s. It sets the timeout for sending hashes, as the HTTP client reports no progress.
const BYTES_PER_MS_MIN: u64 = 125;
/// The most bytes kept from the body of an error response.
const REASON_BYTES_MAX: usize = 1024;

/// A part of an image.
pub(super) enum Part {
    /// The position and the size of the database. Pages may come before and after this.
    Begin {
        position: Position,
        page_count: u32,
    },
    Pages(Pages),
    /// The length of the request table, which has not been received yet.
    RequestsLength(usize),
    /// The request table, which comes last.
    Requests(Bytes),
}

/// A database image that is being downloaded from a peer.
pub(super) struct Download {
    database: LocalId,
    response: Answer,
    pieces: ImageParser,
    position: Option<Position>,
}

impl Download {
    /// Requests the pages that differ from `hashes`, and the request table's entries after `requests_after`. Returns `None` if the
    /// peer reports that the database was deleted.
    pub(super) async fn begin(
        client: &PeerClient,
        source_url: &str,
        database: LocalId,
        hashes: &[u64],
        requests_after: Option<Position>,
    ) -> Result<Option<Self>, InstallError> {
        if source_url.is_empty() {
            return Err(InstallError::Source { database });
        }
        let mut body = BytesMut::with_capacity(hashes.len().min(HASHES_MAX) * 8);
        for hash in hashes.iter().take(HASHES_MAX) {
            body.extend_from_slice(&hash.to_le_bytes());
        }
        let sending = Duration::from_millis(body.len() as u64 / BYTES_PER_MS_MIN);
        let path = IMAGE_PATH.replace("{uuid}", &database.to_string());
        let mut request = client
            .post(source_url, &path, body)
            .header(RESUMES_HEADER, 1);
        if let Some(position) = requests_after {
            request = request.header(REQUESTS_AFTER, serde_json::json!(position));
        }
        let failed = |reason| InstallError::Connection { database, reason };
        let silent = |_elapsed| InstallError::Silent {
            database,
            silence: READ_TIMEOUT,
        };
        let mut response = timeout(sending + READ_TIMEOUT, request.send())
            .await
            .map_err(silent)?
            .map_err(|error| failed(error.to_string()))?;
        let status = response.status();
        if status.is_success() {
            return Ok(Some(Self {
                database,
                response,
                pieces: ImageParser::of(database),
                position: None,
            }));
        }
        // A bare 410 could come from any server. Trust it only if its header names the deleted database.
        let deleted = response.headers().get(DELETED);
        let names = |deleted: &HeaderValue| *deleted == database.to_string();
        if status == StatusCode::GONE
            && database != LocalId::CATALOGUE
            && deleted.is_some_and(names)
        {
            return Ok(None);
        }
        let text = timeout(READ_TIMEOUT, next_chunk(&mut response))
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

    /// Returns the next part, or `None` after the last one of a whole image.
    pub(super) async fn next(&mut self) -> Result<Option<Part>, InstallError> {
        while let Some(piece) = self.next_piece().await? {
            match piece {
                Piece::Message(SourceMessage::Heartbeat { .. }) => {}
                Piece::Message(SourceMessage::ImageEnd { database })
                    if database == self.database => {}
                Piece::Message(SourceMessage::Pages { database, pages })
                    if database == self.database =>
                {
                    return Ok(Some(Part::Pages(pages)));
                }
                Piece::Message(SourceMessage::ImageBegin {
                    database,
                    term: _,
                    position,
                    page_count,
                }) if database == self.database && self.position.is_none() => {
                    self.position = Some(position);
                    return Ok(Some(Part::Begin {
                        position,
                        page_count,
                    }));
                }
                Piece::Message(message) => return Err(self.unexpected(format!("{message:?}"))),
                Piece::RequestsLength(bytes) => return Ok(Some(Part::RequestsLength(bytes))),
                Piece::Requests(table) => return Ok(Some(Part::Requests(table))),
            }
        }
        Ok(None)
    }

    /// Returns the position of an image that has ended.
    pub(super) fn position(&self) -> Result<Position, InstallError> {
        self.position
            .ok_or_else(|| self.unexpected("end".to_owned()))
    }

    fn unexpected(&self, part: String) -> InstallError {
        let database = self.database;
        InstallError::Unexpected { database, part }
    }

    async fn next_piece(&mut self) -> Result<Option<Piece>, InstallError> {
        let database = self.database;
        loop {
            if let Some(piece) = self.pieces.next()? {
                return Ok(Some(piece));
            }
            let chunk = timeout(READ_TIMEOUT, next_chunk(&mut self.response)).await;
            let chunk = chunk.map_err(|_elapsed| InstallError::Silent {
                database,
                silence: READ_TIMEOUT,
            })?;
            match chunk.map_err(|reason| InstallError::Connection { database, reason })? {
                Some(chunk) => self.pieces.extend(&chunk),
                None => return self.pieces.end().map(|()| None),
            }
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
