//! Page sources for the row decoder. Page reads fail once the job is cancelled, which aborts decoding.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use tidemark_engine::{Batch, View};
use tidemark_host::budget::{Holder, Work};
use tidemark_protocol::{Failure, PAGE_SIZE, PageNo};
use tidemark_rows::Pages;

use super::context::Job;

/// The most pages that [`RewoundView`] caches. Most transactions pass through the same few interior pages.
const CACHED_PAGES_MAX: usize = 128;

const DECODING: Work = Work {
    what: "reading a long row or a large schema",
    advice: "ask for fewer tables",
};

type Page = [u8; PAGE_SIZE];

struct State<'j, F> {
    job: &'j Job,
    page_count: u32,
    read: F,
}

impl<F: Fn(PageNo, &mut Page) -> io::Result<()>> Pages for State<'_, F> {
    fn page_count(&self) -> u32 {
        self.page_count
    }

    fn page(&self, page: PageNo, into: &mut Page) -> io::Result<()> {
        if self.job.is_cancelled() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        (self.read)(page, into)
    }

    fn reserve(&self, bytes: usize) -> Result<Box<dyn Any>, Failure> {
        let pool = &self.job.context.statement_bytes;
        match pool.try_reserve(Holder::NODE, bytes) {
            Some(reserved) => Ok(Box::new(reserved)),
            None => Err(DECODING.refusal(pool, bytes)),
        }
    }
}

fn state(
    job: &Job,
    page_count: u32,
    read: impl Fn(PageNo, &mut Page) -> io::Result<()>,
) -> impl Pages {
    State {
        job,
        page_count,
        read,
    }
}

pub(super) fn of_view(job: &Job, view: &View) -> impl Pages {
    state(job, view.page_count(), |page, into| {
        view.page(page, into).map_err(io::Error::other)
    })
}

pub(super) fn of_past(job: &Job, past: &dyn Pages) -> impl Pages {
    state(job, past.page_count(), |page, into| past.page(page, into))
}

/// A view rolled back to before the batches that led to it. Their transactions are then applied again, one at a time.
pub(super) struct RewoundView<'a> {
    job: &'a Job,
    view: &'a View,
    page_count: u32,
    /// The pages that may differ from the view's.
    overlay: BTreeMap<PageNo, Version<'a>>,
    cached: RefCell<BTreeMap<PageNo, Box<Page>>>,
}

enum Version<'a> {
    /// The old image in the first batch that replaces the page.
    Before(&'a Batch),
    Written(&'a Page),
}

impl<'a> RewoundView<'a> {
    pub(super) fn new(job: &'a Job, view: &'a View, batches: &'a [Arc<Batch>]) -> Self {
        let mut overlay = BTreeMap::new();
        for batch in batches {
            for page in batch.replaced() {
                overlay.entry(*page).or_insert(Version::Before(batch));
            }
        }
        let first = batches.first();
        Self {
            job,
            view,
            page_count: first.map_or(view.page_count(), |first| first.base_page_count()),
            overlay,
            cached: RefCell::default(),
        }
    }

    /// Returns the state before the next transaction.
    pub(super) fn before(&self) -> impl Pages {
        state(self.job, self.page_count, |page, into| {
            self.read(page, into)
        })
    }

    /// Returns the state after a transaction that wrote `written`, which is sorted by page number.
    pub(super) fn after(&self, written: &[(PageNo, &Page)], page_count: u32) -> impl Pages {
        state(self.job, page_count, |page, into| {
            let Ok(at) = written.binary_search_by_key(&page, |(page, _)| *page) else {
                return self.read(page, into);
            };
            *into = *written[at].1;
            Ok(())
        })
    }

    pub(super) fn apply(&mut self, written: &[(PageNo, &'a Page)], page_count: u32) {
        let versions = written
            .iter()
            .map(|&(page, it)| (page, Version::Written(it)));
        self.overlay.extend(versions);
        self.page_count = page_count;
    }

    fn read(&self, page: PageNo, into: &mut Page) -> io::Result<()> {
        let mut cached = self.cached.borrow_mut();
        match (self.overlay.get(&page), cached.get(&page)) {
            (Some(Version::Written(content)), _) => *into = **content,
            (Some(Version::Before(batch)), _) => {
                let is_there = batch.old_page(page, into).map_err(io::Error::other)?;
                assert!(is_there, "a batch lacks page {page}, which it replaces");
            }
            (None, Some(content)) => *into = **content,
            (None, None) => {
                self.view.page(page, into).map_err(io::Error::other)?;
                if cached.len() < CACHED_PAGES_MAX {
                    cached.insert(page, Box::new(*into));
                }
            }
        }
        Ok(())
    }
}
