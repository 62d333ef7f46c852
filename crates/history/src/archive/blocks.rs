//! Reads the archived transactions that follow a state, locally or from another voter.
//!
//! Blocks are transferred in their stored form, in chunks (*pieces*) of either whole blocks or part of one large block. If a download
//! mixes pieces of different blocks from two voters, the block's CRC fails and the caller retries.

use std::io::Write;

use bytes::Bytes;
use tidemark_archive::block::{BlockHeader, HEADER_BYTES};
use tidemark_archive::{ArchiveError, BlockReader};
use tidemark_protocol::{Failure, LocalId, PAGE_SIZE, Position};

use super::files::failed;
use super::routes::PIECE_BYTES_MAX;
use super::{Archive, HistoryError, disk_space};

impl Archive {
    /// Returns a reader for some of the transactions that follow `after`. It sees all that were recorded before the call.
    pub async fn blocks(
        &self,
        database: LocalId,
        after: Position,
    ) -> Result<BlockReader, HistoryError> {
        let found = self.read(database, move |history| {
            let blocks = history.blocks_after(after, u64::MAX)?;
            blocks.check().map(|()| blocks)
        });
        found.await
    }

    /// Returns a chunk of stored blocks for another voter's [`Archive::download_blocks`].
    pub async fn piece_of_blocks(
        &self,
        database: LocalId,
        after: Position,
        offset: u64,
    ) -> Result<Vec<u8>, HistoryError> {
        let piece = self.read(database, move |history| {
            let blocks = history.blocks_after(after, PIECE_BYTES_MAX)?;
            if offset == 0 {
                blocks.check()?;
            }
            blocks.stored_bytes(offset, PIECE_BYTES_MAX)
        });
        piece.await
    }

    /// Like [`Archive::blocks`], from another voter's history. `fetch` returns the piece at an offset.
    pub async fn download_blocks<F: Future<Output = Result<Bytes, Failure>>>(
        &self,
        database: LocalId,
        after: Position,
        fetch: impl Fn(u64) -> F,
    ) -> Result<BlockReader, HistoryError> {
        let mut piece = fetch(0).await.map_err(HistoryError::Remote)?;
        let header = piece
            .first_chunk()
            .and_then(|it| BlockHeader::decode(it).ok());
        let first_bytes =
            HEADER_BYTES as u64 + u64::from(header.ok_or_else(corrupt_download_error)?.packed);
        let (root, path) = (self.root.clone(), self.scratch(database));
        let name = path.clone();
        let created = self.on_thread(move || {
            disk_space::check(&root, first_bytes)?;
            let file = name
                .create_new()
                .map_err(|error| failed("create", &name, error))?;
            name.remove_file()
                .map_err(|error| failed("remove", &name, error))?;
            Ok::<_, ArchiveError>(file)
        });
        let (mut file, mut length) = (created.await??, 0);
        while !piece.is_empty() {
            length += piece.len() as u64;
            self.note_progress(piece.len() / PAGE_SIZE);
            let written = self.on_thread(move || file.write_all(&piece).map(|()| file));
            file = written
                .await?
                .map_err(|error| failed("write", &path, error))?;
            if length >= first_bytes {
                return Ok(BlockReader::new(path, file, 0..length, after));
            }
            piece = fetch(length).await.map_err(HistoryError::Remote)?;
        }
        Err(corrupt_download_error())
    }
}

fn corrupt_download_error() -> HistoryError {
    let text = "transactions arrived damaged from another voter's history: try again";
    HistoryError::Remote(Failure::unavailable(text))
}
