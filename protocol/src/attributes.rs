//! What a catalogue records about a database beside its row: who may use it, and which databases its content came from.
//!
//! Few databases have any of this. It moves with its database, and stays as long as the record of its deletion.

use serde::{Deserialize, Serialize};

use crate::id::DatabaseId;
use crate::rights::{Right, Rights};

/// A branch remembers this many of its ancestors: the oldest, and the nearest.
const ANCESTORS_MAX: usize = 32;

/// What tokens without the right `administer` may do with a database, at most.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DatabaseAccess {
    /// All that the token allows.
    #[default]
    Full,
    /// Reading only.
    Read,
    /// Nothing.
    None,
}

impl DatabaseAccess {
    /// Returns its name in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Read => "read",
            Self::None => "none",
        }
    }

    /// Returns what is left of a token's rights.
    pub fn limit(self, granted: Rights) -> Rights {
        match self {
            Self::Full => granted,
            Self::Read if granted.has(Right::Read) => Right::Read.into(),
            Self::Read | Self::None => Rights::NONE,
        }
    }
}

/// Limits the tokens of one database.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Restrictions {
    /// Whether the database is suspended.
    #[serde(skip_serializing_if = "is_default")]
    pub access: DatabaseAccess,
    /// How often its tokens were rotated. A token that names a lower generation has no rights on it.
    #[serde(skip_serializing_if = "is_default")]
    pub token_generation: u32,
}

/// The catalogue's setting `attributes/` of a database.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Attributes {
    /// What limits its tokens.
    #[serde(flatten)]
    pub restrictions: Restrictions,
    /// The UUID that it had before it was first undeleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_uuid: Option<DatabaseId>,
    /// The first UUIDs of the database that it is a branch of, and of that one's ancestors, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<DatabaseId>,
}

impl Attributes {
    /// Whether there is nothing to record.
    pub fn is_empty(&self) -> bool {
        is_default(self)
    }

    /// Returns the value of the setting.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("plain data")
    }

    /// Returns the attributes of a branch of the database that has these and this UUID.
    pub fn of_branch(&self, uuid: DatabaseId) -> Self {
        let mut ancestors = self.ancestors.clone();
        if ancestors.len() >= ANCESTORS_MAX {
            ancestors.remove(1);
        }
        ancestors.push(self.first_uuid.unwrap_or(uuid));
        Self {
            ancestors,
            ..Self::default()
        }
    }

    /// Returns the attributes with which the database that had these and this UUID is undeleted.
    pub fn of_undeleted(&self, uuid: DatabaseId) -> Self {
        Self {
            first_uuid: self.first_uuid.or(Some(uuid)),
            ..self.clone()
        }
    }
}

/// Tells serde which fields to leave out.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_chain_of_branches_keeps_the_oldest_and_the_nearest_ancestors() {
        let uuid = |number| DatabaseId::from_bytes([number; 16]);
        let mut attributes = Attributes::default().of_undeleted(uuid(1));
        attributes.restrictions.access = DatabaseAccess::None;
        for number in 2..100 {
            attributes = attributes.of_branch(uuid(number));
        }
        let expected = std::iter::once(1).chain(69..100).map(uuid);
        assert_eq!(attributes.ancestors, Vec::from_iter(expected));
        assert_eq!(attributes.restrictions, Restrictions::default());
        assert_eq!(attributes.first_uuid, None);
    }
}
