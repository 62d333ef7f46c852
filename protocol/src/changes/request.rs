//! The parameters of a stream of changes, in a URL or in a message of a socket.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::Cursor;
use crate::{Bookmark, Failure, Moment};

/// The version of the rule that orders a transaction's changes. Raising it invalidates cursors inside a transaction.
const ORDER_VERSION: u8 = 1;

/// The parameters of a change stream. Every field is serialized as a scalar, so that it fits in a URL.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ChangesRequest {
    /// The stream begins at this point.
    pub since: Since,
    /// The stream ends at this state. A snapshot is then taken of this state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<Bookmark>,
    /// Asks for one net change from `since` to `until`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub net: bool,
    /// The tables to report. `None` means all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tables: Option<Tables>,
    /// The form of the changes.
    pub format: Format,
    /// The maximum message size, if below the node's own limit. A larger change is sent in a message of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part_bytes: Option<u64>,
}

impl ChangesRequest {
    /// Returns a hash of the parameters that decide how the changes of a transaction are counted.
    pub fn check(&self) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&[ORDER_VERSION, self.format as u8, self.net.into()]);
        for name in self.tables.iter().flat_map(Tables::names) {
            hasher.update(name.as_bytes());
            hasher.update(&[0]);
        }
        hasher.finalize()
    }

    /// Fails if the parameters do not go together.
    pub fn validate(&self) -> Result<(), Failure> {
        if self.net && self.until.is_none() {
            return Err(Failure::bad_request("net=true needs a bookmark in until"));
        }
        if let Since::Cursor(cursor) = self.since
            && let Some(inside) = cursor.inside
            && inside.request_check != self.check()
        {
            return Err(Failure::bad_request(format!(
                "cursor {cursor} is inside a transaction or a snapshot: resume with the same tables, format and net"
            )));
        }
        Ok(())
    }
}

/// A stream begins now, with a snapshot, at a cursor or at a past moment.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    Debug,
    Default,
    Serialize,
    Deserialize,
    derive_more::From,
    derive_more::Display,
)]
#[serde(try_from = "String", into = "String")]
#[display(rename_all = "lowercase")]
pub enum Since {
    /// Start at the serving node's current state.
    #[default]
    Now,
    /// Start with a snapshot of all current rows.
    Snapshot,
    /// After a cursor or a bookmark.
    #[from(Cursor, Bookmark)]
    Cursor(Cursor),
    /// After the state that a time or a short bookmark names.
    Moment(Moment),
}

impl From<Moment> for Since {
    fn from(moment: Moment) -> Self {
        match moment {
            Moment::Bookmark(bookmark) => bookmark.into(),
            Moment::Time(_) | Moment::Ago(_) | Moment::Short(_) => Self::Moment(moment),
        }
    }
}

/// A time without an offset is in UTC.
impl FromStr for Since {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        match (text, text.parse()) {
            ("now", _) => Ok(Self::Now),
            ("snapshot", _) => Ok(Self::Snapshot),
            (_, Ok(cursor)) => Ok(Self::Cursor(cursor)),
            (_, Err(_)) => text.parse::<Moment>().map(Self::from).map_err(|error| {
                Failure::bad_request(format!(
                    "since takes now, snapshot, a cursor or a moment; {error}"
                ))
            }),
        }
    }
}

crate::string_conversions!(Since, both);

/// The form of the elements of `changes`.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Debug,
    Default,
    Serialize,
    Deserialize,
    derive_more::Display,
)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum Format {
    /// A [`Change`](super::Change).
    #[default]
    Tidemark = 0,
    /// Debezium's envelope of a row. Its `source.cursor` resumes after that row.
    Debezium = 1,
}

impl FromStr for Format {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        match text {
            "tidemark" => Ok(Self::Tidemark),
            "debezium" => Ok(Self::Debezium),
            _ => Err(Failure::bad_request(format!(
                "format is '{text}', expected tidemark or debezium"
            ))),
        }
    }
}

/// Names of tables. As in SQL, the case of ASCII letters does not matter.
///
/// As text they are separated by commas, or are a JSON array, which can hold any name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "Names", into = "String")]
pub struct Tables(BTreeSet<String>);

impl Tables {
    /// The limit of all names together, so that they fit a URL.
    pub const BYTES_MAX: usize = 4096;

    /// Fails if there is no name, or too much text.
    pub fn new(names: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, Failure> {
        let mut all = BTreeSet::new();
        let mut bytes = 0;
        for name in names {
            bytes += name.as_ref().len() + 1;
            if bytes > Self::BYTES_MAX {
                let max = Self::BYTES_MAX;
                return Err(Failure::bad_request(format!(
                    "tables exceeds the limit of {max} bytes"
                )));
            }
            all.insert(name.as_ref().to_ascii_lowercase());
        }
        if all.is_empty() {
            return Err(Failure::bad_request(
                "tables names no table: leave it out to get all",
            ));
        }
        Ok(Self(all))
    }

    /// Whether `table` is in the set.
    pub fn contains(&self, table: &str) -> bool {
        self.names().any(|name| name.eq_ignore_ascii_case(table))
    }

    /// Returns the names in lower case, sorted.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }
}

impl fmt::Display for Tables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plain = Vec::from_iter(self.names()).join(",");
        if plain.parse().as_ref() == Ok(self) {
            f.write_str(&plain)
        } else {
            serde_json::json!(self.0).fmt(f)
        }
    }
}

impl FromStr for Tables {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        if text.starts_with('[') {
            let names = serde_json::from_str::<Vec<String>>(text).map_err(|error| {
                Failure::bad_request(format!("tables is not an array of names: {error}"))
            })?;
            return Self::new(names);
        }
        let names = text.split(',').map(str::trim);
        Self::new(names.filter(|name| !name.is_empty()))
    }
}

impl From<Tables> for String {
    fn from(tables: Tables) -> Self {
        tables.to_string()
    }
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "tables must be a text or an array of names")]
enum Names {
    Text(String),
    List(Vec<String>),
}

impl TryFrom<Names> for Tables {
    type Error = Failure;

    fn try_from(names: Names) -> Result<Self, Failure> {
        match names {
            Names::Text(text) => text.parse(),
            Names::List(names) => Self::new(names),
        }
    }
}
