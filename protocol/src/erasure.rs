//! The requests and answers of an erasure, which removes a database with all its past from every node and backup.

use serde::{Deserialize, Serialize};

use crate::id::{DatabaseId, LocalId};

/// The endpoint for erasures. Append a database's name or UUID.
pub const ERASURES_PATH: &str = "/tidemark/v1/erasures";
/// The endpoint that takes an [`Erasure`], and returns the node's [`Remains`]: the data that it has not removed yet.
pub const REMAINS_PATH: &str = "/tidemark/v1/remains";

/// What to do with the existing branches of an erased database.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Branches {
    /// Erase the branches too.
    Erase,
    /// Keep the branches, with all data that they copied.
    Keep,
}

/// The body of a request to erase a database.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EraseBody {
    /// What to do with branches. If unset, the request is refused if the database has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub branches: Option<Branches>,
}

/// A database that exists, or that existed under this UUID.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NamedDatabase {
    /// The database's name.
    pub name: String,
    /// The database's UUID.
    pub uuid: DatabaseId,
}

impl NamedDatabase {
    /// Pairs a UUID with its name.
    pub fn new(uuid: DatabaseId, name: &str) -> Self {
        let name = name.to_owned();
        Self { name, uuid }
    }
}

/// The status of a database's erasure, as recorded by the cells.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Erasure {
    /// The database that the request has named.
    pub database: NamedDatabase,
    /// Whether every cell has recorded the database as erased. Nodes and backups may still be removing it.
    pub is_erased: bool,
    /// All that is erased so far: the database, its former UUIDs, and its branches.
    pub erased: Vec<NamedDatabase>,
    /// The existing databases that started from this database's content: its branches, and any undeleted from it.
    pub branches: Vec<NamedDatabase>,
    /// Other deleted databases with the same name, which are not erased.
    #[serde(default)]
    pub namesakes: Vec<NamedDatabase>,
    /// The time when the first of `erased` was created, in milliseconds since 1970.
    #[serde(default)]
    pub created_ms: u64,
    /// The time when the last of `erased` was deleted, in milliseconds since 1970.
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

/// The data of erased databases that one node has not removed yet.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Remains {
    /// The node's id, in hexadecimal.
    pub node: String,
    /// A human-readable sentence for each place that still has data. Empty if the node and its backup have none.
    pub places: Vec<String>,
    /// The folder and the store of this voter's own backup, in the words that another voter's `places` use for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
}
