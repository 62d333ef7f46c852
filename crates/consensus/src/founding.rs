//! The log of a cell that begins with databases instead of nothing.
//!
//! It is that of a voter which took over a peer's state: cut behind one entry, with the books of what that entry leads to.
//! Only the peer is missing, and this node is the one voter. Whoever joins later is sent the state, as the log does not
//! have it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use bytes::Bytes;
use openraft::storage::RaftLogStorage;
use tidemark_protocol::Term;

use super::applied::Applied;
use super::cell::{CellVote, CommittedLeaderId, LogId, Membership, StoredMembership};
use super::config::ConsensusConfig;
use super::disk::Disk;
use super::error::ConsensusError;
use super::failure::Failure;
use super::fence::Fence;
use super::log::synced;
use super::log_store::LogStore;
use super::{LogIndex, Member};

/// The entry behind which such a log begins. It never was one.
pub const SEED_INDEX: LogIndex = LogIndex(0);

/// Makes log and books in a node's directory for a cell of `member` alone, whose databases stand where `manifest` says.
/// What is there of them goes: the caller knows that nobody has heard of it. The cell's terms are later than `term`.
pub async fn seed_log(
    config: &ConsensusConfig,
    disk: &Disk,
    member: Member,
    term: Term,
    manifest: Bytes,
) -> Result<(), ConsensusError> {
    let path = config.applied_path();
    let in_log = |source| ConsensusError::Log {
        path: config.log_directory(),
        source,
    };
    let options = config.log_options(false);
    let applied = path.clone();
    let opened = disk.run(move || {
        let removed = remove(&applied, &options.directory);
        removed.map_err(|source| ConsensusError::Log {
            path: options.directory.clone(),
            source,
        })?;
        LogStore::open(&options, None, Fence::default(), Failure::new())
    });
    let mut log = opened.await.map_err(in_log)??;
    let node = config.node.0;
    let last = LogId::new(CommittedLeaderId::new(term.0), SEED_INDEX.0);
    log.purge(last).await.map_err(in_log)?;
    // Durable when this returns, with all that was written before.
    let vote = CellVote::new_committed(term.0, node);
    log.save_vote(&vote).await.map_err(in_log)?;
    let members = Membership::new(
        vec![BTreeSet::from([node])],
        BTreeMap::from([(node, member)]),
    );
    let members = members.map_err(|error| in_log(io::Error::other(error.to_string())))?;
    let applied = Applied {
        last: Some(last),
        membership: StoredMembership::new(Some(last), members),
        manifest,
    };
    let written = disk.run(move || {
        log.close();
        applied.write(&path)
    });
    let written = written.await.and_then(|written| written);
    written.map_err(|source| ConsensusError::Applied {
        path: config.applied_path(),
        source,
    })
}

/// The books first: they tell of the log.
fn remove(applied: &Path, log: &Path) -> io::Result<()> {
    let gone = |removed: io::Result<()>| match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    };
    gone(std::fs::remove_file(applied))?;
    gone(std::fs::remove_file(synced::path(log)))?;
    gone(std::fs::remove_dir_all(log))
}
