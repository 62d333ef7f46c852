//! The requests and answers of an erasure, which removes a database with all its past from every node and backup.

use serde::{Deserialize, Serialize};

use crate::id::{DatabaseId, LocalId};

/// Below this path, a database's name or UUID names its erasure.
pub const ERASURES_PATH: &str = "/tidemark/v1/erasures";
/// A node takes an [`Erasure`] here, and answers with its [`Remains`].
pub const REMAINS_PATH: &str = "/tidemark/v1/remains";

/// What becomes of the branches that still exist.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Branches {
    /// They are erased too.
    Erase,
    /// They stay, with all that they have copied.
    Keep,
}

/// The body of a request to erase a database.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EraseBody {
    /// Without this, the request is refused if the database has branches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub branches: Option<Branches>,
}

/// A database that exists, or that existed under this UUID.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NamedDatabase {
    /// Its name.
    pub name: String,
    /// Its identifier.
    pub uuid: DatabaseId,
}

impl NamedDatabase {
    /// Pairs a UUID with its name.
    pub fn new(uuid: DatabaseId, name: &str) -> Self {
        let name = name.to_owned();
        Self { name, uuid }
    }
}

/// What the cells have on record about the erasure of a database.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Erasure {
    /// The database that the request has named.
    pub database: NamedDatabase,
    /// Whether every cell has recorded it as erased. Nodes and backups may still be removing it.
    pub is_erased: bool,
    /// All that is erased so far: the database, its former UUIDs, and its branches.
    pub erased: Vec<NamedDatabase>,
    /// The databases that exist and began with its content: its branches, and any other that was undeleted from it.
    pub branches: Vec<NamedDatabase>,
    /// Other deleted databases that had its name, and are not erased.
    #[serde(default)]
    pub namesakes: Vec<NamedDatabase>,
    /// When the first of `erased` was created, in milliseconds since 1970.
    #[serde(default)]
    pub created_ms: u64,
    /// When the last of them was deleted.
    #[serde(default)]
    pub deleted_ms: u64,
    /// The ids under which nodes and backups have kept the files of `erased`.
    pub local_ids: Vec<LocalId>,
}

impl Erasure {
    /// Returns the record of a database of which nothing is erased.
    pub fn of(database: NamedDatabase) -> Self {
        Self {
            database,
            is_erased: false,
            erased: Vec::new(),
            branches: Vec::new(),
            namesakes: Vec::new(),
            created_ms: 0,
            deleted_ms: 0,
            local_ids: Vec::new(),
        }
    }
}

/// What one node still has of erased databases.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Remains {
    /// The node's id, in hexadecimal.
    pub node: String,
    /// Each is a sentence for people. There is none if the node and its backup have nothing left.
    pub places: Vec<String>,
}
