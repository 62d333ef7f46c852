//! The history of a voter's databases, and its backup.
//!
//! - [`Archive`] records every committed transaction, and rebuilds past states. `tidemark_archive` has the file formats.
//! - [`backup`] uploads these files to an object store, and downloads them for a restore.
//!
//! The crate is independent of consensus and leadership. It accesses the voter through [`Databases`].

mod archive;
pub mod backup;
mod databases;
mod sabotage;
#[cfg(test)]
mod test_voter;

pub use archive::{
    Archive, ArchiveConfig, FOLDER, Gap, HistoryError, PAGES, PastPages, PastState, Peer,
    REMOTE_PAGES_MAX, RemoteState, RestoredCell, RetentionPins, StateAtTime, history_is_whole,
    inherit_history, is_history_marked_deleted, routes,
};
pub use databases::Databases;
