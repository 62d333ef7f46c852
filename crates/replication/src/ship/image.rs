//! An image for a copy that transactions cannot continue: the pages that differ from the newest state.
//!
//! The receiver's page hashes say what it has, and a snapshot says what it should have. An old copy gets each changed page once, a
//! damaged copy gets the damaged pages, and an empty one gets all pages.

use std::collections::HashMap;
use std::sync::Arc;

use tidemark_engine::{Database, EngineError, page_hash};
use tidemark_protocol::{DatabaseId, PAGE_SIZE, PageNo, Position, Term};

use crate::stream::{PAGES_PER_MESSAGE_MAX, PagesBuilder, SourceMessage};

/// The page hashes that a replica has sent so far, by database.
#[derive(Debug, Default)]
pub(crate) struct HashesInProgress(HashMap<DatabaseId, Vec<u64>>);

/// A replica sent its hashes out of order.
#[derive(Debug, thiserror::Error)]
#[error("page hashes of database {database} start at page {first}, expected {expected}")]
pub(crate) struct HashesError {
    database: DatabaseId,
    first: PageNo,
    expected: u64,
}

impl HashesInProgress {
    /// Discards the hashes received for this database.
    pub(crate) fn forget(&mut self, database: DatabaseId) {
        self.0.remove(&database);
    }

    /// Adds a piece. Returns all hashes once they are complete.
    pub(crate) fn add(
        &mut self,
        database: DatabaseId,
        first: PageNo,
        last: bool,
        hashes: Vec<u64>,
    ) -> Result<Option<Vec<u64>>, HashesError> {
        let known = self.0.entry(database).or_default();
        let expected = known.len() as u64 + 1;
        if u64::from(first.0) != expected {
            self.0.remove(&database);
            return Err(HashesError {
                database,
                first,
                expected,
            });
        }
        known.extend(hashes);
        Ok(if last { self.0.remove(&database) } else { None })
    }
}

/// After this many pages the receiver gets a sign that the work goes on.
const PAGES_PER_KEEPALIVE: u32 = 16 * 1024;

/// Sends the pages of the newest state whose hashes differ from `theirs`. It blocks, so it runs on a SQL thread.
///
/// If `deliver` returns false, this stops and returns `None`. `deliver` is also called with `None` at intervals, as a keepalive.
pub fn send_image(
    database: &Arc<Database>,
    term: Term,
    theirs: &[u64],
    mut deliver: impl FnMut(Option<SourceMessage>) -> bool,
) -> Result<Option<Position>, EngineError> {
    let mut snapshot = database.snapshot()?;
    let (id, position) = (database.id(), snapshot.position());
    let page_count = snapshot.page_count();
    let begin = SourceMessage::ImageBegin {
        database: id,
        term,
        position,
        page_count,
    };
    if !deliver(Some(begin)) {
        return Ok(None);
    }
    let message = |pages| {
        Some(SourceMessage::Pages {
            database: id,
            pages,
        })
    };
    let mut batch = PagesBuilder::default();
    let mut image = [0; PAGE_SIZE];
    for number in 1..=page_count {
        if number % PAGES_PER_KEEPALIVE == 0 && !deliver(None) {
            return Ok(None);
        }
        let page = PageNo(number);
        snapshot.page(page, &mut image)?;
        if theirs.get(number as usize - 1) == Some(&page_hash(page, &image)) {
            continue;
        }
        batch.push(page, &image);
        if batch.len() == PAGES_PER_MESSAGE_MAX && !deliver(message(batch.take())) {
            return Ok(None);
        }
    }
    if !batch.is_empty() && !deliver(message(batch.take())) {
        return Ok(None);
    }
    let ended = deliver(Some(SourceMessage::ImageEnd { database: id }));
    Ok(ended.then_some(position))
}
