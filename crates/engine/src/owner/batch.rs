//! Collects transactions and the old pages that they overwrite, for change listeners.

use parking_lot::Mutex;
use tidemark_protocol::{PAGE_SIZE, PageNo, Transaction};

use super::Owner;
use crate::error::EngineError;
use crate::read::snapshot::Snapshot;
use crate::state::listeners::{Batch, OldImages};

/// Up to this many overwritten pages are copied for listeners. Above it, they are read from a snapshot.
const COPIED_PAGES_MAX: usize = (16 << 20) / PAGE_SIZE;

impl Owner {
    /// Reads the applied pages that `transactions` will replace.
    pub(super) fn listener_batch(
        &mut self,
        transactions: &[Transaction],
    ) -> Result<Batch, EngineError> {
        let base_page_count = self.shared.pages();
        let sizes = transactions.iter().map(|it| it.header().pages_after);
        let smallest = sizes.fold(base_page_count, u32::min);
        let mut replaced: Vec<PageNo> = transactions
            .iter()
            .flat_map(|transaction| transaction.pages().map(|(page, _)| page))
            .filter(|page| page.0 <= smallest)
            .collect();
        replaced.sort_unstable();
        replaced.dedup();
        replaced.extend((smallest + 1..=base_page_count).map(PageNo));

        let images = if replaced.len() > COPIED_PAGES_MAX {
            OldImages::Pinned(Box::new(Mutex::new(Snapshot::take(&self.shared)?)))
        } else {
            OldImages::Copied(self.lock()?.applied_pages(&replaced)?)
        };
        Ok(Batch {
            transactions: transactions.to_vec(),
            base_page_count,
            replaced,
            images,
        })
    }
}
