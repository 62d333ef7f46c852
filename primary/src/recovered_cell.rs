//! Starts a new cell from the restored databases of a lost one.
//!
//! `tidemark recover` fills a new node's directory between [`begin_restore`] and [`end_restore`]. It leaves these files:
//!
//! - `restored` lists the databases and their new positions. It is empty until the restore is complete.
//! - `restored-ends` has their old positions, by which nodes recognise the bookmarks of lost writes. It is made durable first.
//! - `restored-erasures` has the erasures that came after the restored catalogue, if there are any. It too is durable before `restored`.
//!
//! The node's first start creates a Raft log with itself as the only voter. It saves its own manifest last, so an interrupted start
//! is repeated. Before it serves, it copies the old positions into the catalogue, repeats the erasures, rejoins the other cells if
//! there are any, and removes the files. Other voters can then join.
//!
//! The old cell cannot write into the new one, even if one of its disks comes back:
//!
//! - The new epoch is the time of the restore in seconds, and Raft terms start at 1,000 times that. The old cell cannot reach such a
//!   term, so replicas and clients that have seen the new cell reject the old one.
//! - The new voters have new incarnations (data directory ids), and reject messages addressed to the old ones.
//! - The first leader records that all earlier members have left, so none of them can join.

use std::collections::HashMap;
use std::io;

use bytes::Bytes;
use tidemark_catalogue::erasures::Record;
use tidemark_catalogue::{Catalogue, settings};
use tidemark_consensus::{ConsensusConfig, Disk, Manifest, ManifestFile, SEED_INDEX, seed_log};
use tidemark_engine::{Database, Opened, Options, Owner, Rebuild, genesis_position};
use tidemark_history::RestoredCell;
use tidemark_host::data_directory::copy_in;
use tidemark_host::{DiskPath, if_exists};
use tidemark_protocol::catalogue::EpochEnd;
use tidemark_protocol::{Epoch, LocalId, PageNo, Position, Seq, Statement, Term};
use tidemark_replication::read_whole_catalogue;

use crate::config::PrimaryConfig;
use crate::error::{MembershipError, PrimaryError};

pub(crate) const RESTORED_FILE: &str = "restored";
pub(crate) const ENDS_FILE: &str = "restored-ends";
pub(crate) const ERASURES_FILE: &str = "restored-erasures";
/// The first terms of two cells are this far apart if their epochs differ by one.
const TERMS_PER_EPOCH: u64 = 1000;

/// Notes that a restore into this directory has begun. No node starts on it before [`end_restore`].
pub fn begin_restore(directory: &DiskPath) -> io::Result<()> {
    directory.join(RESTORED_FILE).replace(b"")
}

/// Whether a restore into this directory has begun and not ended.
pub fn restore_is_unfinished(directory: &DiskPath) -> bool {
    directory
        .join(RESTORED_FILE)
        .size()
        .is_ok_and(|size| size == 0)
}

/// Notes erasures that the restored catalogue lacks, so that the new cell repeats them. Call it before [`end_restore`].
pub fn note_erasures(directory: &DiskPath, records: &[Record]) -> io::Result<()> {
    match records {
        [] => Ok(()),
        _ => directory
            .join(ERASURES_FILE)
            .replace(&serde_json::to_vec(records)?),
    }
}

/// Reads what [`note_erasures`] has written, if the file exists.
pub(crate) fn read_erasures(path: &DiskPath) -> Result<Option<Vec<Record>>, PrimaryError> {
    let bytes = if_exists(path.read()).map_err(PrimaryError::Restored)?;
    let records = bytes.map(|it| serde_json::from_slice(&it)).transpose();
    records.map_err(|error| damaged(path, error))
}

/// Completes a restore. `old` has each restored database's position in the lost cell, including the catalogue's. Their files must
/// already be in place, with the same sequence numbers and checksums in the new `epoch`.
///
/// A database that is in the catalogue but not in `old` starts empty, and all its earlier writes count as lost.
pub fn end_restore(
    directory: &DiskPath,
    mut old: HashMap<LocalId, Position>,
    epoch: Epoch,
) -> io::Result<()> {
    if let Some((database, at)) = old.iter().find(|(_, at)| at.epoch >= epoch) {
        let text =
            format!("database {database} is at {at}, which is not before the new epoch {epoch}");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    old.retain(|_, at| at.seq != Seq::ZERO);
    let begins = |(database, at): (&LocalId, &Position)| (*database, Position { epoch, ..*at });
    let mut positions: HashMap<_, _> = old.iter().map(begins).collect();
    let files_of = |database: LocalId| copy_in(directory, database);
    let (_, catalogue) = read_catalogue(&files_of(LocalId::CATALOGUE))?;
    for database in catalogue
        .finished()
        .chain(catalogue.hidden())
        .map(|entry| entry.id)
    {
        // A branch that still lacks its first state must not be read as empty.
        if !old.contains_key(&database) && catalogue.origin(database).is_none() {
            positions.insert(database, begin_empty(&files_of(database), database, epoch)?);
            old.insert(database, genesis_position());
        }
    }
    let index = Some(SEED_INDEX);
    let ends = Manifest {
        index,
        positions: old.into_iter().collect(),
    };
    let positions = positions.into_iter().collect();
    directory.join(ENDS_FILE).replace(&ends.encode())?;
    directory
        .join(RESTORED_FILE)
        .replace(&Manifest { index, positions }.encode())
}

/// Gives a recovered cell the histories in the folders `sources`. See [`tidemark_history::inherit_history`].
///
/// Call it after the databases are in `data`, and before [`end_restore`]. `old_positions` is what that function takes as `old`.
pub fn inherit_history(
    data: &DiskPath,
    sources: &[DiskPath],
    old_positions: &HashMap<LocalId, Position>,
    now_ms: u64,
) -> io::Result<Vec<String>> {
    let files = copy_in(data, LocalId::CATALOGUE);
    let (begins, catalogue) = read_catalogue(&files)?;
    let cell = RestoredCell {
        data,
        catalogue: &catalogue,
        old_positions,
        empty: empty_position(begins.epoch),
        index: SEED_INDEX.0,
    };
    tidemark_history::inherit_history(&cell, sources, now_ms)
}

/// Reads the catalogue of a directory in which no node runs. Returns its position too.
fn read_catalogue(directory: &DiskPath) -> io::Result<(Position, Catalogue)> {
    let opened = Database::open(directory, LocalId::CATALOGUE, &Options::default());
    let Opened { database, owner } = opened.map_err(io::Error::other)?;
    let read = read_whole_catalogue(&database).map_err(PrimaryError::catalogue);
    drop(database);
    owner.close();
    read.map_err(io::Error::other)
}

/// Returns the position at which an empty database starts in a recovered cell.
fn empty_position(epoch: Epoch) -> Position {
    Position {
        epoch,
        seq: Seq(1),
        ..genesis_position()
    }
}

/// Creates an empty database in the new epoch, so that new writes cannot reuse the positions of lost ones. Its sequence number is 1,
/// because 0 is reserved for the initial state, which needs no files.
fn begin_empty(directory: &DiskPath, database: LocalId, epoch: Epoch) -> io::Result<Position> {
    let position = empty_position(epoch);
    directory.create_dir_all()?;
    let built = Rebuild::begin(directory, database, position, 1).and_then(|mut file| {
        file.write(PageNo(1), Owner::EMPTY_PAGE)?;
        file.install()
    });
    built.map_err(io::Error::other)?;
    Ok(position)
}

/// Begins a cell from the restored databases in a node's directory, unless there are none or the cell has begun.
pub(crate) async fn seed_cell(
    config: &PrimaryConfig,
    group: &ConsensusConfig,
    disk: &Disk,
) -> Result<(), PrimaryError> {
    let directory = &config.directory;
    let bytes = match directory.join(RESTORED_FILE).read() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => Bytes::from(read.map_err(PrimaryError::Restored)?),
    };
    let (file, begun) = ManifestFile::load(directory).map_err(PrimaryError::Manifest)?;
    if begun.index.is_some() {
        return Ok(());
    }
    if bytes.is_empty() {
        let text = "the restore into this directory did not end: empty it, and restore again";
        return Err(PrimaryError::Restored(io::Error::other(text)));
    }
    let manifest = decode(&bytes, &directory.join(RESTORED_FILE))?;
    if !config.begins_alone() {
        let directory = directory.clone();
        let error = MembershipError::RestoredAmongOthers { directory };
        return Err(PrimaryError::Members(error.into()));
    }
    let epoch = manifest.positions.values().map(|at| at.epoch).max();
    let epoch = epoch.unwrap_or(Epoch::FIRST);
    tracing::info!(databases = manifest.positions.len(), %epoch, "a cell begins with what was restored");
    let (_, member) = config.this_member();
    let term = Term(u64::from(epoch.0) * TERMS_PER_EPOCH);
    seed_log(group, disk, member, term, bytes.clone()).await?;
    file.save(manifest.index, &bytes)
        .map_err(PrimaryError::Manifest)
}

/// Reads the old positions of the restored databases, if their file exists.
pub(crate) fn read_epoch_ends(path: &DiskPath) -> Result<Option<Manifest>, PrimaryError> {
    let bytes = if_exists(path.read()).map_err(PrimaryError::Restored)?;
    bytes.map(|bytes| decode(&bytes, path)).transpose()
}

/// The statements that record in the catalogue where each database stood before the epoch `next`.
pub(crate) fn record_ends(old: &Manifest, next: Epoch) -> Vec<Statement> {
    let end = |(&database, &position)| EpochEnd {
        database,
        position,
        next,
    };
    let ends = old.positions.iter().map(end);
    settings::record_epoch_ends(ends)
}

fn decode(bytes: &[u8], path: &DiskPath) -> Result<Manifest, PrimaryError> {
    Manifest::decode(bytes).map_err(|error| damaged(path, error))
}

fn damaged(path: &DiskPath, error: impl std::fmt::Display) -> PrimaryError {
    let text = format!("{}: {error}", path.display());
    PrimaryError::Restored(io::Error::new(io::ErrorKind::InvalidData, text))
}
