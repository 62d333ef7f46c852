//! A cell that begins with databases: those of one that is lost.
//!
//! `tidemark restore` fills the directory of a new node, between [`begin_restore`] and [`end_restore`]. The file `restored`
//! says where the databases stand, as `chain` does; empty, that they are not all there. The node's first start makes a cell
//! of it, of this node alone, whose log begins behind that state ([`tidemark_consensus::seed_log`]); others join it.
//!
//! It is a new line, and nothing of an earlier one can write into it, should one of its disks come back:
//!
//! - its epoch is the time of the restore in seconds, and its terms begin at a thousand times that. No cell holds a thousand
//!   elections a second, so replicas and clients that have seen the new line take nothing from the old one;
//! - its voters are other incarnations, which refuse the messages of voters that mean the old ones;
//! - the first leader puts on record that all earlier members have left, so that none is taken in again.
//!
//! The file `restored-ends` has the positions that the databases had before. It is durable before `restored` is complete. The
//! first leader copies it into the catalogue before it serves, and then removes both files. By that record every node knows the
//! bookmarks of lost writes.
//!
//! `chain` is written last of what the first start makes. Without it nothing was ever served from here, and the start
//! begins again.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tidemark_consensus::{ConsensusConfig, Disk, Manifest, ManifestFile, SEED_INDEX, seed_log};
use tidemark_engine::{Database, Opened, Options, Owner, Rebuild, genesis_position};
use tidemark_history::RestoredCell;
use tidemark_protocol::catalogue::{CatalogueReading, EpochEnd, READ_WHOLE_AGAIN};
use tidemark_protocol::{
    Catalogue, CatalogueReader, DatabaseId, Epoch, PageNo, Position, Seq, Statement, Term, Value,
};

use crate::Primary;
use crate::cell::read_with;
use crate::config::PrimaryConfig;
use crate::error::PrimaryError;
use crate::members::MembersError;

const FILE: &str = "restored";
const ENDS_FILE: &str = "restored-ends";
/// The first terms of two cells are this far apart if their epochs differ by one.
const TERMS_PER_EPOCH: u64 = 1000;

const RECORD_ENDS: &str =
    "INSERT OR REPLACE INTO settings(key, value) SELECT key, value FROM json_each(?)";
/// Ends in one statement: about 90 KB.
const ENDS_PER_STATEMENT: usize = 1000;

/// Notes that a restore into this directory has begun. No node starts on it before [`end_restore`].
pub fn begin_restore(directory: &Path) -> io::Result<()> {
    tidemark_host::replace_file(&directory.join(FILE), b"")
}

/// Whether a restore into this directory has begun and not ended.
pub fn restore_is_unfinished(directory: &Path) -> bool {
    let mark = directory.join(FILE).metadata();
    mark.is_ok_and(|mark| mark.len() == 0)
}

/// Completes a restore. `old` has the position that each restored database had before, the catalogue among them. Their files
/// are in place, with the same sequence numbers and checksums in the new `epoch`.
///
/// A database that the catalogue lists and `old` lacks begins empty, and its old epoch ends at zero.
pub fn end_restore(
    directory: &Path,
    mut old: HashMap<DatabaseId, Position>,
    epoch: Epoch,
) -> io::Result<()> {
    if let Some((database, at)) = old.iter().find(|(_, at)| at.epoch >= epoch) {
        let text =
            format!("database {database} is at {at}, which is not before the new epoch {epoch}");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    old.retain(|_, at| at.seq != Seq::ZERO);
    let begins = |(database, at): (&DatabaseId, &Position)| (*database, Position { epoch, ..*at });
    let mut positions: HashMap<_, _> = old.iter().map(begins).collect();
    let files_of = |database: DatabaseId| directory.join("databases").join(database.to_string());
    let (_, catalogue) = read_catalogue(&files_of(DatabaseId::CATALOGUE))?;
    for database in catalogue.finished().map(|entry| entry.uuid) {
        // A branch that still lacks its first state must not be read as empty.
        if !old.contains_key(&database) && catalogue.origin(database).is_none() {
            positions.insert(database, begin_empty(&files_of(database), database, epoch)?);
            old.insert(database, genesis_position());
        }
    }
    let index = Some(SEED_INDEX);
    let ends = Manifest {
        index,
        positions: old,
    };
    tidemark_host::replace_file(&directory.join(ENDS_FILE), &ends.encode())?;
    tidemark_host::replace_file(
        &directory.join(FILE),
        &Manifest { index, positions }.encode(),
    )
}

/// Gives a restored cell the histories in the folders `sources`. See [`tidemark_history::inherit_history`].
///
/// Call it after the databases are in `data`, and before [`end_restore`]. `old_positions` is what that function takes as `old`.
pub fn inherit_history(
    data: &Path,
    sources: &[PathBuf],
    old_positions: &HashMap<DatabaseId, Position>,
    now_ms: u64,
) -> io::Result<Vec<String>> {
    let files = data
        .join("databases")
        .join(DatabaseId::CATALOGUE.to_string());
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
fn read_catalogue(directory: &Path) -> io::Result<(Position, Catalogue)> {
    let opened = Database::open(directory, DatabaseId::CATALOGUE, &Options::default());
    let Opened { database, owner } = opened.map_err(io::Error::other)?;
    let read = read_with(&database, CatalogueReader::default());
    drop(database);
    owner.close();
    match read.map_err(io::Error::other)? {
        (position, CatalogueReading::Whole(catalogue)) => Ok((position, catalogue)),
        (_, CatalogueReading::Changes(_) | CatalogueReading::Lost) => {
            unreachable!("the whole catalogue was asked for")
        }
    }
}

/// Where a database without content stands when a restored cell begins.
fn empty_position(epoch: Epoch) -> Position {
    Position {
        epoch,
        seq: Seq(1),
        ..genesis_position()
    }
}

/// Makes the files of a database without content. It has to enter the new epoch too, or its next writes would get the
/// positions of lost ones. Its sequence number is 1, because zero stands for the one position that needs no files.
fn begin_empty(directory: &Path, database: DatabaseId, epoch: Epoch) -> io::Result<Position> {
    let position = empty_position(epoch);
    std::fs::create_dir_all(directory)?;
    let built = Rebuild::begin(directory, database, position, 1).and_then(|mut file| {
        file.write(PageNo(1), Owner::EMPTY_PAGE)?;
        file.install()
    });
    built.map_err(io::Error::other)?;
    Ok(position)
}

/// Makes a cell of what was restored into a node's directory, unless that is done or nothing was.
pub(crate) async fn found_cell(
    config: &PrimaryConfig,
    group: &ConsensusConfig,
    disk: &Disk,
) -> Result<(), PrimaryError> {
    let directory = &config.directory;
    let bytes = match std::fs::read(directory.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => Bytes::from(read.map_err(PrimaryError::Restored)?),
    };
    let (file, begun) = ManifestFile::load(directory).map_err(PrimaryError::Chain)?;
    if begun.index.is_some() {
        return Ok(());
    }
    if bytes.is_empty() {
        let text = "the restore into this directory did not end: empty it, and restore again";
        return Err(PrimaryError::Restored(io::Error::other(text)));
    }
    let chain = Manifest::decode(&bytes).map_err(|error| {
        let text = format!("{}: {error}", directory.join(FILE).display());
        PrimaryError::Restored(io::Error::new(io::ErrorKind::InvalidData, text))
    })?;
    if !config.begins_alone() {
        let directory = directory.clone();
        let error = MembersError::RestoredAmongOthers { directory };
        return Err(PrimaryError::Members(error.into()));
    }
    let epoch = chain.positions.values().map(|at| at.epoch).max();
    let epoch = epoch.unwrap_or(Epoch::FIRST);
    tracing::info!(databases = chain.positions.len(), %epoch, "a cell begins with what was restored");
    let (_, member) = config.this_member();
    let term = Term(u64::from(epoch.0) * TERMS_PER_EPOCH);
    seed_log(group, disk, member, term, bytes.clone()).await?;
    file.save(chain.index, &bytes).map_err(PrimaryError::Chain)
}

impl Primary {
    /// The first leader of a new line puts on record where the old epochs ended, and that the members of earlier lines have
    /// left.
    pub(crate) async fn record_new_line(&self, term: Term) -> Result<(), PrimaryError> {
        let path = self.config.directory.join(FILE);
        if !path.try_exists().map_err(PrimaryError::Restored)? {
            return Ok(());
        }
        self.record_ends(term).await?;
        if !self
            .catalogue()
            .is_some_and(|known| self.is_member_in(&known))
        {
            self.record_alone(term).await?;
        }
        std::fs::remove_file(&path).map_err(PrimaryError::Restored)
    }

    /// Whether a catalogue lists this node. One that does has the ends of the restore that began this cell.
    pub(crate) fn is_member_in(&self, catalogue: &Catalogue) -> bool {
        let member = catalogue.member(self.config.node);
        member.is_some_and(|member| member.incarnation == self.config.incarnation)
    }

    async fn record_ends(&self, term: Term) -> Result<(), PrimaryError> {
        let path = self.config.directory.join(ENDS_FILE);
        let bytes = match std::fs::read(&path) {
            // They are on record, or an earlier version made the restore.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            read => read.map_err(PrimaryError::Restored)?,
        };
        let old = Manifest::decode(&bytes).map_err(|error| {
            let text = format!("{}: {error}", path.display());
            PrimaryError::Restored(io::Error::new(io::ErrorKind::InvalidData, text))
        })?;
        let unknown = || PrimaryError::Catalogue("its position is not known".to_owned());
        let next = self.context.feed.newest(DatabaseId::CATALOGUE);
        let next = next.ok_or_else(unknown)?.epoch;
        let setting = |(database, position)| {
            let end = EpochEnd {
                database,
                position,
                next,
            };
            end.setting()
        };
        let mut settings: Vec<_> = old.positions.into_iter().map(setting).collect();
        settings.sort_unstable();
        let insert = |settings: &[(String, String)]| {
            let object: serde_json::Value = settings.iter().cloned().collect();
            Statement {
                sql: RECORD_ENDS.to_owned(),
                params: vec![Value::Text(object.to_string())],
            }
        };
        let mut statements: Vec<_> = settings.chunks(ENDS_PER_STATEMENT).map(insert).collect();
        statements.push(Statement {
            sql: READ_WHOLE_AGAIN.to_owned(),
            params: vec![],
        });
        let written = self.write_catalogue(statements, None, term).await;
        written.map_err(|failure| PrimaryError::Catalogue(failure.to_string()))?;
        self.refresh_catalogue().await?;
        std::fs::remove_file(&path).map_err(PrimaryError::Restored)
    }
}
