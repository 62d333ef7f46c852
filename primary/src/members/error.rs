//! Why a node cannot be part of its cell.

use std::path::PathBuf;

use tidemark_protocol::cell::{CellRefusal, CellVoter};
use tidemark_protocol::{Incarnation, NodeId, Region};

/// Why a node cannot be part of its cell. Each is final: somebody has to change something.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MembersError {
    /// Two nodes were told different first voters.
    #[error(
        "the first voters are {} here and {} at voter {peer}: give every voter the same list",
        list(ours),
        list(theirs)
    )]
    Lists {
        /// As this node was told.
        ours: Vec<CellVoter>,
        /// As the other was told.
        theirs: Vec<CellVoter>,
        /// The other.
        peer: NodeId,
    },
    /// The cell knows this id with another data directory.
    #[error(
        "voter {node} of this cell had another disk (incarnation {known}, this one is {ours}): what it \
         promised is lost; remove it and join under a new id"
    )]
    OtherDisk {
        /// The id.
        node: NodeId,
        /// In the membership.
        known: Incarnation,
        /// Of this data directory.
        ours: Incarnation,
    },
    /// The cell has begun, and this node is no member.
    #[error(
        "the cell at {url} goes on without node {node}: join it under a new id and on a new directory"
    )]
    NoMember {
        /// This node.
        node: NodeId,
        /// Who said so.
        url: String,
    },
    /// It was one, and is no more.
    #[error(
        "node {node} was removed from its cell. If that cell was recovered or restored, this node's directory may hold \
         writes that the cell lacks: keep it until `tidemark recover` has checked that (docs/run/recovery.md)"
    )]
    Removed {
        /// This node.
        node: NodeId,
    },
    /// The leader does not take this node in.
    #[error("the cell refuses node {node}")]
    Refused {
        /// This node.
        node: NodeId,
        /// Why.
        #[source]
        refusal: CellRefusal,
    },
    /// It was started without what it was made for.
    #[error("'{}' was made to join a cell and has not yet: start it with join, or on another directory", directory.display())]
    JoinForgotten {
        /// The node's directory.
        directory: PathBuf,
    },
    /// It was started with others, and its directory was restored.
    #[error(
        "'{}' was restored: its cell begins with this node alone. Start it without other voters and without join; \
         others join it",
        directory.display()
    )]
    RestoredAmongOthers {
        /// The node's directory.
        directory: PathBuf,
    },
    /// It was started in another region, where some databases of the cell must not be.
    #[error(
        "node {node} is on record in region {recorded} and was started in {region}, but the cell has databases of \
         jurisdiction '{jurisdiction}', which does not include {region}: start it in {recorded} again, or replace it by a \
         node within that jurisdiction"
    )]
    Moved {
        /// This node.
        node: NodeId,
        /// Its region in the catalogue.
        recorded: Region,
        /// Its region now.
        region: Region,
        /// A jurisdiction in which that region does not lie.
        jurisdiction: String,
    },
    /// This node's own consensus.
    #[error("the cell cannot begin: {reason}")]
    Consensus {
        /// What went wrong.
        reason: String,
    },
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
