//! The API's representation of a database, and the request bodies that create or edit one.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize};

use crate::attributes::{Attributes, DatabaseAccess, Restrictions, is_default};
use crate::error::Failure;
use crate::id::{DatabaseId, LocalId, Region};
use crate::node::{CreateDatabase, DatabaseInfo, EditDatabase, SizeLimit};
use crate::pattern::{AGENT_MARK, TRIAL_MARK, is_scratch};
use crate::placement::CellId;
use crate::position::PAGE_SIZE;
use crate::reads::Reads;
use crate::regions::is_jurisdiction;

/// Longest name of a database, in bytes. D1 states none; this one fits a file name.
pub const NAME_BYTES_MAX: usize = 128;
/// The largest size limit. JavaScript's numbers are exact up to here.
const SIZE_LIMIT_MAX: u64 = (1 << 53) - 1;
/// The name under which tools reach the catalogue; no database may have it.
const NAME_RESERVED: &str = "catalogue";

/// Whether replicas hold a database.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReplicationMode {
    /// Replicas in every region may hold the database.
    #[default]
    Auto,
    /// No replica holds the database.
    Disabled,
}

/// The `read_replication` of a database.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ReadReplication {
    /// Whether replicas hold the database.
    pub mode: ReplicationMode,
}

impl From<bool> for ReadReplication {
    fn from(is_replicated: bool) -> Self {
        let mode = match is_replicated {
            true => ReplicationMode::Auto,
            false => ReplicationMode::Disabled,
        };
        Self { mode }
    }
}

/// A database in the response of `create` and `get`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Database {
    /// The identifier.
    pub uuid: DatabaseId,
    /// The name.
    pub name: String,
    /// Always `production`: wrangler refuses some commands for older versions.
    pub version: String,
    /// The creation time, in ISO 8601 with milliseconds and `Z`.
    pub created_at: String,
    /// The number of user tables.
    pub num_tables: u64,
    /// The database's size in bytes.
    pub file_size: u64,
    /// The jurisdiction that the data must stay in, if any.
    pub jurisdiction: Option<String>,
    /// Whether replicas hold the database.
    pub read_replication: ReadReplication,
    /// The size limit in bytes, if the database has its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_limit: Option<u64>,
    /// The cell's size limit in bytes, if that applies to the database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_size_limit: Option<u64>,
    /// The bytes that count against the size limit, if one applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_size: Option<u64>,
    /// The database that this one began as a branch or a copy of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<DatabaseId>,
    /// The restrictions on the database's tokens.
    #[serde(flatten)]
    pub restrictions: Restrictions,
    /// What a read without a bookmark sees. `None` means `session`.
    #[serde(
        default,
        deserialize_with = "Reads::deserialize_stored",
        skip_serializing_if = "Option::is_none"
    )]
    pub reads: Option<Reads>,
    /// Region of the primary.
    pub running_in_region: String,
    /// Region of the cell's first leader.
    pub created_in_region: String,
    /// The hint given at creation.
    pub primary_location_hint: Option<String>,
    /// The database's cell, if the cluster has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cell: Option<CellId>,
}

/// A database in the response of `list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseSummary {
    /// The identifier.
    pub uuid: DatabaseId,
    /// The name.
    pub name: String,
    /// Always `production`.
    pub version: String,
    /// The creation time, in ISO 8601 with milliseconds and `Z`.
    pub created_at: String,
    /// The jurisdiction that the data must stay in, if any.
    pub jurisdiction: Option<String>,
    /// The size limit in bytes, if the database has its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_limit: Option<u64>,
    /// The database that this one began as a branch or a copy of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<DatabaseId>,
    /// The restrictions on the database's tokens.
    #[serde(flatten)]
    pub restrictions: Restrictions,
    /// The region in which the database accepts writes, if the cluster has several cells.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running_in_region: Option<String>,
    /// The database's cell, if the cluster has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cell: Option<CellId>,
}

const VERSION: &str = "production";

impl From<DatabaseInfo> for Database {
    fn from(info: DatabaseInfo) -> Self {
        Self {
            uuid: info.uuid,
            name: info.name,
            version: VERSION.to_owned(),
            created_at: info.created_at,
            num_tables: info.num_tables,
            file_size: info.file_size,
            jurisdiction: info.jurisdiction,
            read_replication: info.replicated.into(),
            size_limit: info.size_limit,
            default_size_limit: info.default_size_limit,
            used_size: info.used_size,
            parent: info.parent,
            restrictions: info.restrictions.described(),
            reads: info.reads,
            running_in_region: info.primary_region.to_string(),
            created_in_region: info.first_region.into(),
            primary_location_hint: info.primary_location_hint,
            cell: info.cell,
        }
    }
}

impl From<DatabaseInfo> for DatabaseSummary {
    fn from(info: DatabaseInfo) -> Self {
        Self {
            uuid: info.uuid,
            name: info.name,
            version: VERSION.to_owned(),
            created_at: info.created_at,
            jurisdiction: info.jurisdiction,
            size_limit: info.size_limit,
            parent: info.parent,
            restrictions: info.restrictions.described(),
            running_in_region: info.cell.map(|_| info.primary_region.into()),
            cell: info.cell,
        }
    }
}

/// The body of `create`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CreateBody {
    /// The name.
    #[serde(default)]
    pub name: Option<String>,
    /// Where the primary should be, lowercase.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary_location_hint: Option<String>,
    /// The cell that must take the database. It overrides the hint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cell: Option<CellId>,
    /// The jurisdiction that the data must stay in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jurisdiction: Option<String>,
    /// Whether replicas hold the database. By default they do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_replication: Option<ReadReplication>,
    /// The maximum file size in bytes. It overrides the cell's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_limit: Option<u64>,
    /// What a read without a bookmark sees. It overrides the template's setting and the cell's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reads: Option<Reads>,
    /// The database to copy the initial content from. D1's route refuses this, because earlier versions would ignore it there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template: Option<String>,
}

/// The body of `PUT` (a full update) and of `PATCH` (a partial one).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EditBody {
    /// The name that the database has. It cannot be changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Whether replicas hold the database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_replication: Option<ReadReplication>,
    /// The maximum file size. If it is missing, even a `PUT` keeps the old limit, because D1's clients never send it.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub size_limit: Option<SizeLimit>,
    /// What tokens without the `administer` permission may do with the database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<DatabaseAccess>,
    /// Makes the update of `access` conditional: it is skipped if the database's current access level equals this value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unless_access: Option<DatabaseAccess>,
    /// Whether to invalidate all tokens that nodes have minted for the database so far.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rotate_tokens: bool,
    /// Whether deleting and erasing the database are refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delete_protection: Option<bool>,
    /// Whether a transaction is refused if dropping a table costs rows of another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drop_protection: Option<bool>,
    /// What a read without a bookmark sees. If it is missing, even a `PUT` keeps the old value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reads: Option<Reads>,
}

/// Distinguishes `null` from a missing property.
fn given<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SizeLimit>, D::Error> {
    SizeLimit::deserialize(from).map(Some)
}

fn check_size_limit(limit: Option<u64>) -> Result<(), Failure> {
    match limit {
        Some(bytes) if !(PAGE_SIZE as u64..=SIZE_LIMIT_MAX).contains(&bytes) => {
            let text =
                format!("{bytes} is not a number of bytes from {PAGE_SIZE} to {SIZE_LIMIT_MAX}");
            Err(invalid_property("size_limit", text))
        }
        Some(_) | None => Ok(()),
    }
}

impl EditBody {
    /// Reads a body. Unknown keys are ignored.
    pub fn parse(body: &[u8]) -> Result<Self, Failure> {
        parsed(body)
    }

    /// Fails if the body has a name other than the database's `current` one.
    pub fn check_name(&self, current: &str) -> Result<(), Failure> {
        match &self.name {
            Some(name) if name != current => {
                let text = format!("'{name}' is not '{current}', and databases cannot be renamed");
                Err(invalid_property("name", text))
            }
            _ => Ok(()),
        }
    }

    /// Validates the body and converts it to the node's request. `whole` is true for a full update (`PUT`).
    pub fn validate(self, whole: bool) -> Result<EditDatabase, Failure> {
        let read_replication = self.read_replication;
        if whole && read_replication.is_none() {
            return Err(invalid_property("read_replication", "Required"));
        }
        check_size_limit(self.size_limit.and_then(|SizeLimit(bytes)| bytes))?;
        Ok(EditDatabase {
            size_limit: self.size_limit,
            access: self.access,
            unless_access: self.unless_access,
            rotates_tokens: self.rotate_tokens,
            delete_protection: self.delete_protection,
            drop_protection: self.drop_protection,
            reads: self.reads,
            replicated: read_replication.map(|given| given.mode == ReplicationMode::Auto),
        })
    }
}

/// The body of `undelete`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
pub struct UndeleteBody {
    /// A new name for the undeleted database.
    #[serde(default)]
    pub new_name: Option<String>,
}

impl UndeleteBody {
    /// Reads a body, which may be missing. Unknown keys are ignored.
    pub fn parse(body: &[u8]) -> Result<Self, Failure> {
        if body.trim_ascii().is_empty() {
            return Ok(Self::default());
        }
        let read: Self = parsed(body)?;
        if let Some(name) = &read.new_name {
            check_name(name)?;
        }
        Ok(read)
    }
}

/// The body of `branch`. At most one of `bookmark` and `timestamp` is set. Without them, the current state is branched.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BranchBody {
    /// The name of the new database.
    #[serde(default)]
    pub name: Option<String>,
    /// The bookmark of the parent's state to branch from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bookmark: Option<String>,
    /// Branch from the parent's newest state at this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timestamp: Option<String>,
}

impl BranchBody {
    /// Reads a body. Unknown keys are ignored.
    pub fn parse(body: &[u8]) -> Result<Self, Failure> {
        parsed(body)
    }

    /// Validates and returns the new database's name.
    pub fn name(&self) -> Result<&str, Failure> {
        let name = self.name.as_deref();
        let name = name.ok_or_else(|| invalid_property("name", "Required"))?;
        check_name(name)?;
        Ok(name)
    }
}

/// Reads the JSON object of a request's body.
pub fn parsed<'b, T: Deserialize<'b>>(body: &'b [u8]) -> Result<T, Failure> {
    let read = serde_json::from_slice(body).map_err(|error| malformed(&error))?;
    // Reject an array, which serde would accept as the struct's fields in order.
    match body.trim_ascii_start() {
        [b'[', ..] => Err(malformed(&"a list, where an object is expected")),
        _ => Ok(read),
    }
}

impl CreateBody {
    /// Reads a body. Unknown keys are ignored.
    pub fn parse(body: &[u8]) -> Result<Self, Failure> {
        parsed(body)
    }

    /// Validates the body and converts it to the node's request.
    pub fn validate(self) -> Result<CreateDatabase, Failure> {
        let name = self
            .name
            .ok_or_else(|| invalid_property("name", "Required"))?;
        check_name(&name)?;
        if is_scratch(&name) {
            let text = format!(
                "'{name}' has '{AGENT_MARK}' or '{TRIAL_MARK}', which mark a branch that patterns leave out: choose another name"
            );
            return Err(invalid_property("name", text));
        }
        let primary_location_hint = match self.primary_location_hint {
            Some(hint) => {
                let region: Region = hint
                    .parse()
                    .map_err(|error| invalid_property("primary_location_hint", error))?;
                Some(region.as_str().to_ascii_lowercase())
            }
            None => None,
        };
        if let Some(given) = &self.jurisdiction
            && !is_jurisdiction(given)
        {
            // Only the syntax is checked here. The node that creates the database checks that the jurisdiction exists.
            let text = format!("'{given}' is not of lowercase letters, digits and '-'");
            return Err(invalid_property("jurisdiction", text));
        }
        let replicated = self.read_replication.unwrap_or_default().mode == ReplicationMode::Auto;
        check_size_limit(self.size_limit)?;
        Ok(CreateDatabase {
            size_limit: self.size_limit,
            attributes: Attributes {
                reads: self.reads,
                ..Attributes::default()
            },
            name,
            primary_location_hint,
            jurisdiction: self.jurisdiction,
            replicated,
        })
    }
}

/// Checks that `name` matches `^[a-zA-Z0-9][a-zA-Z0-9_-]*$`. It may look like a UUID. The leader that creates the database then
/// checks that no other database has that UUID, since requests accept either a database's UUID or its name.
pub fn check_name(name: &str) -> Result<(), Failure> {
    let shaped = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b == b'_' || b == b'-');
    if name.len() > NAME_BYTES_MAX {
        let text = format!(
            "has {} bytes, at most {NAME_BYTES_MAX} are allowed",
            name.len()
        );
        return Err(invalid_property("name", text));
    }
    if !shaped {
        let text = format!("'{name}' does not match ^[a-zA-Z0-9][a-zA-Z0-9_-]*$");
        return Err(invalid_property("name", text));
    }
    if name.parse().is_ok_and(LocalId::is_internal) || name == NAME_RESERVED {
        return Err(invalid_property("name", format!("'{name}' is reserved")));
    }
    Ok(())
}

/// Whether a text is a UUID or a valid name of a database.
pub fn is_name_or_id(text: &str) -> bool {
    text.parse::<DatabaseId>().is_ok() || check_name(text).is_ok()
}

/// Builds D1's error for an invalid property.
pub fn invalid_property(name: &str, reason: impl fmt::Display) -> Failure {
    Failure::bad_request(format!("Invalid property: {name} => {reason}"))
}

/// Builds the error for a request that cannot be parsed.
pub fn malformed(reason: &dyn fmt::Display) -> Failure {
    Failure::bad_request(format!("The request is malformed: {reason}"))
}
