//! The catalogue's values that are also part of messages and files. The crate `tidemark-catalogue` has the tables.

mod epoch_end;
mod hidden;
mod origin;

use serde::{Deserialize, Serialize};

pub use self::epoch_end::EpochEnd;
use self::hidden::HIDDEN;
pub use self::hidden::Hidden;
pub use self::origin::Origin;
use crate::attributes::Attributes;
use crate::id::{DatabaseId, LocalId};

/// What the name of a database begins with that has no content yet. No request can say it, and it sorts before all that can.
const UNFINISHED: char = '/';

/// One database as the catalogue lists it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CatalogueEntry {
    /// The local id, under which this cell keeps its files, log entries and history. It is the UUID until the first move.
    pub id: LocalId,
    /// The identifier that clients know. It never changes.
    pub uuid: DatabaseId,
    /// How often it has moved.
    pub moves: u32,
    /// Its name, unique.
    pub name: String,
    /// ISO 8601 with milliseconds and `Z`.
    pub created_at: String,
    /// As given at creation, lowercase.
    pub primary_location_hint: Option<String>,
    /// As given at creation.
    pub jurisdiction: Option<String>,
    /// Whether replicas hold it.
    pub replicated: bool,
    /// The bytes that its file may grow to. Without this, the default of its cell holds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_limit: Option<u64>,
    /// Who may use it, and where its content came from.
    #[serde(default, skip_serializing_if = "Attributes::is_empty")]
    pub attributes: Attributes,
}

impl CatalogueEntry {
    /// What a database is called until it has the content that it begins with: `/UUID/NAME`. Nodes hold it by then, and
    /// no request finds it.
    pub fn unfinished_name(database: LocalId, name: &str) -> String {
        format!("{UNFINISHED}{database}{UNFINISHED}{name}")
    }

    /// Whether it has moved, so that its local id is not its UUID.
    pub fn has_moved(&self) -> bool {
        self.id != LocalId::first(self.uuid)
    }

    /// Whether it lacks its content.
    #[inline]
    pub fn is_unfinished(&self) -> bool {
        self.name.starts_with(UNFINISHED)
    }

    /// Whether the row is hidden, for any reason.
    #[inline]
    pub fn is_hidden(&self) -> bool {
        self.name.starts_with(HIDDEN)
    }

    /// Why it is hidden, if it is.
    pub fn hidden(&self) -> Option<Hidden> {
        Hidden::of_name(&self.name)
    }

    /// Whether requests find it: it is neither unfinished nor hidden.
    #[inline]
    pub fn is_visible(&self) -> bool {
        !self.name.starts_with([UNFINISHED, HIDDEN])
    }

    /// The name that it has, or is to have.
    pub fn final_name(&self) -> &str {
        let parts = self.name.rsplit_once(UNFINISHED);
        parts.map_or(&self.name, |(_, name)| name)
    }
}
