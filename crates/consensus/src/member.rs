//! A node's entry in the Raft membership.

use tidemark_protocol::Incarnation;

/// The address of a node of the cell, and its incarnation: the random id of its data directory.
///
/// A node whose directory was recreated has lost its votes and log, so it rejects messages addressed to its old incarnation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Base URL at which the other members reach this node.
    pub address: String,
    /// The incarnation that the node had when it was added.
    pub incarnation: Incarnation,
}

/// openraft's test suite for log stores needs this.
#[cfg(test)]
impl Default for Member {
    fn default() -> Self {
        Self {
            address: String::new(),
            incarnation: Incarnation(0),
        }
    }
}
