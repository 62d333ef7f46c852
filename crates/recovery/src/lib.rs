//! Finds the newest state of every database in whatever is left of a cluster, or that of a past moment, and makes a cell or
//! SQLite files of these. [`verify`] checks and repairs the files of a stopped node.
//!
//! 1. `source` opens the directories of voters and replicas, folders of histories, and backups. It only reads them.
//! 2. `surviving_copies` tells clusters apart by their catalogues, and merges the logs of the voters. `cells` leaves out
//!    what belongs to other cells.
//! 3. For each database, `evidence` lists what the sources have: whole states, the transactions between states, and positions
//!    that are only mentioned.
//! 4. `rebuild` begins at a whole state and applies transactions from any source. Each state must match the checksum in its position.
//! 5. `losses` compares the result with the newest position that is mentioned, and judges damage that may hide a later one. `forks`
//!    finds sources that contradict each other, and `uncatalogued` databases that the catalogue lacks. `ends` determines up to which
//!    time missing writes can be detected.
//! 6. `new_cell` prints the result, and fills the data directory of a new node. Or `sqlite_files` writes single databases.

mod cells;
mod ends;
mod evidence;
mod forks;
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
