//! What a replica and a source say in the headers of the handshake.

use serde::{Deserialize, Serialize};
use tidemark_protocol::{ClusterId, Epoch, Position, Term};

/// The code with which a source closes the stream when a replica holds a state that the source [lacks](Lineage::Lacks). The
/// reason is the UUID of the database.
pub const CLOSE_LACKS: u16 = 4001;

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
    /// The term in which it leads.
    pub term: Term,
    /// The epoch of its catalogue.
    pub epoch: Epoch,
    /// Whether its catalogue went through the state that the replica [`Holds`].
    pub catalogue: Lineage,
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
