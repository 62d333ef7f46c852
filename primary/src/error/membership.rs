//! Why a node cannot be part of its cell.

use tidemark_host::DiskPath;
use tidemark_protocol::cell::{CellRefusal, CellVoter};
use tidemark_protocol::{Incarnation, NodeId, Region};

/// The reason why a node cannot be part of its cell. An operator has to act on each of these.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MembershipError {
    /// Two nodes are configured with different first voters.
    #[error(
        "the first voters are {} here and {} at voter {peer}: give every voter the same list",
        list(ours),
        list(theirs)
    )]
    Lists {
        ours: Vec<CellVoter>,
        theirs: Vec<CellVoter>,
        peer: NodeId,
    },
    /// The cell has this node id on record with a different data directory.
    #[error(
        "voter {node} of this cell had another disk (incarnation {known}, this one is {ours}): what it \
         promised is lost. Replace the voter: start a node on an empty directory with `--join URL --replace {node}`, where URL \
         is that of another voter"
    )]
    OtherDisk {
        node: NodeId,
        known: Incarnation,
        ours: Incarnation,
    },
    /// The cell is already initialized, and this node is not a member.
    #[error(
        "the cell at {url} goes on without node {node}: join it under a new id and on a new directory"
    )]
    NoMember { node: NodeId, url: String },
    /// This node was a member and has been removed.
    #[error(
        "node {node} was removed from its cell, and stops. If you have replaced or removed it, you may erase its directory. If the \
         cell was recovered instead, the directory may hold \
         writes that the cell lacks: keep it until `tidemark recover` has checked that (docs/run/recovery.md)"
    )]
    Removed { node: NodeId },
    /// The leader refuses to let this node join.
    #[error("the cell refuses node {node}")]
    Refused {
        node: NodeId,
        #[source]
        refusal: CellRefusal,
    },
    /// The directory was made to join a cell, and the node was started without `join`.
    #[error("'{}' was made to join a cell and has not yet: start it with join, or on another directory", directory.display())]
    JoinForgotten { directory: DiskPath },
    /// The directory was restored, and the node was started with other voters.
    #[error(
        "'{}' was restored: its cell begins with this node alone. Start it without other voters and without join; \
         others join it",
        directory.display()
    )]
    RestoredAmongOthers { directory: DiskPath },
    /// The node was started in another region, where some databases of the cell must not be.
    #[error(
        "node {node} is on record in region {recorded} and was started in {region}, but the cell has databases of \
         jurisdiction '{jurisdiction}', which does not include {region}: start it in {recorded} again, or replace it by a \
         node within that jurisdiction"
    )]
    Moved {
        node: NodeId,
        recorded: Region,
        region: Region,
        jurisdiction: String,
    },
    /// The voter has a backup, and no store for this jurisdiction.
    #[error(
        "databases of jurisdiction '{0}' may not go to the general backup: start each voter that has --backup with \
         --backup-jurisdiction {0}=URL, where URL is a prefix of its own in a store within that jurisdiction"
    )]
    NoStore(String),
    /// The home cell has not admitted this new cell.
    #[error("this cell cannot join the cluster of its home: {0}")]
    NotAdmitted(String),
    /// The node was started with `--home`, but its own cell is already the home cell of a cluster.
    #[error(
        "this node's cell began a cluster of its own, which cannot merge with the one at {home}: start the node without \
         --home, or begin a new cell on empty directories, with --home for every voter"
    )]
    OwnCluster { home: String },
    /// This node's consensus has failed.
    #[error("the cell cannot begin: {reason}")]
    Consensus { reason: String },
}

fn list(voters: &[CellVoter]) -> String {
    let voters = voters
        .iter()
        .map(|voter| format!("{:x}={}", voter.node.0, voter.url));
    let text = voters.collect::<Vec<_>>().join(",");
    if text.is_empty() {
        "none".to_owned()
    } else {
        text
    }
}
