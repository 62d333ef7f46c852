//! A hook that applies a database's settings to a transaction. It can refuse one by its size, before its record is built.

use std::fmt::Debug;

use tidemark_protocol::connection_state::TokenTag;
use tidemark_protocol::{Failure, PAGE_SIZE, PageNo, TransactionBuilder};

use super::Owner;
use crate::error::ExecuteError;
use crate::files::free_pages;
use crate::sql::Purpose;

/// What a transaction does to the size of its database's file.
#[derive(Clone, Copy, Debug)]
pub struct Growth {
    /// The bytes of the pages that the transaction writes.
    pub bytes: usize,
    pub pages_before: u32,
    pub pages_after: u32,
}

/// What a transaction does to the pages in use, which are those of the file without the free ones.
#[derive(Clone, Copy, Debug)]
pub struct UsedPages {
    pub before: u32,
    pub after: u32,
    pub purpose: Purpose,
}

/// Accepts or refuses each transaction that the owner connection executes. A refused one has no effect.
pub trait Admission: Debug + Send + Sync {
    /// Whether to refuse a transaction in which dropping a table costs rows of another.
    fn has_drop_protection(&self) -> bool;

    /// Whether a `PRAGMA foreign_keys=OFF` that this token has sent on another connection counts.
    fn has_foreign_keys_off(&self, _token: TokenTag) -> bool {
        false
    }

    /// Whether a file of so many pages is larger than the database's size limit.
    fn is_above_limit(&self, pages: u32) -> bool;

    /// Returns an error to refuse a transaction. It has `used` if it takes or frees pages in a file above the limit, and is no restore.
    fn admit(&self, growth: Growth, used: Option<UsedPages>) -> Result<(), Failure>;
}

impl Owner {
    /// Asks whether a transaction may be proposed. A restore has no `purpose`.
    pub(super) fn admit(
        &self,
        pages: &TransactionBuilder,
        pages_after: u32,
        purpose: Option<Purpose>,
    ) -> Result<(), ExecuteError> {
        let Some(admission) = &self.admission else {
            return Ok(());
        };
        let growth = Growth {
            bytes: pages.byte_count(),
            pages_before: self.tip.page_count(),
            pages_after,
        };
        // The pages are sorted, and page 1 changes whenever a page is taken or freed.
        let first = (pages.image_count() > 0).then(|| pages.image(0));
        let first =
            first.filter(|(page, _)| *page == PageNo(1) && admission.is_above_limit(pages_after));
        let used = first.zip(purpose).map(|((_, after), purpose)| {
            let mut before = [0; PAGE_SIZE];
            self.lock()?.read_newest_page(PageNo(1), &mut before)?;
            Ok::<_, ExecuteError>(UsedPages {
                before: growth.pages_before.saturating_sub(free_pages(&before)),
                after: pages_after.saturating_sub(free_pages(after)),
                purpose,
            })
        });
        let admitted = admission.admit(growth, used.transpose()?);
        admitted.map_err(ExecuteError::Refused)
    }
}
