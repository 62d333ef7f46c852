//! Runs SQL on libSQL, turns each write into a record of pages, and applies such records to a database's files.
//!
//! One database is a directory with the files `main.db`, `main.db-wal`, `positions` and, if it is large, `hashes`.
//! [`Database::open`] returns two handles:
//!
//! * The [`Owner`] is the only writer. It keeps the transactions that it has executed in memory until the cell has committed
//!   them and [`Owner::apply_pending`] applies them. So no reader sees a write that may still be lost.
//! * The [`Database`] is shared by all readers. Every read reports the exact [`Position`] of its snapshot.
//!
//! ```text
//! durable <= position <= tip        (per database; equal but for what is under way)
//! ```
//!
//! The crate is synchronous. SQL runs on the caller's [`tidemark_host::Threads`], where a [`tidemark_host::Strand`] turns an
//! owner into an actor. No libSQL type leaves this crate, and all `unsafe` code is in `ffi`.

mod authorizer;
mod backfill;
mod branch_view;
mod cache_metrics;
mod database;
mod dirty_pages;
mod error;
mod export;
mod ffi;
mod file_assembly;
mod file_copy;
mod files;
mod finding;
mod genesis;
mod hash;
mod hash_file;
mod idle;
mod index_advice;
mod inspect;
mod known_hashes;
mod layout;
mod listeners;
mod open_directory;
mod options;
mod overlay;
mod owner;
mod pinned_read;
mod positions_journal;
mod read_queue;
mod reader_wal;
mod readers;
mod rebuild;
mod run_control;
mod sabotage;
mod shared;
mod snapshot;
mod spill;
mod sql;
mod sql_buffer;
mod sql_file;
mod stored_position;
mod verify;
mod view;
mod wal_format;

pub use backfill::{Copied, Copier};
pub use branch_view::StatePages;
pub use cache_metrics::{CacheFigures, cache_figures};
pub use database::{Database, Opened};
pub use dirty_pages::DirtyBudget;
pub use error::{
    ApplyError, EngineError, ExecuteError, ExportError, OpenError, PlanError, ReadError,
    RebuildError, SqlError,
};
pub use export::{FileError, SqliteFile};
pub use ffi::{bound_statement_memory, caches_share_a_lock, write_back};
pub use file_assembly::{
    AssemblyError, Image, ImageReceiver, OldPages, PageError, PageSource, Received, SavedPages,
};
pub use files::{is_marked, mark_damaged};
pub use finding::{Finding, Severity};
pub use genesis::position as genesis_position;
pub use hash::{LOCK_PAGE, page_hash};
pub use hash_file::opens_quickly;
pub use idle::IdleRule;
pub use inspect::{Depth, Inspection, Stored, inspect};
pub use layout::table_layout;
pub use listeners::{Batch, Listener, Listeners, Listening};
pub use open_directory::is_open;
pub use options::{Limits, Options, SMALL_BYTES_MAX};
pub use owner::{CheckpointMode, CheckpointReport, Owner};
pub use pinned_read::Pinned;
pub use read_queue::{ReadPermit, thread_time};
pub use rebuild::{Prepared, Rebuild};
pub use run_control::{Control, Stamp};
pub use snapshot::Snapshot;
pub use spill::Spill;
pub use sql_file::{SqlFile, SqlFileError};
pub use stored_position::claimed_position;
pub use verify::{VERIFY_RATE, VERIFY_WAIT, VerifyError};
pub use view::{Tracked, View};

#[doc(no_inline)]
pub use tidemark_protocol::Position;
