//! A node's entry in the Raft membership.

use tidemark_protocol::Incarnation;

/// The address of a node of the cell, and the incarnation of its data directory.
///
/// The same id under another incarnation is another node, without the first one's votes or log. Each refuses messages that are meant
/// for the other.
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
