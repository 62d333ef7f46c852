//! Opens the log, after checking that its files are safe to append to.

use std::fs::TryLockError;
use std::io;

use tidemark_host::{DiskFile, DiskPath};
use tidemark_protocol::NodeId;

use super::contents::Contents;
use super::cursor::Cursor;
use super::files::Files;
use super::options::LogOptions;
use super::record::{LogState, Record, Salt};
use super::synced::SyncedFile;
use super::{segment, tail};
use crate::codec::{LogIdentity, damaged};

/// Opens or creates the log, and cuts off what a crash left incomplete. Everything that remains is durable.
///
/// Blocks: reads every segment, once.
pub(crate) fn open_log(options: &LogOptions) -> io::Result<(Contents, Files)> {
    let directory = &options.directory;
    create_directory(directory)?;
    let lock = lock(directory)?;
    let known = tail::LogEvidence {
        synced: read_synced_offset(directory)?,
        is_used: options.is_used,
    };
    remove_spares(directory)?;
    let mut last = tail::repair(directory, known)?;
    if last.is_empty() {
        Record::State(LogState::default()).encode(Salt::default(), &mut last)?;
        segment::path(directory, 0).replace(&last)?;
    }
    let mut closed = segment::list(directory)?;
    let (open, _) = closed
        .pop()
        .ok_or_else(|| damaged("its segments are gone"))?;
    let first = closed.first().map_or(open, |(begins, _)| *begins);
    let mut contents = Contents::new(options.clone(), first);
    for (begins, path) in closed {
        contents.replay(begins, &path.read()?)?;
    }
    contents.replay(open, &last)?;
    check_no_gap(&contents)?;
    let salt = segment::salt(&last).unwrap_or_default();
    contents.end_replay(Cursor::with_segment(open, last))?;
    let mut files = Files::open(directory, open, salt, lock)?;
    write_identity(&mut contents, options.node)?;
    files.write(contents.take())?;
    contents.note_synced(files.end());
    Ok((contents, files))
}

fn lock(directory: &DiskPath) -> io::Result<DiskFile> {
    let file = directory.join("LOCK").create()?;
    file.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => io::Error::other("another process has it open"),
        TryLockError::Error(error) => error,
    })?;
    Ok(file)
}

/// Removes the spare segments to free their space, in case a full disk caused the last exit.
fn remove_spares(directory: &DiskPath) -> io::Result<()> {
    for path in directory.list()? {
        if path.extension().is_some_and(|kind| kind == segment::SPARE) {
            path.remove_file()?;
        }
    }
    Ok(())
}

/// Returns how far the log was synced before this start, if that is known.
fn read_synced_offset(path: &DiskPath) -> io::Result<Option<u64>> {
    match SyncedFile::read(path) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            let log = path.display();
            tracing::warn!(%log, %error, "the file beside the log does not tell how far it was synced");
            Ok(None)
        }
        read => read,
    }
}

/// Refuses a log whose first segments are missing although their entries were not purged.
fn check_no_gap(log: &Contents) -> io::Result<()> {
    let state = log.state();
    let next = state.purged.map_or(0, |purged| purged.index + 1);
    let is_there = state.last.is_some_and(|last| last.index >= next);
    if is_there && log.id_at(next).is_none() {
        return Err(damaged(format!("entry {next} and its segment are missing")));
    }
    Ok(())
}

/// Creates the directory and syncs its parents, so that a crash cannot lose it.
fn create_directory(path: &DiskPath) -> io::Result<()> {
    let missing: Vec<_> = std::iter::successors(Some(path.clone()), DiskPath::parent)
        .take_while(|above| !above.exists())
        .collect();
    path.create_dir_all()?;
    for above in missing.iter().filter_map(DiskPath::parent) {
        above.sync()?;
    }
    Ok(())
}

/// Records in a new log that it belongs to `node`.
fn write_identity(log: &mut Contents, node: NodeId) -> io::Result<()> {
    let mut state = log.state().clone();
    if state.identity.is_some() {
        return Ok(());
    }
    if state.vote.is_some() || state.last.is_some() {
        return Err(damaged("the log does not say whose it is"));
    }
    state.identity = Some(LogIdentity {
        node,
        has_deltas: false,
    });
    log.write(Record::State(state))
}
