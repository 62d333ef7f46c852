//! Copies the history of a lost cell (Raft group) into the cell that disaster recovery creates from it.
//!
//! [`inherit_history`] merges the surviving histories into the folder `archive` of the new data directory, and adds an image of each
//! restored database. If the cell is restored to an earlier time, the states after that time are copied too, and stay restorable.
//!
//! All files are synced before the restore is marked as complete. A node that is configured with another archive folder moves the
//! files there at its first startup ([`move_inherited`]).

use std::collections::{BTreeSet, HashMap};
use std::io;

use tidemark_archive::image::{self, ImageHeader};
use tidemark_archive::{Appender, ArchiveError, Ends, History, Merge, MissingTail, Start};
use tidemark_catalogue::Catalogue;
use tidemark_engine::{Database, Options, genesis_position};
use tidemark_host::data_directory::copy_in;
use tidemark_host::{DiskPath, TempDir};
use tidemark_protocol::{LocalId, PAGE_SIZE, PageNo, Position, Seq, with_causes};

use super::coverage::{self, Coverage};
use super::files::{failed, folders, remove_if_present};
use super::retention::{mark_deleted, read_deleted_ms};
use super::{EndsFile, FOLDER, HistoryError, OWNER, PAGES, SCRATCH};

/// The data directory of a recovered cell, with its databases in place.
#[derive(Debug)]
pub struct RestoredCell<'a> {
    /// The data directory.
    pub data: &'a DiskPath,
    /// The restored catalogue.
    pub catalogue: &'a Catalogue,
    /// The position that each database had in the lost cell, the catalogue included.
    pub old_positions: &'a HashMap<LocalId, Position>,
    /// The position of an empty database in the new epoch.
    pub empty: Position,
    /// The index after which the Raft log of the new cell begins.
    pub index: u64,
}

/// Merges the histories in the folders `sources` into a recovered cell. The sources are only read.
///
/// Returns a message for each part of the history that is left out because no source has it intact. The restored states do not depend
/// on these parts.
pub fn inherit_history(
    cell: &RestoredCell<'_>,
    sources: &[DiskPath],
    now_ms: u64,
) -> io::Result<Vec<String>> {
    let &RestoredCell {
        data,
        catalogue,
        old_positions,
        empty,
        index,
    } = cell;
    let root = data.join(FOLDER);
    root.create_dir_all()?;
    let files_of = |database: LocalId| copy_in(data, database);

    let mut positions = old_positions.clone();
    positions.retain(|_, at| at.seq != Seq::ZERO);
    for database in catalogue
        .finished()
        .chain(catalogue.hidden())
        .map(|entry| entry.id)
    {
        if catalogue.origin(database).is_none() {
            positions.entry(database).or_insert_with(genesis_position);
        }
    }
    let mut left_out = Vec::new();
    let mut all: BTreeSet<_> = positions.keys().copied().collect();
    for source in sources {
        match folders(source) {
            Ok(found) => all.extend(found),
            Err(error) => left_out.push(format!("cannot list {}: {error}", source.display())),
        }
    }
    for database in all {
        let old_position = positions.get(&database).copied();
        if old_position.is_none() && catalogue.get(database).is_some() {
            // Skip a branch whose creation is unfinished. It will start again in the first epoch, so the positions in its old history
            // would collide with new ones.
            continue;
        }
        let name = database.to_string();
        let from: Vec<_> = sources.iter().map(|source| source.join(&name)).collect();
        let directory = root.join(name);
        let lost = merge_histories(
            &from,
            &directory,
            old_position,
            MissingTail::Before(empty.epoch),
        );
        let lost = lost.map_err(io::Error::other)?.into_iter();
        left_out.extend(lost.map(|error| format!("database {database}: {}", with_causes(&error))));
        let Some(old_position) = old_position else {
            copy_deletion_mark(&from, &directory)?;
            continue;
        };
        let begun = if old_position.seq == Seq::ZERO {
            let header = ImageHeader {
                database,
                position: empty,
                pages: 1,
            };
            begin_epoch(&directory, header, old_position, now_ms, |_, into| {
                *into = *PAGES.empty;
                Ok(())
            })
        } else {
            begin_restored(
                &directory,
                (database, &files_of(database)),
                old_position,
                now_ms,
            )
        };
        begun.map_err(io::Error::other)?;
    }
    EndsFile::create(&root, now_ms)?;
    let coverage = Coverage {
        since_ms: now_ms,
        index: Some(index),
        is_whole: true,
    };
    // This syncs the folder too, with the names of all histories.
    coverage.save(&root)?;
    data.sync()?;
    Ok(left_out)
}

/// Merges the histories in `from` into the one in `directory`. Sources that have `old_position` go first, so that a diverged history
/// cannot displace them. Returns the errors for states that are still missing.
fn merge_histories(
    from: &[DiskPath],
    directory: &DiskPath,
    old_position: Option<Position>,
    later: MissingTail,
) -> Result<Vec<ArchiveError>, ArchiveError> {
    let (mut sources, mut lost) = (Vec::new(), Vec::new());
    for folder in from {
        match History::open(folder) {
            Ok(source) => sources.push(source),
            Err(error) => lost.push(error),
        }
    }
    sources
        .sort_by_cached_key(|source| old_position.is_some_and(|at| source.page_count(at).is_err()));
    let staging = TempDir::at(directory.with_extension(SCRATCH));
    let mut merge = Merge::begin(History::open(directory)?, staging.path(), PAGES)?;
    for source in &sources {
        for missing in merge.history().missing_ranges(0, later) {
            merge.add_segments(source, missing)?;
        }
    }
    for source in &sources {
        merge.add_images(source)?;
    }
    lost.extend(merge.take_losses());
    merge.sync()?;
    merge.install()?;
    Ok(lost)
}

/// Begins the new epoch of a history with the database whose files are in `files`.
fn begin_restored(
    directory: &DiskPath,
    (database, files): (LocalId, &DiskPath),
    old_position: Position,
    now_ms: u64,
) -> Result<(), HistoryError> {
    let opened = Database::open(files, database, &Options::default())?;
    let mut state = opened.database.snapshot()?;
    let header = ImageHeader {
        database,
        position: state.position(),
        pages: state.page_count(),
    };
    begin_epoch(directory, header, old_position, now_ms, |page, into| {
        Ok(state.page(page, into)?)
    })?;
    drop((state, opened.database));
    opened.owner.close();
    Ok(())
}

/// Begins the new epoch of a history with an image. The database had that content at `old_position` in the lost cell.
fn begin_epoch(
    directory: &DiskPath,
    header: ImageHeader,
    old_position: Position,
    now_ms: u64,
    mut page: impl FnMut(PageNo, &mut [u8; PAGE_SIZE]) -> Result<(), HistoryError>,
) -> Result<(), HistoryError> {
    let database = header.database;
    let newest = History::open(directory)?.stretches().pop();
    let clock_ms = newest.map_or(now_ms, |newest| newest.last_ms.max(now_ms));
    // A state recovered from a Raft log or replica may be in no history. Also store it at its old position, for old bookmarks.
    let is_later = newest.is_none_or(|newest| !newest.last.reached(&old_position));
    let earlier =
        (is_later && old_position.checksum == header.position.checksum).then_some(old_position);
    for position in earlier.into_iter().chain([header.position]) {
        let header = ImageHeader { position, ..header };
        image::write(directory, &header, PAGES, &mut page)?;
        let start = Start {
            database,
            base: position,
            clock_ms,
        };
        let end = Appender::begin(directory, start)?;
        let synced = end.path().sync();
        synced.map_err(|error| failed("sync", end.path(), error))?;
    }
    Ok(directory
        .sync()
        .map_err(|error| failed("sync", directory, error))?)
}

/// Keeps the time at which a database was deleted, so that its history expires when it would have in the lost cell.
fn copy_deletion_mark(from: &[DiskPath], directory: &DiskPath) -> io::Result<()> {
    // Ignore unreadable deletion marks: without one, the history is only kept longer.
    let noted = from.iter().filter_map(|from| read_deleted_ms(from).ok()?);
    match noted.min() {
        Some(deleted_ms) if directory.is_dir() => mark_deleted(directory, deleted_ms),
        Some(_) | None => Ok(()),
    }
}

/// Moves a history that a restore left in the data directory to `root`, which this node has claimed. Each history is durable
/// in `root` before it is removed, so the next start continues after a crash.
pub(super) fn move_inherited(data: &DiskPath, root: &DiskPath) -> io::Result<()> {
    let inherited = data.join(FOLDER);
    // Return if there is nothing to move. If `inherited` is `root` itself, it has an owner file by now.
    if !inherited.join(coverage::FILE).try_exists()? || inherited.join(OWNER).try_exists()? {
        return Ok(());
    }
    tracing::info!(to = %root.display(), "moving the restored history to its folder");
    for database in folders(&inherited)? {
        let name = database.to_string();
        let (from, directory) = ([inherited.join(&name)], root.join(name));
        let lost =
            merge_histories(&from, &directory, None, MissingTail::All).map_err(io::Error::other)?;
        if let Some(error) = lost.into_iter().next() {
            return Err(io::Error::other(error));
        }
        copy_deletion_mark(&from, &directory)?;
        from[0].remove_dir_all()?;
    }
    // The file `ends` need not move: the archive rebuilds missing entries from the histories.
    remove_if_present(&inherited.join(Ends::FILE))?;
    let coverage = inherited.join(coverage::FILE).read()?;
    root.join(coverage::FILE).replace(&coverage)?;
    // The removal must be durable, or a later start could overwrite a newer coverage file with this one.
    inherited.join(coverage::FILE).remove_file()?;
    inherited.sync()?;
    // Ignore the error: `root` may be inside `inherited`.
    let _ = inherited.remove_dir();
    Ok(())
}
