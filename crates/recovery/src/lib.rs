//! Disaster recovery: rebuilds databases from a cluster's surviving files, at their newest state or at a past time. The result is a
//! new cell (Raft group) or plain SQLite files. [`verify`] checks and repairs the files of a stopped node.
//!
//! 1. `source` opens the directories of voters and replicas, folders of histories, and backups. It only reads them.
//! 2. `surviving_copies` tells clusters apart by their catalogues, and merges the Raft logs of the voters. `cells` leaves out what
//!    belongs to other cells.
//! 3. For each database, `evidence` lists what the sources have: whole states, the transactions between states, and positions that
//!    are known without their data.
//! 4. `rebuild` begins at a whole state and applies transactions from any source. Each state must match the checksum in its position.
//! 5. `losses` compares the result with the newest known position, and reports corruption that may hide later writes. `forks` finds
//!    sources that contradict each other, and `uncatalogued` databases that the catalogue lacks. `ends` determines up to which time
//!    missing writes can be detected.
//! 6. `new_cell` prints the result, and fills the data directory of a new node. Or `sqlite_files` writes single databases. Both
//!    have SQLite check each state, and `integrity` reports that. A corrupt database is recovered all the same.

mod cells;
mod ends;
mod evidence;
mod forks;
mod integrity;
mod losses;
mod moves;
mod new_cell;
mod options;
mod rebuild;
mod source;
mod sqlite_files;
mod surviving_copies;
mod uncatalogued;
pub mod verify;
mod workspace;

use std::{fmt, io};

pub use self::evidence::Goal;
pub use self::integrity::IntegrityReport;
pub use self::new_cell::{AbandonedWrites, Recovery, make_cell, report};
pub use self::options::Options;
use self::source::Source;
pub use self::source::local_folder;
pub use self::sqlite_files::write_files;
use self::surviving_copies::{SearchResult, SourceSet};
use self::workspace::Workspace;

/// Callbacks that stream text to the operator, because a recovery may take long.
#[derive(Clone, Copy, Debug)]
pub struct Output {
    /// Prints a piece of the report. The text includes its newlines.
    pub report: fn(fmt::Arguments<'_>) -> io::Result<()>,
    /// Prints one line that is not part of the report.
    pub note: fn(fmt::Arguments<'_>),
}

impl Output {
    /// Lets `writeln!` add to the report.
    fn write_fmt(self, text: fmt::Arguments<'_>) -> io::Result<()> {
        (self.report)(text)
    }

    fn note(self, text: impl fmt::Display) {
        (self.note)(format_args!("{text}"));
    }
}
