//! Seeds the log of a recovered cell, which begins with databases instead of nothing.
//!
//! The files look like those of a voter that has installed a snapshot: the log is purged up to one entry, and `applied`
//! describes the state after it. This node is the only voter. A node that joins later is sent a snapshot, because the
//! log does not have the state.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use openraft::storage::RaftLogStorage;
use tidemark_host::DiskPath;
use tidemark_protocol::Term;

use crate::failure::Failure;
use crate::log::store::LogStore;
use crate::log::synced;
use crate::state_machine::applied::Applied;
use crate::types::{CellVote, CommittedLeaderId, LogId, Membership, StoredMembership};
use crate::{ConsensusConfig, ConsensusError, Disk, Fence, LogIndex, Member};

/// The index after which a seeded log begins. No entry ever had it.
pub const SEED_INDEX: LogIndex = LogIndex(0);

/// Creates the log and `applied` for a cell of `member` alone, whose databases are at the positions of `manifest`. The
/// cell's terms are later than `term`.
///
/// It removes any earlier log. The caller must ensure that no other node has seen that log.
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
    let (applied, slow) = (path.clone(), disk.slow.clone());
    let opened = disk.run(move || {
        let removed = remove(&applied, &options.directory);
        removed.map_err(|source| ConsensusError::Log {
            path: options.directory.clone(),
            source,
        })?;
        LogStore::open(&options, slow, Fence::default(), Failure::default())
    });
    let mut log = opened.await.map_err(in_log)??;
    let node = config.node.0;
    let last = LogId::new(CommittedLeaderId::new(term.0), SEED_INDEX.0);
    log.purge(last).await.map_err(in_log)?;
    // The vote is durable when this returns, and so is everything written before it.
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

/// Removes the log's files. `applied` goes first, because it implies that there is a log.
fn remove(applied: &DiskPath, log: &DiskPath) -> io::Result<()> {
    let gone = |removed: io::Result<()>| match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    };
    gone(applied.remove_file())?;
    gone(synced::path(log).remove_file())?;
    gone(log.remove_dir_all())
}
