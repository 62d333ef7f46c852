//! A node with one real database and no cluster, for this crate's tests.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use parking_lot::Mutex;
use tidemark_engine::{
    CheckpointMode, Control, Database, ExecuteError, Listeners, Opened, Options, Stamp, page_hash,
};
use tidemark_host::TempDir;
use tidemark_protocol::node::Answer;
use tidemark_protocol::render::{Discard, RowCollector};
use tidemark_protocol::{
    Bookmark, BookmarkKey, DatabaseId, Execute, Executed, Failure, FailureKind, LocalId, PAGE_SIZE,
    PageNo, Position, ReadContract, Seq, Statement, Transaction, Value, Why,
};

use crate::{Copies, CopyInfo, OpenCopy};

pub(crate) struct TestNode {
    pub(crate) id: DatabaseId,
    /// The result of [`Copies::find`]. A missing position is filled in from the database.
    pub(crate) info: Mutex<Option<CopyInfo>>,
    pub(crate) opened: Mutex<Option<Opened>>,
    pub(crate) directory: TempDir,
    listeners: Arc<Listeners>,
}

const KEY: BookmarkKey = BookmarkKey::new([7; 16]);

const STAMP: Stamp = Stamp {
    request: None,
    proposed_at_ms: 1,
    after: Seq::ZERO,
};

impl TestNode {
    pub(crate) fn new() -> Arc<Self> {
        let id = "00000000-0000-4000-8000-000000000007".parse().unwrap();
        let node = Self {
            id,
            info: Mutex::new(Some(CopyInfo {
                id: LocalId::first(id),
                key: KEY,
                position: None,
                has_jurisdiction: false,
                leads: true,
                stale: None,
            })),
            opened: Mutex::default(),
            directory: TempDir::new().unwrap(),
            listeners: Arc::default(),
        };
        node.jump(&[]);
        Arc::new(node)
    }

    pub(crate) fn database(&self) -> Arc<Database> {
        Arc::clone(&self.opened.lock().as_ref().unwrap().database)
    }

    pub(crate) fn position(&self) -> Position {
        self.database().position().unwrap()
    }

    pub(crate) fn bookmark(&self) -> Bookmark {
        Bookmark::issue(&KEY, self.id, self.position())
    }

    /// Commits and applies one transaction. Returns `None` if it wrote nothing.
    pub(crate) fn try_write(&self, sql: &str) -> Result<Option<Transaction>, ExecuteError> {
        write(self.opened.lock().as_mut().unwrap(), sql)
    }

    pub(crate) fn write(&self, sql: &str) -> Bookmark {
        self.try_write(sql)
            .unwrap_or_else(|error| panic!("{sql}: {error}"));
        self.bookmark()
    }

    /// Reopens the files, and commits `sql` without notifying any listener.
    pub(crate) fn jump(&self, sql: &[&str]) -> Vec<Transaction> {
        let mut slot = self.opened.lock();
        if let Some(mut old) = slot.take() {
            old.owner.checkpoint(CheckpointMode::Truncate).unwrap();
        }
        let path = self.directory.path().canonicalize().unwrap();
        let late = control().deadline;
        while tidemark_engine::is_open(&path) && Instant::now() < late {
            std::thread::yield_now();
        }
        let opened = slot
            .insert(Database::open(&path, LocalId::first(self.id), &Options::default()).unwrap());
        let written = sql
            .iter()
            .filter_map(|sql| write(opened, sql).unwrap())
            .collect();
        opened.database.set_listeners(&self.listeners);
        written
    }

    pub(crate) fn rows(&self, sql: &str) -> Vec<Vec<Value>> {
        let mut rows = RowCollector::default();
        self.database()
            .read(&[statement(sql)], &control(), &mut rows)
            .unwrap();
        rows.rows
    }

    /// Returns all pages of the present state.
    pub(crate) fn pages(&self) -> Vec<[u8; PAGE_SIZE]> {
        let view = self.database().view().unwrap();
        let mut pages = vec![[0; PAGE_SIZE]; view.page_count() as usize];
        for (number, page) in (1..).zip(&mut pages) {
            view.page(PageNo(number), page).unwrap();
        }
        pages
    }

    pub(crate) fn restore(&self, pages: &[[u8; PAGE_SIZE]]) -> Option<Transaction> {
        let hashes: Vec<_> = (1..)
            .zip(pages)
            .map(|(number, page)| page_hash(PageNo(number), page))
            .collect();
        let read = |page: PageNo, into: &mut [u8; PAGE_SIZE]| {
            *into = pages[page.0 as usize - 1];
            Ok(())
        };
        let mut opened = self.opened.lock();
        let owner = &mut opened.as_mut().unwrap().owner;
        let transaction = owner.restore(&hashes, read, &STAMP, &[]).unwrap()?;
        owner.apply_pending(transaction.header().next.seq).unwrap();
        Some(transaction)
    }
}

#[async_trait]
impl Copies for TestNode {
    fn listeners(&self) -> &Arc<Listeners> {
        &self.listeners
    }

    fn find(&self, database: DatabaseId) -> Option<CopyInfo> {
        let info = self.info.lock().clone().filter(|_| database == self.id)?;
        let position = info.position.or_else(|| Some(self.position()));
        Some(CopyInfo { position, ..info })
    }

    fn name_of(&self, database: DatabaseId) -> Option<String> {
        self.find(database).map(|_| "shop".to_owned())
    }

    async fn open(&self, database: DatabaseId) -> Option<OpenCopy> {
        self.find(database)?;
        Some(OpenCopy::new(self.database(), Arc::new(())))
    }

    /// Checks the bookmark without waiting, and runs no statement.
    async fn read(&self, request: Execute) -> Result<Executed, Failure> {
        if self.find(request.database).is_none() {
            return Ok(Executed::Forward(Why::UnknownDatabase));
        }
        if let ReadContract::Bookmark(bookmark) = request.read {
            let seen = bookmark.verify(&KEY, self.id);
            let seen =
                seen.map_err(|error| Failure::new(FailureKind::BadBookmark, error.to_string()))?;
            if !self.position().reached(&seen) {
                return Ok(Executed::Forward(Why::Behind));
            }
        }
        Ok(Executed::Answer(Answer {
            results: Default::default(),
            bookmark: self.bookmark(),
            repeated: false,
            tally: Default::default(),
            delivered: Default::default(),
            lease: None,
            connection: None,
        }))
    }
}

fn write(opened: &mut Opened, sql: &str) -> Result<Option<Transaction>, ExecuteError> {
    let owner = &mut opened.owner;
    let written = owner.execute(&[statement(sql)], &STAMP, &control(), &mut Discard)?;
    if let Some(transaction) = &written {
        owner.apply_pending(transaction.header().next.seq).unwrap();
    }
    Ok(written)
}

pub(crate) fn statement(sql: &str) -> Statement {
    Statement {
        sql: sql.to_owned(),
        params: Vec::new(),
    }
}

pub(crate) fn control() -> Control {
    Control::until(Instant::now() + Duration::from_secs(120))
}
