//! Serves this voter's history to another member that lacks some of it ([`super::backfill`]).
//!
//! | `GET /tidemark/v1/cell/history` + | answer |
//! |---|---|
//! | nothing | [`HistoryList`], as JSON |
//! | `/UUID` | [`Listing`], as JSON |
//! | `/UUID/FILE/FROM` | the bytes of a file from that offset, [`PIECE_BYTES_MAX`] at most |

use std::io::{Read as _, Seek as _, SeekFrom};
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use serde::{Deserialize, Serialize};
use tidemark_archive::{FileInfo, History, Link};
use tidemark_protocol::{LocalId, Position, with_causes};

use super::files::failed;
use super::retention::read_deleted_ms;
use super::{Archive, HistoryError};

pub(super) const HISTORY_PATH: &str = "/tidemark/v1/cell/history";
/// The most bytes of a file in one answer.
pub(super) const PIECE_BYTES_MAX: u64 = 4 << 20;

/// The histories that a voter has.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct HistoryList {
    pub(super) databases: Vec<LocalId>,
    /// The voter is fetching history itself, so it may soon have more.
    pub(super) fetching: bool,
}

/// The files of one history.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Listing {
    files: Vec<Listed>,
    /// The history also has the file [`Link::FILE`].
    #[serde(default)]
    pub(super) linked: bool,
    /// The time when the voter found the database deleted, in milliseconds since 1970.
    pub(super) deleted_ms: Option<u64>,
}

/// A [`FileInfo`] as it is sent.
#[derive(Debug, Serialize, Deserialize)]
struct Listed {
    first: Position,
    last: Option<Position>,
    bytes: u64,
}

impl Listing {
    pub(super) fn file_infos(&self) -> impl Iterator<Item = FileInfo> {
        let files = self.files.iter();
        files.map(|&Listed { first, last, bytes }| FileInfo { first, last, bytes })
    }
}

type Shared = State<Option<Arc<Archive>>>;

/// Returns the routes by which other members read this voter's history. `archive` is `None` if it keeps none.
pub fn routes(archive: Option<Arc<Archive>>) -> Router {
    let of_database = format!("{HISTORY_PATH}/{{database}}");
    Router::new()
        .route(HISTORY_PATH, get(histories))
        .route(&of_database, get(listing))
        .route(&format!("{of_database}/{{file}}/{{from}}"), get(piece))
        .with_state(archive)
}

async fn histories(State(archive): Shared) -> Response {
    let histories = async {
        let Some(archive) = &archive else {
            return Ok(Some(json(&HistoryList::default())));
        };
        Ok(Some(json(&HistoryList {
            fetching: archive.is_fetching(),
            databases: archive.histories().await?,
        })))
    };
    answer(histories.await)
}

async fn listing(State(archive): Shared, Path(database): Path<LocalId>) -> Response {
    let list = |history: &History| {
        let directory = history.directory();
        let deleted = read_deleted_ms(directory).map_err(|error| failed("read", directory, error));
        let files = history.file_infos()?.into_iter();
        let files = files.map(|FileInfo { first, last, bytes }| Listed { first, last, bytes });
        Ok(json(&Listing {
            files: files.collect(),
            linked: matches!(Link::read(directory), Ok(Some(_))),
            deleted_ms: deleted?,
        }))
    };
    answer(match &archive {
        Some(archive) => archive.read(database, list).await.map(Some),
        None => Ok(None),
    })
}

async fn piece(
    State(archive): Shared,
    Path((database, file, from)): Path<(LocalId, String, u64)>,
) -> Response {
    answer(match &archive {
        Some(archive) if FileInfo::is_name(&file) => {
            archive.read_piece(database, &file, from).await.map(Some)
        }
        Some(_) | None => Ok(None),
    })
}

fn answer(body: Result<Option<Vec<u8>>, HistoryError>) -> Response {
    match body {
        Ok(Some(body)) => body.into_response(),
        Ok(None) => (StatusCode::NOT_FOUND, "this voter keeps no such history").into_response(),
        Err(error) => (StatusCode::CONFLICT, with_causes(&error)).into_response(),
    }
}

fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("plain fields")
}

impl Archive {
    async fn read_piece(
        &self,
        database: LocalId,
        file: &str,
        from: u64,
    ) -> Result<Vec<u8>, HistoryError> {
        let path = self.directory(database).join(file);
        let read = self.on_thread(move || {
            let mut piece = Vec::new();
            let read = path.open().and_then(|mut file| {
                file.seek(SeekFrom::Start(from))?;
                file.take(PIECE_BYTES_MAX).read_to_end(&mut piece)
            });
            read.map_err(|error| failed("read", &path, error))
                .map(|_| piece)
        });
        Ok(read.await??)
    }
}
