//! What a token that is limited to tables may do with each of them. The actions and the form of a rule are Turso's.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::dump::quoted;
use crate::{Failure, FailureKind, RequestId, Right, Rights};

/// Returns the name, the type and the allowed actions of each table and view. A token that is not limited to tables gets no rows.
pub const LISTING: &str = "PRAGMA table_rights";

/// Something that a statement does to a table.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, derive_more::Display,
)]
#[serde(rename_all = "snake_case")]
#[display(rename_all = "snake_case")]
pub enum TableAction {
    /// Read rows.
    DataRead,
    /// Insert rows.
    DataAdd,
    /// Update rows.
    DataUpdate,
    /// Delete rows.
    DataDelete,
    /// Create the table.
    SchemaAdd,
    /// Alter the table.
    SchemaUpdate,
    /// Drop the table.
    SchemaDelete,
}

impl TableAction {
    /// All actions.
    pub const ALL: [Self; 7] = [
        Self::DataRead,
        Self::DataAdd,
        Self::DataUpdate,
        Self::DataDelete,
        Self::SchemaAdd,
        Self::SchemaUpdate,
        Self::SchemaDelete,
    ];
    /// The actions that change rows.
    pub const WRITES: [Self; 3] = [Self::DataAdd, Self::DataUpdate, Self::DataDelete];

    /// Returns the right that allows this action on all tables.
    pub const fn right(self) -> Right {
        match self {
            Self::DataRead => Right::Read,
            Self::DataAdd | Self::DataUpdate | Self::DataDelete => Right::Write,
            Self::SchemaAdd | Self::SchemaUpdate | Self::SchemaDelete => Right::Schema,
        }
    }

    /// Returns the actions that these rights allow.
    pub fn allowed_by(rights: Rights) -> impl Iterator<Item = Self> {
        Self::ALL
            .into_iter()
            .filter(move |it| rights.has(it.right()))
    }

    /// Returns the refusal of this action on a table.
    pub fn refusal(self, table: &str) -> Failure {
        let (right, table) = (self.right(), quoted(table));
        let text = format!(
            "The token does not have the right '{right}' for the table {table}: it lacks {self}"
        );
        Failure::new(FailureKind::Forbidden, text)
    }

    /// Returns the refusal of something that needs this action on all tables.
    pub fn refusal_of(self, what: &str) -> Failure {
        let text = format!(
            "The token is limited to some tables, so it does not allow {what}: that needs {self} on all tables"
        );
        Failure::new(FailureKind::Forbidden, text)
    }
}

/// Allows some actions on some tables.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TableRule {
    /// The names of the tables, or `None` for all. A rule without this member is invalid.
    #[serde(rename = "t", deserialize_with = "Option::deserialize")]
    pub tables: Option<Vec<String>>,
    /// The actions.
    #[serde(rename = "a")]
    pub actions: Vec<TableAction>,
}

impl TableRule {
    /// Returns the rights on the database without which these actions could not run.
    pub fn rights(&self) -> Rights {
        (self.actions.iter()).fold(Rights::NONE, |all, it| all.and(it.right().into()))
    }
}

/// The actions that a token allows on the tables of one database. A table is known by its name, in any case.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct TableRights {
    /// This has a bit for each action that is allowed on all tables.
    everywhere: u8,
    named: BTreeMap<String, u8>,
}

impl TableRights {
    /// Adds rules to the rights on a whole database.
    pub fn new<'r>(whole: Rights, rules: impl IntoIterator<Item = &'r TableRule>) -> Self {
        let mut rights = Self {
            everywhere: bits(TableAction::allowed_by(whole)),
            named: BTreeMap::new(),
        };
        for rule in rules {
            let actions = bits(rule.actions.iter().copied());
            if rule.tables.is_none() {
                rights.everywhere |= actions;
            }
            for name in rule.tables.iter().flatten() {
                *rights.named.entry(name.to_ascii_lowercase()).or_default() |= actions;
            }
        }
        rights
    }

    /// Whether the action is allowed on this table.
    pub fn allows(&self, table: &str, action: TableAction) -> bool {
        let named = || self.named.get(&table.to_ascii_lowercase());
        self.allows_everywhere(action) || named().is_some_and(|it| it & bits([action]) != 0)
    }

    /// Whether the action is allowed on all tables, also on those that do not exist yet.
    pub fn allows_everywhere(&self, action: TableAction) -> bool {
        self.everywhere & bits([action]) != 0
    }

    /// Whether no table is closed to reading.
    pub fn reads_all(&self) -> bool {
        self.allows_everywhere(TableAction::DataRead)
    }

    /// Fails unless the action is allowed on this table.
    pub fn check(&self, table: &str, action: TableAction) -> Result<(), Failure> {
        self.allows(table, action)
            .then_some(())
            .ok_or_else(|| action.refusal(table))
    }

    /// Fails unless the action is allowed on all tables. `what` names the thing that needs it.
    pub fn check_everywhere(&self, action: TableAction, what: &str) -> Result<(), Failure> {
        self.allows_everywhere(action)
            .then_some(())
            .ok_or_else(|| action.refusal_of(what))
    }

    /// Returns the tables that are opened to reading by their names, in lower case.
    pub fn readable_names(&self) -> impl Iterator<Item = &str> {
        let names = self.named.keys().map(String::as_str);
        names.filter(|it| self.allows(it, TableAction::DataRead))
    }

    /// Estimates the memory of these rights.
    pub fn memory_bytes(&self) -> usize {
        self.named.keys().map(|it| it.len() + 64).sum()
    }

    /// Returns the id under which a node remembers a request. Tokens share ids, and so answers, only if they read the same tables.
    /// A retry may reach a node of a later release, so the result must never change.
    pub fn request_id(&self, given: RequestId) -> RequestId {
        if self.reads_all() {
            return given;
        }
        let mut hash = Sha256::new_with_prefix(given.to_bytes());
        for name in self.readable_names() {
            hash.update((name.len() as u64).to_le_bytes());
            hash.update(name);
        }
        RequestId::from_bytes(std::array::from_fn({
            let hash = hash.finalize();
            move |at| hash[at]
        }))
        .with_digest(given.digest())
    }
}

fn bits(actions: impl IntoIterator<Item = TableAction>) -> u8 {
    actions.into_iter().fold(0, |all, it| all | 1 << it as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_id_depends_on_the_readable_tables_alone_and_never_changes() {
        let id = |rules: &str| {
            let rules: Vec<TableRule> = serde_json::from_str(rules).expect("rules");
            let rights = TableRights::new(Rights::NONE, &rules);
            rights
                .request_id(RequestId::from_bytes([7; 16]))
                .to_string()
        };
        let of_a = id(r#"[{"t":["A"],"a":["data_read"]}]"#);
        assert_eq!(of_a, "6ef1383e-50b1-2823-0d26-2148991ceb21");
        assert_eq!(
            of_a,
            id(r#"[{"t":["a","b"],"a":["data_add"]},{"t":["a"],"a":["data_read"]}]"#)
        );
        assert_ne!(of_a, id(r#"[{"t":["a","b"],"a":["data_read"]}]"#));
        assert_eq!(
            id(r#"[{"t":null,"a":["data_read"]}]"#),
            "07070707-0707-0707-0707-070707070707"
        );
    }
}
