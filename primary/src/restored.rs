//! A cell that begins with databases: those of one that is lost.
//!
//! `tidemark restore` fills the directory of a new node, between [`begin_restore`] and [`end_restore`]. The file `restored`
//! says where the databases stand, as `chain` does; empty, that they are not all there. The node's first start makes a cell
//! of it, of this node alone, whose log begins behind that state ([`crate::consensus::found`]); others join it.
//!
//! It is a new line, and nothing of an earlier one can write into it, should one of its disks come back:
//!
//! - its epoch, and with it its terms, are the time of the restore in seconds: no cell has that many elections. Replicas
//!   and clients that have seen the new line take nothing from the old one;
//! - its voters are other incarnations, which refuse the messages of voters that mean the old ones;
//! - the first leader puts on record that all earlier members have left, so that none is taken in again.
//!
//! `chain` is written last of what the first start makes. Without it nothing was ever served from here, and the start
//! begins again.

use std::collections::HashMap;
use std::io;
use std::path::Path;

use bytes::Bytes;
use tidemark_protocol::{DatabaseId, Epoch, Position, RequestId, Term};

use crate::Primary;
use crate::chain::{Chain, ChainFile};
use crate::config::PrimaryConfig;
use crate::consensus::{ConsensusConfig, Disk, FOUNDED, found};
use crate::error::PrimaryError;
use crate::files;
use crate::members::MembersError;
use crate::pipeline::{AGE_MAX_MS, Remembered};

const FILE: &str = "restored";

/// Notes that a restore into this directory has begun. No node starts on it before [`end_restore`].
pub fn begin_restore(directory: &Path) -> io::Result<()> {
    files::replace(&directory.join(FILE), b"")
}

/// The last requests that led to the state of a restored database. Their clients may not know that yet, and send them again.
#[derive(Debug, Default)]
pub struct RestoredRequests(Remembered);

impl RestoredRequests {
    /// How far back they are wanted, in milliseconds.
    pub const AGE_MS: u64 = AGE_MAX_MS;

    /// Adds one, the oldest first: its name, the state that it led to, and when that was, in milliseconds since 1970.
    pub fn add(&mut self, request: RequestId, position: Position, at_ms: u64) {
        self.0.note_unanswered(request, position, at_ms);
    }

    /// Has the database in this directory know them.
    pub fn save(mut self, directory: &Path) -> io::Result<()> {
        self.0.save(directory)
    }
}

/// Notes where the databases stand that were restored: all that have any content. All must be of one new epoch.
pub fn end_restore(directory: &Path, positions: HashMap<DatabaseId, Position>) -> io::Result<()> {
    let chain = Chain {
        index: Some(FOUNDED),
        positions,
    };
    files::replace(&directory.join(FILE), &chain.encode())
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
    let (file, begun) = ChainFile::load(directory).map_err(PrimaryError::Chain)?;
    if begun.index.is_some() {
        return Ok(());
    }
    if bytes.is_empty() {
        let text = "the restore into this directory did not end: empty it, and restore again";
        return Err(PrimaryError::Restored(io::Error::other(text)));
    }
    let chain = Chain::decode(&bytes).map_err(|error| {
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
    let term = Term(epoch.0.into());
    found(group, disk, member, term, bytes.clone()).await?;
    file.save(chain.index, &bytes).map_err(PrimaryError::Chain)
}

impl Primary {
    /// The first leader of a new line puts on record that the members of earlier ones have left.
    pub(crate) async fn record_new_line(&self, term: Term) -> Result<(), PrimaryError> {
        let path = self.config.directory.join(FILE);
        if !path.try_exists().map_err(PrimaryError::Restored)? {
            return Ok(());
        }
        let this = self.catalogue();
        let this = this.and_then(|known| Some(known.member(self.config.node)?.incarnation));
        if this != Some(self.config.incarnation) {
            self.record_alone(term).await?;
        }
        std::fs::remove_file(&path).map_err(PrimaryError::Restored)
    }
}
