//! Types from the catalogue (a cell's list of databases) that messages and files also use. `tidemark-catalogue` has the tables.

mod epoch_end;
mod hidden;
mod origin;

use serde::{Deserialize, Serialize};

pub use self::epoch_end::EpochEnd;
use self::hidden::HIDDEN;
pub use self::hidden::HiddenReason;
pub use self::origin::Origin;
use crate::attributes::BoxedAttributes;
use crate::id::{DatabaseId, LocalId};

/// The name prefix of a database that has no content yet. It is invalid in requests, and sorts before all valid names.
const UNFINISHED: char = '/';

/// One database as the catalogue lists it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CatalogueEntry {
    /// The local id, under which this cell keeps its files, log entries and history. It is the UUID until the first move.
    pub id: LocalId,
    /// The identifier that clients know. It never changes.
    pub uuid: DatabaseId,
    /// How many times the database has moved between cells.
    pub moves: u32,
    /// The database's unique name.
    pub name: String,
    /// The creation time, in ISO 8601 with milliseconds and `Z`.
    pub created_at: String,
    /// The location hint given at creation, in lowercase.
    pub primary_location_hint: Option<String>,
    /// The jurisdiction given at creation.
    pub jurisdiction: Option<String>,
    /// Whether replicas keep copies of the database.
    pub replicated: bool,
    /// The maximum file size in bytes. `None`: the cell's default applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_limit: Option<u64>,
    /// The database's access restrictions, setting `reads` and ancestry.
    #[serde(default, skip_serializing_if = "BoxedAttributes::is_empty")]
    pub attributes: BoxedAttributes,
}

impl CatalogueEntry {
    /// Returns a database's temporary name until it has its initial content: `/UUID/NAME`. Nodes already store it under that name,
    /// but requests cannot find it.
    pub fn unfinished_name(database: LocalId, name: &str) -> String {
        format!("{UNFINISHED}{database}{UNFINISHED}{name}")
    }

    /// Whether the database has moved between cells, so that its local id differs from its UUID.
    pub fn has_moved(&self) -> bool {
        self.id != LocalId::first(self.uuid)
    }

    /// Whether the database still lacks its initial content.
    #[inline]
    pub fn is_unfinished(&self) -> bool {
        self.name.starts_with(UNFINISHED)
    }

    /// Whether the row is hidden, for any reason.
    #[inline]
    pub fn is_hidden(&self) -> bool {
        self.name.starts_with(HIDDEN)
    }

    /// Returns why the entry is hidden from requests, or `None` if it is not.
    pub fn hidden(&self) -> Option<HiddenReason> {
        HiddenReason::of_name(&self.name)
    }

    /// Whether requests can find the database: it is neither unfinished nor hidden.
    #[inline]
    pub fn is_visible(&self) -> bool {
        !self.name.starts_with([UNFINISHED, HIDDEN])
    }

    /// Returns the database's name without the prefix of an unfinished or hidden entry.
    pub fn final_name(&self) -> &str {
        let parts = self.name.rsplit_once(UNFINISHED);
        parts.map_or(&self.name, |(_, name)| name)
    }
}
