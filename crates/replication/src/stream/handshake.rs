//! What a replica and a source say in the headers of the handshake.
//!
//! Each side lists its optional features as words in the header `tidemark-stream`.

use serde::{Deserialize, Serialize};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{ClusterId, Epoch, NodeId, Position, Term};

/// With this word a source says that it understands freshness probes. Any other source would end the connection on one.
pub const ASKS: &str = "asks";
/// With this word a replica says that it understands the list of voters.
pub const TOLD_VOTERS: &str = "voters";
/// With this word a replica asks for large messages to be compressed.
pub const PACKED: &str = "zstd";
/// With this word a replica says that it keeps pages that come before an image's beginning. A source says that such pages belong
/// to that image, and not to one that was given up.
pub const RESUMES: &str = "resumes";
/// With this word a replica says that it knows hidden rows and local ids. A cluster of several cells refuses all others.
pub const CELLS: &str = "cells";
/// With this word a replica says that it is configured to follow parents. Parents feed no others.
pub const CHILD: &str = "child";
/// With this word a source says that it understands a parent's list of children.
pub const CHILDREN: &str = "children";

/// The code with which a source closes the stream when a replica holds a state that the source [lacks](Lineage::Lacks). The
/// reason is the UUID of the database.
pub const CLOSE_LACKS: u16 = 4001;
/// The code with which a source closes the stream when its cell cannot commit the record of a new replica.
pub const CLOSE_UNRECORDED: u16 = 4002;

/// Whether a source's database went through a state that a replica holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Lineage {
    /// The source went through the state.
    Contains,
    /// The source certainly lacks the state: it has gone back to an older one since.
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

/// What a replica holds: the header [`tidemark_protocol::headers::HOLDS`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Holds {
    /// The position of its catalogue.
    pub catalogue: Position,
}

/// Who a source is: the header [`tidemark_protocol::headers::SOURCE`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Introduction {
    pub cluster: ClusterId,
    /// The term of the cell's leader.
    pub term: Term,
    /// The epoch of its catalogue.
    pub epoch: Epoch,
    /// Whether its catalogue went through the state that the replica [`Holds`].
    pub catalogue: Lineage,
    /// The cell whose databases it sends. Earlier versions know only the home.
    #[serde(default = "home")]
    pub cell: CellId,
    /// It is `None` if the source itself leads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<Parent>,
}

/// What a parent adds to its [`Introduction`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Parent {
    /// The leader that it follows. Its children forward requests there.
    pub leader: NodeId,
    /// Whether it can send the cell's catalogue.
    pub has_catalogue: bool,
}

fn home() -> CellId {
    CellId::HOME
}

/// Whether the header `tidemark-stream`, a list with commas, has this word.
pub fn says(header: &str, word: &str) -> bool {
    header.split(',').any(|said| said.trim() == word)
}

impl Holds {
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
