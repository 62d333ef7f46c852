//! What a leader tells other cells and replicas about the cluster and about a name, as JSON.

use serde::{Deserialize, Serialize};
use tidemark_protocol::catalogue::{EpochEnd, Origin};
use tidemark_protocol::node::RevokedToken;
use tidemark_protocol::placement::{CellId, Cells};
use tidemark_protocol::{BookmarkKey, CatalogueEntry, ClusterId, Position, Region};

/// `GET` gives the [`ClusterSettings`]. With `?after=VERSION` it first waits a while for another version.
pub const SETTINGS_PATH: &str = "/tidemark/v1/settings";
/// `GET` of a name or UUID below this path gives its [`Whereabouts`].
pub const NAMES_PATH: &str = "/tidemark/v1/names";

/// What every node must know, whether or not it has a catalogue.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterSettings {
    /// Differs whenever the settings do. It can stand in a URL.
    pub version: String,
    /// The state of the answering cell's catalogue that has them.
    pub position: Position,
    pub bookmark_key: BookmarkKey,
    /// The region of the answering cell's first leader.
    pub first_region: Region,
    pub revoked: Vec<RevokedToken>,
    /// This is `None` in a cluster of one cell.
    pub cells: Option<Cells>,
}

/// A database as its cell lists it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Listing {
    pub cell: CellId,
    pub entry: CatalogueEntry,
    pub origin: Option<Origin>,
    pub epoch_ends: Vec<EpochEnd>,
    pub file_size: u64,
    pub cluster: ClusterId,
    /// The newest committed state of the database.
    pub position: Position,
    /// A committed state of the cell's catalogue that has the entry.
    pub catalogue: Position,
}

/// What one cell knows of a name or UUID.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Whereabouts {
    Here(Box<Listing>),
    /// The registry, or the record of a move, names this cell.
    Elsewhere(CellId),
    Unknown,
}
