//! Databases as the API shows them, and what makes one.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize};

use crate::attributes::{Attributes, DatabaseAccess, Restrictions, is_default};
use crate::error::Failure;
use crate::id::{DatabaseId, Region};
use crate::node::{CreateDatabase, DatabaseInfo, EditDatabase, SizeLimit};
use crate::placement::CellId;
use crate::position::PAGE_SIZE;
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
    /// In every region.
    #[default]
    Auto,
    /// Nowhere.
    Disabled,
}

/// The `read_replication` of a database.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ReadReplication {
    /// Whether replicas hold it.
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

/// A database, as `create` and `get` answer it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Database {
    /// The identifier.
    pub uuid: DatabaseId,
    /// The name.
    pub name: String,
    /// Always `production`: wrangler refuses some commands for older ones.
    pub version: String,
    /// ISO 8601 with milliseconds and `Z`.
    pub created_at: String,
    /// User tables.
    pub num_tables: u64,
    /// Bytes.
    pub file_size: u64,
    /// Where data may lie, if that was limited.
    pub jurisdiction: Option<String>,
    /// Whether replicas hold it.
    pub read_replication: ReadReplication,
    /// The bytes that its file may grow to, if it has a limit of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_limit: Option<u64>,
    /// What limits its tokens.
    #[serde(flatten)]
    pub restrictions: Restrictions,
    /// Region of the primary.
    pub running_in_region: String,
    /// Region of the cell's first leader.
    pub created_in_region: String,
    /// The hint given at creation.
    pub primary_location_hint: Option<String>,
    /// Its cell, in a cluster of several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cell: Option<CellId>,
}

/// A database, as `list` answers it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseSummary {
    /// The identifier.
    pub uuid: DatabaseId,
    /// The name.
    pub name: String,
    /// Always `production`.
    pub version: String,
    /// ISO 8601 with milliseconds and `Z`.
    pub created_at: String,
    /// Where data may lie, if that was limited.
    pub jurisdiction: Option<String>,
    /// The region in which it takes writes, in a cluster of several cells.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running_in_region: Option<String>,
    /// Its cell, in a cluster of several.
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
            restrictions: info.restrictions,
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
    /// Where data may lie.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jurisdiction: Option<String>,
    /// Whether replicas hold it; they do unless told otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_replication: Option<ReadReplication>,
    /// The bytes that its file may grow to, in place of the cell's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_limit: Option<u64>,
    /// The database that it begins as a copy of. D1's route refuses this, because earlier versions would ignore it there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template: Option<String>,
}

/// The body of `PUT`, which must say everything, and of `PATCH`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EditBody {
    /// The name that the database has. It cannot be changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Whether replicas hold the database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_replication: Option<ReadReplication>,
    /// How large its file may grow. Even a `PUT` leaves that unchanged if it is missing, because D1's clients do not know it.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub size_limit: Option<SizeLimit>,
    /// What tokens without the right `administer` may do with the database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<DatabaseAccess>,
    /// Leaves the access as it is if it is this. So one request can raise or lower a suspension without undoing another's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unless_access: Option<DatabaseAccess>,
    /// Whether to end all tokens that nodes have minted for the database so far.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rotate_tokens: bool,
}

/// Tells `null` from a missing property.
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

    /// Refuses another name than `current`, which the database has.
    pub fn check_name(&self, current: &str) -> Result<(), Failure> {
        match &self.name {
            Some(name) if name != current => {
                let text = format!("'{name}' is not '{current}', and databases cannot be renamed");
                Err(invalid_property("name", text))
            }
            _ => Ok(()),
        }
    }

    /// The request to the node. `whole`: the body stands for the whole database, not for changes.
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
            replicated: read_replication.map(|given| given.mode == ReplicationMode::Auto),
        })
    }
}

/// The body of `undelete`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
pub struct UndeleteBody {
    /// Another name than the database had.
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

/// The body of `branch`. Of the two that name a moment there is one at most; without them it is the present.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BranchBody {
    /// The name of the new database.
    #[serde(default)]
    pub name: Option<String>,
    /// A state of the other one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bookmark: Option<String>,
    /// The newest state at this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timestamp: Option<String>,
}

impl BranchBody {
    /// Reads a body. Unknown keys are ignored.
    pub fn parse(body: &[u8]) -> Result<Self, Failure> {
        parsed(body)
    }

    /// The name, once it is known to be sound.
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
    // Serde would take a list for the values of an object.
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

    /// The request to the node, once every property is known to be sound.
    pub fn validate(self) -> Result<CreateDatabase, Failure> {
        let name = self
            .name
            .ok_or_else(|| invalid_property("name", "Required"))?;
        check_name(&name)?;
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
            // Which there are, the node knows that makes the database.
            let text = format!("'{given}' is not of lowercase letters, digits and '-'");
            return Err(invalid_property("jurisdiction", text));
        }
        let replicated = self.read_replication.unwrap_or_default().mode == ReplicationMode::Auto;
        check_size_limit(self.size_limit)?;
        Ok(CreateDatabase {
            size_limit: self.size_limit,
            attributes: Attributes::default(),
            name,
            primary_location_hint,
            jurisdiction: self.jurisdiction,
            replicated,
        })
    }
}

/// Whether `name` may name a database: `^[a-zA-Z0-9][a-zA-Z0-9_-]*$`, and no UUID, since wherever a
/// database is asked for its UUID or its name will do.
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
    if name.parse::<DatabaseId>().is_ok() || name == NAME_RESERVED {
        return Err(invalid_property("name", format!("'{name}' is reserved")));
    }
    Ok(())
}

/// D1's text for a property that will not do.
pub fn invalid_property(name: &str, reason: impl fmt::Display) -> Failure {
    Failure::bad_request(format!("Invalid property: {name} => {reason}"))
}

/// Refuses a request that cannot be read.
pub fn malformed(reason: &dyn fmt::Display) -> Failure {
    Failure::bad_request(format!("The request is malformed: {reason}"))
}
