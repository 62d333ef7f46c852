//! Saves the files of one copy, if a recovered cell may lack some of its writes.
//!
//! The stream client runs this for every copy before it follows such a cell: see `stream_client::after_restore`.

use std::io;
use std::sync::Arc;

use tidemark_catalogue::Catalogue;
use tidemark_catalogue::epoch_ends::{AncestryQuery, RestoreOutcome};
use tidemark_engine::{ImageReceiver, Prepared};
use tidemark_host::DiskPath;
use tidemark_protocol::{Epoch, LocalId, Position, Seq};
use tokio::sync::oneshot;

const SUPERSEDED: &str = "superseded";

/// The catalogue and the epoch of a recovered cell.
#[derive(Debug)]
pub(crate) struct Restore {
    pub(crate) catalogue: Catalogue,
    pub(crate) epoch: Epoch,
}

/// The result of checking a local copy against a recovered cell.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// The cell has all of the copy's writes.
    Covered,
    /// Undecided: the cell's history must be checked with this query.
    Unproved(AncestryQuery),
    /// The cell may lack some of the copy's writes, so its files are backed up.
    SetAside,
}

impl Restore {
    /// Decides whether a copy must be backed up. `position` is `None` if the copy is damaged.
    fn decide(&self, database: LocalId, position: Option<Position>) -> Outcome {
        let Some(position) = position else {
            return Outcome::SetAside;
        };
        if position.seq == Seq::ZERO || position.epoch >= self.epoch {
            return Outcome::Covered;
        }
        let is_listed = database == LocalId::CATALOGUE || self.catalogue.get(database).is_some();
        if !is_listed || self.catalogue.fate(database, position) != RestoreOutcome::Kept {
            return Outcome::SetAside;
        }
        let query = self.catalogue.ancestry_query(database, position);
        query.map_or(Outcome::Covered, Outcome::Unproved)
    }
}

/// A job that saves the files of one database, if the recovered cell may lack some of its writes.
#[derive(Debug)]
pub(crate) struct SetAsideJob {
    /// With `None`, the files are saved in any case.
    pub(crate) restore: Option<Arc<Restore>>,
    pub(crate) database: LocalId,
    pub(crate) from: DiskPath,
    pub(crate) to: DiskPath,
    pub(crate) done: oneshot::Sender<io::Result<Outcome>>,
}

impl SetAsideJob {
    /// Runs the job on files at this position, which must not change meanwhile. It blocks.
    pub(crate) fn run(self, position: Option<Position>) {
        let restore = self.restore.as_ref();
        let outcome = restore.map_or(Outcome::SetAside, |it| it.decide(self.database, position));
        let done = match outcome {
            Outcome::SetAside => copy_files(&self.from, &self.to),
            Outcome::Covered | Outcome::Unproved(_) => Ok(()),
        };
        let _ = self.done.send(done.map(|()| outcome)); // the node may have stopped
    }
}

fn copy_files(from: &DiskPath, to: &DiskPath) -> io::Result<()> {
    to.create_dir_all()?;
    let unfinished = [Prepared::path_in(from), ImageReceiver::path_in(from)];
    for path in from.list()? {
        if !unfinished.contains(&path) && path.name() != SUPERSEDED && path.is_file() {
            path.copy(&to.join(path.file_name().unwrap_or_default()))?
                .sync_all()?;
        }
    }
    to.sync()
}

/// Records durably that the copy in this directory was set aside, so that any state of the new cell may replace it.
pub(crate) fn supersede(directory: &DiskPath) -> io::Result<()> {
    directory.join(SUPERSEDED).replace(b"")
}

/// Whether the copy in this directory was set aside and is not replaced yet.
pub(crate) fn is_superseded(directory: &DiskPath) -> bool {
    directory.join(SUPERSEDED).exists()
}

/// Durably removes the `superseded` marker, after an image from the source has replaced the copy.
pub(crate) fn clear_superseded(directory: &DiskPath) -> io::Result<()> {
    match directory.join(SUPERSEDED).remove_file() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| directory.sync()),
    }
}
