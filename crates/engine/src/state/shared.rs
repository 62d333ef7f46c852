//! The state shared by a database's owner and its readers.
//!
//! After each apply, the owner publishes the new position together with the end of the WAL and the [dirty
//! pages](crate::state::dirty_pages). A snapshot takes all three under one lock, so it knows its exact position and never waits for I/O.

use std::sync::{Arc, OnceLock};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tidemark_host::DiskPath;
use tidemark_host::budget::Holder;
use tidemark_protocol::{LocalId, Position, Seq};

use crate::error::{EngineError, ReadError};
use crate::ffi::{AnyWal, Connection};
use crate::files::hash::Change;
use crate::files::open_directory::OpenDirectory;
use crate::files::page_files::PageFiles;
use crate::files::wal_format::WalEnd;
use crate::options::Options;
use crate::read::branch_view::BranchView;
use crate::sql::Sql;
use crate::state::connection_pool::KnownSchema;
use crate::state::dirty_pages::DirtyPages;
use crate::state::idle::LastUse;
use crate::state::known_hashes::{KnownHashes, Version};
use crate::state::listeners::Listeners;
use crate::state::wal_readers::WalReaders;

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) id: LocalId,
    pub(crate) path: DiskPath,
    pub(crate) options: Options,
    pub(crate) known: KnownHashes,
    visible: Mutex<VisibleState>,
    pub(crate) files: PageFiles,
    pub(crate) listeners: OnceLock<Arc<Listeners>>,
    /// Held for a whole apply, including the lookup of listeners, so that a new listener can wait for a running apply.
    pub(crate) applying: Mutex<()>,
    pub(crate) owner_use: LastUse,
    /// Keeps the directory marked as open until the last user of the files is gone.
    _directory: OpenDirectory,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SnapshotInfo {
    pub(crate) position: Position,
    pub(crate) pages: u32,
    /// The version of the page hashes that the snapshot's pages must match.
    pub(crate) version: Version,
}

/// The applied state.
#[derive(Debug, Default)]
struct VisibleState {
    /// `None` while the files match no known position.
    position: Option<Position>,
    pages: u32,
    version: Version,
    wal: WalReaders,
    dirty: DirtyPages,
    /// `None` until a request needs it, and again after a write to one of its pages.
    schema: Option<Arc<KnownSchema>>,
    branch_view: Option<BranchView>,
}

impl Shared {
    pub(crate) fn open(
        id: LocalId,
        path: DiskPath,
        options: Options,
        directory: OpenDirectory,
    ) -> Result<Self, EngineError> {
        let (files, end) = PageFiles::open(&path, &options.budget)?;
        let mut visible = VisibleState::default();
        visible.wal.end = end;
        Ok(Self {
            id,
            known: KnownHashes::new(id, path.clone()),
            files,
            path,
            options,
            visible: Mutex::new(visible),
            listeners: OnceLock::new(),
            applying: Mutex::default(),
            owner_use: LastUse::default(),
            _directory: directory,
        })
    }

    /// Opens a connection to the database through `wal`. It reads nothing yet.
    pub(crate) fn connect(&self, wal: AnyWal) -> Result<Sql, EngineError> {
        let options = &self.options;
        let connection = Connection::open(&self.path, wal, &options.limits);
        let connection = connection.map_err(|code| EngineError::of_code("open", code))?;
        connection.report_load(&options.budget, self.id);
        let connection = connection.charged_to(
            &options.budget,
            options.patterns.clone(),
            Holder::of(self.id),
        );
        Ok(Sql::new(
            connection,
            options.statements_cached,
            options.cache_kib,
        ))
    }

    pub(crate) fn position(&self) -> Option<Position> {
        self.visible.lock().position
    }

    /// Returns the applied position, or that of the branch view while the files are empty.
    pub(crate) fn read_position(&self) -> Option<Position> {
        let visible = self.visible.lock();
        match (visible.position, &visible.branch_view) {
            (Some(at), Some(branch_view)) if at.seq == Seq::ZERO => Some(branch_view.position),
            (position, _) => position,
        }
    }

    /// Whether a page was found that does not have its known hash.
    pub(crate) fn is_damaged(&self) -> bool {
        self.known.damage().is_some()
    }

    pub(crate) fn damaged_error(&self) -> ReadError {
        ReadError::Damaged { database: self.id }
    }

    pub(crate) fn poisoned_error(&self, reason: &str) -> EngineError {
        let (database, reason) = (self.id, reason.to_owned());
        EngineError::Poisoned { database, reason }
    }

    pub(crate) fn branch_view(&self) -> Option<BranchView> {
        self.visible.lock().branch_view.clone()
    }

    /// Sets the branch view. Returns the previous one, so that the caller drops it outside the lock.
    pub(crate) fn show(&self, branch_view: BranchView) -> Option<BranchView> {
        self.visible.lock().branch_view.replace(branch_view)
    }

    /// Returns the page count of the applied state.
    pub(crate) fn pages(&self) -> u32 {
        self.visible.lock().pages
    }

    /// Whether some applied pages are only in memory.
    pub(crate) fn has_dirty_pages(&self) -> bool {
        !self.visible.lock().dirty.is_empty()
    }

    /// Locks the state of the WAL. Readers wait for this lock, so do no I/O under it.
    pub(crate) fn wal(&self) -> MappedMutexGuard<'_, WalReaders> {
        MutexGuard::map(self.visible.lock(), |visible| &mut visible.wal)
    }

    /// Shows readers the newest version of the known hashes, to which `changes` have led. Its pages are in the files up to `end`, and
    /// in `dirty`.
    pub(crate) fn publish(
        &self,
        position: Option<Position>,
        changes: &[Change],
        end: Option<WalEnd>,
        dirty: DirtyPages,
    ) {
        let version = self.known.version();
        let pages = self.known.read().newest.page_count();
        let mut visible = self.visible.lock();
        (visible.position, visible.pages, visible.version) = (position, pages, version);
        visible.wal.end = end.unwrap_or(visible.wal.end);
        let schema = visible.schema.take_if(|it| it.may_be_changed_by(changes));
        let replaced = std::mem::replace(&mut visible.dirty, dirty);
        // Freeing may take long, so it happens without the lock.
        drop(visible);
        drop((replaced, schema));
    }

    /// Begins a read of the applied state, unless it is at no known position. The caller ends it with the returned read mark.
    pub(crate) fn begin_read(&self) -> Option<(SnapshotInfo, DirtyPages, u32)> {
        let mut visible = self.visible.lock();
        let info = SnapshotInfo {
            position: visible.position?,
            pages: visible.pages,
            version: visible.version,
        };
        Some((info, visible.dirty.clone(), visible.wal.begin_read()))
    }

    /// Returns the schema of `version`, which `read` reads unless it is known.
    pub(crate) fn schema(
        &self,
        version: Version,
        read: impl FnOnce() -> Option<KnownSchema>,
    ) -> Option<Arc<KnownSchema>> {
        let if_newest = || Some(self.visible.lock()).filter(|it| it.version == version);
        if let Some(known) = if_newest().and_then(|it| it.schema.clone()) {
            return Some(known);
        }
        let schema = Arc::new(read()?);
        if let Some(mut visible) = if_newest() {
            visible.schema.get_or_insert_with(|| Arc::clone(&schema));
        }
        Some(schema)
    }
}
