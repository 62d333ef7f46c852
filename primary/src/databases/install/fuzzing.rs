//! See [`crate::fuzzing`].

use tidemark_protocol::LocalId;

use super::body::{ImageParser, Piece};

/// Decodes an image that arrives in chunks of this size. Returns the number of its pieces if it is whole.
pub fn image(bytes: &[u8], chunk: usize) -> Option<usize> {
    let mut pieces = ImageParser::of(LocalId::CATALOGUE);
    let mut count = 0;
    for bytes in bytes.chunks(chunk.max(1)) {
        pieces.extend(bytes);
        while let Some(piece) = pieces.next().ok()? {
            count += 1;
            assert!(
                !matches!(piece, Piece::Requests(_))
                    || pieces.next().is_ok_and(|more| more.is_none()),
                "the table of requests is the last piece"
            );
        }
    }
    pieces.end().ok().map(|()| count)
}

/// Returns an image of one page, and one of none.
pub fn images() -> Vec<Vec<u8>> {
    super::body::sample_bodies()
}
