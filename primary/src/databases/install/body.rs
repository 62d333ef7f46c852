//! The HTTP body in which a peer sends a database image: its pages as replication messages, and then the request table, which
//! deduplicates retries.
//!
//! | bytes | field |
//! |---|---|
//! | messages | one `ImageBegin` among any number of `Pages` and `Heartbeat`, then `ImageEnd` |
//! | 8 | length of the table |
//! | length | the table or its later part, in the format of its file, with its own CRC |
//!
//! A body that ends anywhere else is truncated.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tidemark_consensus::TABLE_BYTES_MAX;
use tidemark_protocol::LocalId;
use tidemark_replication::stream::{
    ENVELOPE_BYTES, PAGES_PER_MESSAGE_MAX, SourceMessage, message_bytes,
};

use super::error::InstallError;

/// The size of an image's longest message: the database id, and pages with their numbers.
const MESSAGE_BYTES_MAX: usize = ENVELOPE_BYTES + 64 + PAGES_PER_MESSAGE_MAX * (4 + 4096);
const LENGTH_BYTES: usize = 8;

/// A piece of an image.
#[derive(Debug)]
pub(super) enum Piece {
    /// A message of the stream.
    Message(SourceMessage),
    /// The length of the table of requests, before the table is buffered.
    RequestsLength(usize),
    /// The table of requests, the last piece.
    Requests(Bytes),
}

/// Incrementally parses the body of an image response into pieces.
#[derive(Debug)]
pub(super) struct ImageParser {
    database: LocalId,
    buffer: BytesMut,
    /// This is `Some` after the image's end, with the length of the table once that is known.
    table: Option<Option<usize>>,
    complete: bool,
}

/// Encodes the length prefix of the request table.
pub(super) fn table_length(table: &Bytes) -> Bytes {
    let mut to = BytesMut::with_capacity(LENGTH_BYTES);
    to.put_u64_le(table.len() as u64);
    to.freeze()
}

impl ImageParser {
    pub(super) fn of(database: LocalId) -> Self {
        Self {
            database,
            buffer: BytesMut::new(),
            table: None,
            complete: false,
        }
    }

    pub(super) fn extend(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next piece, or `None` if it is not fully buffered yet.
    pub(super) fn next(&mut self) -> Result<Option<Piece>, InstallError> {
        let database = self.database;
        if self.table.is_none() {
            let message = |source| InstallError::Message { database, source };
            let Some(length) = message_bytes(&self.buffer).map_err(message)? else {
                return Ok(None);
            };
            if length > MESSAGE_BYTES_MAX {
                return Err(InstallError::Long {
                    database,
                    got: length,
                    max: MESSAGE_BYTES_MAX,
                });
            }
            if self.buffer.len() < length {
                return Ok(None);
            }
            let bytes = self.buffer.split_to(length).freeze();
            let decoded = SourceMessage::decode(&bytes).map_err(message)?;
            if matches!(decoded, SourceMessage::ImageEnd { .. }) {
                self.table = Some(None);
            }
            return Ok(Some(Piece::Message(decoded)));
        }
        if self.complete {
            return Ok(None);
        }
        if self.table == Some(None) && self.buffer.len() >= LENGTH_BYTES {
            let bytes = self.buffer.get_u64_le();
            let length = usize::try_from(bytes).unwrap_or(usize::MAX);
            if length > TABLE_BYTES_MAX {
                return Err(InstallError::Requests { database, bytes });
            }
            self.table = Some(Some(length));
            return Ok(Some(Piece::RequestsLength(length)));
        }
        match self.table {
            Some(Some(length)) if self.buffer.len() >= length => {
                self.complete = true;
                Ok(Some(Piece::Requests(self.buffer.split_to(length).freeze())))
            }
            _ => Ok(None),
        }
    }

    /// Checks that the body may end here.
    pub(super) fn end(&self) -> Result<(), InstallError> {
        let part = match self.table {
            None => "pages",
            Some(_) if !self.complete => "table of requests",
            Some(_) if !self.buffer.is_empty() => "bytes behind it",
            Some(_) => return Ok(()),
        };
        Err(InstallError::Truncated {
            database: self.database,
            part,
        })
    }
}

/// The body of an image of one page, and of an image of none.
pub(super) fn sample_bodies() -> Vec<Vec<u8>> {
    let database = LocalId::CATALOGUE;
    let position = tidemark_protocol::Position {
        epoch: tidemark_protocol::Epoch::FIRST,
        seq: tidemark_protocol::Seq(9),
        checksum: tidemark_protocol::StateChecksum(1),
    };
    let begin = SourceMessage::ImageBegin {
        database,
        term: tidemark_protocol::Term(3),
        position,
        page_count: 2,
    };
    let mut pages = tidemark_replication::stream::PagesBuilder::default();
    pages.push(tidemark_protocol::PageNo(2), &[7; 4096]);
    let pages = pages.take();
    let pages = SourceMessage::Pages { database, pages };
    let end = SourceMessage::ImageEnd { database };
    let body = |messages: &[&SourceMessage], table: &'static [u8]| {
        let table = Bytes::from_static(table);
        let messages = messages.iter().flat_map(|message| message.encode());
        messages.chain(table_length(&table)).chain(table).collect()
    };
    vec![
        body(&[&begin, &pages, &end], b"a table"),
        body(&[&begin, &end], b""),
    ]
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const DATABASE: LocalId = LocalId::CATALOGUE;

    fn body() -> Vec<u8> {
        sample_bodies().remove(0)
    }

    #[test]
    fn body_gives_the_same_pieces_however_it_is_cut() {
        let body = body();
        for chunk in [1, 7, 4096, body.len()] {
            let mut pieces = ImageParser::of(DATABASE);
            let mut seen = Vec::new();
            for bytes in body.chunks(chunk) {
                assert!(pieces.end().is_err(), "not at its end yet");
                pieces.extend(bytes);
                while let Some(piece) = pieces.next().unwrap() {
                    seen.push(piece);
                }
            }
            pieces.end().unwrap();
            assert_eq!(seen.len(), 5);
            assert!(matches!(seen[3], Piece::RequestsLength(7)));
            assert!(matches!(&seen[4], Piece::Requests(table) if table == &b"a table"[..]));
        }
    }

    #[test]
    fn lengths_beyond_the_bounds_are_refused_before_anything_is_kept() {
        let mut long = body();
        long[8..12].copy_from_slice(&u32::MAX.to_le_bytes());
        let mut pieces = ImageParser::of(DATABASE);
        pieces.extend(&long[..ENVELOPE_BYTES]);
        assert!(pieces.next().is_err());

        let mut long = body();
        let at = long.len() - 7 - LENGTH_BYTES;
        long[at..at + LENGTH_BYTES].copy_from_slice(&(1_u64 << 60).to_le_bytes());
        let mut pieces = ImageParser::of(DATABASE);
        pieces.extend(&long);
        let refused = loop {
            match pieces.next() {
                Ok(Some(_)) => {}
                refused => break refused,
            }
        };
        assert!(matches!(refused, Err(InstallError::Requests { .. })));
    }
}
