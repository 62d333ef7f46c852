//! The pages that a voter has before it fetches a peer's image.

use std::sync::Arc;

use tidemark_engine::{EngineError, OldPages, PageError, PageSource};
use tidemark_protocol::{PAGE_SIZE, PageNo};

use crate::pipeline::Line;

/// The pages of an open database. Blocks: reads every page.
pub(super) fn old_pages(line: Arc<Line>) -> OldPages {
    match line.database().snapshot().and_then(OldPages::of) {
        Ok(old) => old,
        Err(EngineError::Unidentified { .. }) => {
            let hashes = line.page_hashes().unwrap_or_default();
            OldPages::new(Unidentified(line), hashes)
        }
        Err(error) => {
            tracing::warn!(database = %line.id(), %error, "an old copy is of no use");
            OldPages::default()
        }
    }
}

/// Files at no known position, which only their owner reads.
#[derive(Debug)]
struct Unidentified(Arc<Line>);

impl PageSource for Unidentified {
    fn read(&mut self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> Result<(), PageError> {
        *into = *self.0.page(page)?;
        Ok(())
    }
}
