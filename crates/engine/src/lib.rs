//! Runs SQL on libSQL, captures each write as a *record* of its changed pages, and applies such records to a database's files.
//!
//! One database is a directory with the files `main.db`, `main.db-wal`, `positions` and, if it is large, `hashes`.
//! [`Database::open`] returns two handles:
//!
//! * The [`Owner`] is the only writer. It keeps the transactions that it has executed in memory until Raft has committed them and
//!   [`Owner::apply_pending`] applies them. So no reader sees a write that may still be lost.
//! * The [`Database`] is shared by all readers. Every read reports the exact [`Position`] of its snapshot.
//!
//! ```text
//! durable <= position <= tip        (per database; equal but for what is under way)
//! ```
//!
//! The crate is synchronous. SQL runs on the caller's [`tidemark_host::Threads`], where a [`tidemark_host::Strand`] turns an
//! owner into an actor. No libSQL type leaves this crate, and all `unsafe` code is in `ffi`.
//!
//! | module | holds |
//! |---|---|
//! | `owner` | the writer, its overlay and its checkpoints |
//! | `read` | the readers, their queue, snapshots and views |
//! | `sql` | how a statement is authorized, compiled and run, for the owner and the readers |
//! | `state` | what the owner and the readers share in memory |
//! | `files` | the files of a database, their formats and checksums |
//! | `images` | new files from the pages of another copy |
//! | `tools` | exports, advice on indexes, and checks |
//! | `ffi` | SQLite's C interface |

mod database;
mod error;
mod ffi;
mod files;
mod images;
mod open_database;
mod options;
mod owner;
mod read;
mod sabotage;
mod sql;
mod state;
mod tools;

pub use database::{Database, Opened};
pub use error::{
    ApplyError, EngineError, ExecuteError, ExportError, OpenError, PlanError, ReadError,
    RebuildError, SqlError,
};
pub use ffi::{CAN_MAP_ENCRYPTED_FILES, seed_randomness, write_back};
pub use files::finding::{Finding, Severity};
pub use files::genesis::position as genesis_position;
pub use files::hash::{LOCK_PAGE, page_hash};
pub use files::hash_file::opens_quickly;
pub use files::open_directory::is_open;
pub use files::spill::Spill;
pub use files::sql_file::{SqlFile, SqlFileError};
pub use files::stored_position::claimed_position;
pub use files::{is_marked_damaged, mark_damaged};
pub use images::file_assembly::{
    AssemblyError, Image, ImageReceiver, OldPages, PageError, PageSource, ReceivedImage, SavedPages,
};
pub use images::rebuild::{Prepared, Rebuild};
pub use images::small_copy::SmallCopy;
pub use open_database::OpenDatabase;
pub use options::{Limits, Options, SMALL_BYTES_MAX};
pub use owner::copier::{Copier, CopyResult};
pub use owner::sync::{WAL_FILES, sync_files, try_sync_together};
pub use owner::{Admission, CheckpointMode, CheckpointReport, Growth, Owner, UsedPages};
pub use read::branch_view::StatePages;
pub use read::pinned_read::PinnedRead;
pub use read::read_queue::ReadPermit;
pub use read::read_set::{Conflict, ReadSet};
pub use read::snapshot::Snapshot;
pub use read::view::{TrackedRead, View};
pub use sql::Purpose;
pub use sql::cache_metrics::{CacheStats, cache_stats};
pub use sql::regexp::pattern::Patterns;
pub use sql::run_control::{Control, Stamp};
pub use sql::traces::{REMOVE_TRACES, TRACES};
pub use state::connection_pool::ConnectionPools;
pub use state::idle::{IdleRule, close_idle_connections};
pub use state::listeners::{Batch, Listener, ListenerGuard, Listeners};
pub use tools::export::{FileError, SqliteFile};
pub use tools::inspect::{Depth, Inspection, Stored, check_file, inspect};
pub use tools::integrity::CORRUPTION_ADVICE;
pub use tools::layout::table_layout;
pub use tools::unused_space::UnusedSpace;
pub use tools::verify::{VERIFY_RATE, VERIFY_TIMEOUT, VerifyError};

#[doc(no_inline)]
pub use tidemark_protocol::Position;
