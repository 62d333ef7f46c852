//! Reads a copy of the catalogue.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_catalogue::{Catalogue, CatalogueError, CatalogueReader, CatalogueReading};
use tidemark_engine::{Control, Database, PinnedRead, ReadError};
use tidemark_protocol::Position;
use tidemark_protocol::render::RowCollector;

/// The timeout for one piece of the catalogue, which takes milliseconds on a node that is not overloaded.
const PIECE_TIMEOUT: Duration = Duration::from_secs(30);

/// The reason why a catalogue was not read.
#[derive(Debug, thiserror::Error)]
pub enum CatalogueReadError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Content(#[from] CatalogueError),
}

/// Runs `reader` on one snapshot of the catalogue, and returns that snapshot's position too. Blocks.
pub fn read_catalogue(
    database: &Arc<Database>,
    reader: CatalogueReader,
) -> Result<(Position, CatalogueReading), CatalogueReadError> {
    let (mut transaction, mut position) = (PinnedRead::begin(database)?, None);
    let reading = reader.read(|statement| {
        let control = Control::until(Instant::now() + PIECE_TIMEOUT);
        let mut collected = RowCollector::default();
        let at = transaction.read(&[statement], &control, &mut collected)?;
        assert_eq!(*position.get_or_insert(at), at, "the snapshot has changed");
        Ok::<_, CatalogueReadError>(collected.rows)
    })?;
    Ok((position.expect("a statement has run"), reading))
}

/// Reads a whole catalogue. Blocks.
pub fn read_whole_catalogue(
    database: &Arc<Database>,
) -> Result<(Position, Catalogue), CatalogueReadError> {
    match read_catalogue(database, CatalogueReader::default())? {
        (position, CatalogueReading::Whole(catalogue)) => Ok((position, catalogue)),
        (_, CatalogueReading::Changes(_) | CatalogueReading::Lost) => {
            unreachable!("the whole catalogue was asked for")
        }
    }
}
