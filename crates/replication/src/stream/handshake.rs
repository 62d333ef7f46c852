//! The HTTP headers that a replica and its source exchange in the stream's handshake.
//!
//! Each side lists its optional [features](tidemark_protocol::Feature) in the header `tidemark-stream`.

use serde::{Deserialize, Serialize};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{ClusterId, Epoch, NodeId, Position, Term};

/// The code with which a source closes the stream when a replica holds a state that the source [lacks](Lineage::Lacks). The
/// reason is the UUID of the database.
pub const CLOSE_LACKS: u16 = 4001;
/// The code with which a source closes the stream when its cell cannot commit the registration of a new replica.
pub const CLOSE_UNRECORDED: u16 = 4002;

/// Whether a source's database went through a state that a replica holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Lineage {
    /// The source went through the state.
    Contains,
    /// The source certainly lacks the state, because it was rolled back to an older one.
    Lacks,
    /// The source cannot tell: the state is too old, or of an earlier epoch.
    #[serde(other)]
    Unknown,
}

impl From<Option<bool>> for Lineage {
    fn from(went_through: Option<bool>) -> Self {
        match went_through {
            Some(true) => Self::Contains,
            Some(false) => Self::Lacks,
            None => Self::Unknown,
        }
    }
}

/// The replica's state, sent in the handshake's header [`tidemark_protocol::headers::HOLDS`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HeldState {
    /// The position of the replica's catalogue.
    pub catalogue: Position,
}

/// The source's identity, sent in the handshake's header [`tidemark_protocol::headers::SOURCE`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Introduction {
    pub cluster: ClusterId,
    /// The term of the cell's leader.
    pub term: Term,
    /// The epoch of the source's catalogue.
    pub epoch: Epoch,
    /// Whether the source's catalogue went through the position that the replica sent in [`HeldState`].
    pub catalogue: Lineage,
    /// The cell whose databases the source sends. Earlier versions omit it, and support only the home cell.
    #[serde(default = "home")]
    pub cell: CellId,
    /// Set if the source is a parent replica, and `None` if it is the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<Parent>,
}

/// What a parent adds to its [`Introduction`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Parent {
    /// The leader that the parent follows. Its children forward requests to this node.
    pub leader: NodeId,
    /// Whether the parent can send the cell's catalogue.
    pub has_catalogue: bool,
}

fn home() -> CellId {
    CellId::HOME
}

impl HeldState {
    /// Returns the value of the header.
    pub fn text(&self) -> String {
        serde_json::to_string(self).expect("numbers")
    }

    /// Reads the value of the header.
    pub fn parse(text: &[u8]) -> Option<Self> {
        serde_json::from_slice(text).ok()
    }
}

impl Introduction {
    /// Returns the value of the header.
    pub fn text(&self) -> String {
        serde_json::to_string(self).expect("numbers and words")
    }

    /// Reads the value of the header.
    pub fn parse(text: &[u8]) -> Option<Self> {
        serde_json::from_slice(text).ok()
    }
}
