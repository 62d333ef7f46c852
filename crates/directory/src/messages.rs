//! A leader's JSON responses to other cells and replicas: cluster settings and database lookups.

use serde::{Deserialize, Serialize};
use tidemark_protocol::catalogue::{EpochEnd, Origin};
use tidemark_protocol::node::RevokedToken;
use tidemark_protocol::placement::{CellId, Cells};
use tidemark_protocol::{BookmarkKey, CatalogueEntry, ClusterId, Position, Region};

/// `GET` gives the [`ClusterSettings`]. With `?after=VERSION` it first waits a while for another version.
pub const SETTINGS_PATH: &str = "/tidemark/v1/settings";
/// `GET` of a name or UUID below this path gives its [`Whereabouts`].
pub const NAMES_PATH: &str = "/tidemark/v1/names";

/// The settings that every node needs, even a node without a catalogue.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterSettings {
    /// Changes whenever the settings do. URL-safe.
    pub version: String,
    /// The position of the responding cell's catalogue at which these settings were read.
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

/// One cell's response to a lookup of a database by name or UUID.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Whereabouts {
    Here(Box<Listing>),
    /// A redirect to the cell that the registry, or the record of a move, lists for the database.
    Elsewhere(CellId),
    Unknown,
}
