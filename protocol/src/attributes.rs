//! Optional metadata of a database: its access restrictions, its setting `reads`, and the databases that it was branched or undeleted from.
//!
//! Attributes follow a database to another cell. After a deletion they are kept for as long as the deletion is on record.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Serialize};

use crate::connection_state::TokenTag;
use crate::id::DatabaseId;
use crate::reads::Reads;
use crate::rights::{Right, Rights};

/// The most ancestors that a branch records. The oldest one and the nearest ones are kept.
const ANCESTORS_MAX: usize = 32;
/// How long a token's `PRAGMA foreign_keys=OFF` counts for its other connections.
pub const FOREIGN_KEYS_OFF_MS: u64 = 600_000;

/// The most access to a database that a token can have, unless it has the `administer` permission.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DatabaseAccess {
    /// All that the token allows.
    #[default]
    Full,
    /// Reading only.
    Read,
    /// No access.
    None,
}

impl DatabaseAccess {
    /// Returns the access level's name in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Read => "read",
            Self::None => "none",
        }
    }

    /// Restricts a token's `granted` permissions to this access level.
    pub fn limit(self, granted: Rights) -> Rights {
        match self {
            Self::Full => granted,
            Self::Read if granted.has(Right::Read) => Right::Read.into(),
            Self::Read | Self::None => Rights::NONE,
        }
    }
}

/// Limits what tokens may do with one database.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Restrictions {
    /// Whether the database is suspended.
    #[serde(skip_serializing_if = "is_default")]
    pub access: DatabaseAccess,
    /// The number of token rotations for this database. Tokens issued with a lower number are denied access.
    #[serde(skip_serializing_if = "is_default")]
    pub token_generation: u32,
    /// Whether deleting and erasing the database are refused.
    #[serde(skip_serializing_if = "is_default")]
    pub delete_protection: bool,
    /// What the owner has chosen, if anything: see [`Self::has_drop_protection`].
    #[serde(skip_serializing_if = "is_default")]
    pub drop_protection: Option<bool>,
    /// End users' tokens that were issued before this time are denied access, because they were for an erased database of the same
    /// name. It is in milliseconds since 1970.
    #[serde(skip_serializing_if = "is_default")]
    pub users_since_ms: u64,
}

impl Restrictions {
    /// Whether a transaction is refused if dropping a table costs rows of another.
    pub fn has_drop_protection(self) -> bool {
        self.drop_protection != Some(false)
    }

    /// Returns the form for a database's description, which names each protection that is on.
    pub(crate) fn described(self) -> Self {
        Self {
            drop_protection: self.has_drop_protection().then_some(true),
            ..self
        }
    }
}

/// What a leader noted when it found a database's file above the size limit. Bounds on the database's growth count from it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Oversize {
    /// The size limit, in bytes.
    pub limit: u64,
    /// The limit, or the bytes in use if an administrator has put the database above it.
    pub base: u64,
}

/// A database's attributes, as stored in the catalogue's setting `attributes/`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Attributes {
    /// The restrictions on the database's tokens.
    #[serde(flatten)]
    pub restrictions: Restrictions,
    /// What a read without a bookmark sees. `None` means `session`, but unlike that it is not passed on to a branch or a copy.
    #[serde(
        deserialize_with = "Reads::deserialize_stored",
        skip_serializing_if = "Option::is_none"
    )]
    pub reads: Option<Reads>,
    /// The database's original UUID, from before its first undeletion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_uuid: Option<DatabaseId>,
    /// For a branch: the original UUIDs of its parent and of the parent's ancestors, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<DatabaseId>,
    /// For a copy of a template: the template's UUID.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub template: Option<DatabaseId>,
    /// For a database whose file has been above its size limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oversize: Option<Oversize>,
    /// The tags of the tokens that have sent `PRAGMA foreign_keys=OFF` by itself, and no `ON` since. Each has the time of its
    /// PRAGMA, in milliseconds since 1970.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub foreign_keys_off: BTreeMap<String, u64>,
}

/// [`Attributes`] that take only a pointer's memory while they are empty or those of a new database, as most are.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Attributes", into = "Attributes")]
pub struct BoxedAttributes(Option<Arc<Attributes>>);

impl BoxedAttributes {
    /// Whether there is nothing to record.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}

impl Deref for BoxedAttributes {
    type Target = Attributes;

    #[inline]
    fn deref(&self) -> &Attributes {
        static EMPTY: LazyLock<Attributes> = LazyLock::new(Attributes::default);
        self.0.as_deref().unwrap_or_else(|| &EMPTY)
    }
}

impl From<Attributes> for BoxedAttributes {
    fn from(attributes: Attributes) -> Self {
        static NEW: LazyLock<Arc<Attributes>> = LazyLock::new(|| {
            Arc::new(Attributes {
                reads: Some(Reads::Fresh),
                ..Attributes::default()
            })
        });
        Self((!attributes.is_empty()).then(|| match attributes == **NEW {
            true => Arc::clone(&NEW),
            false => Arc::new(attributes),
        }))
    }
}

impl From<BoxedAttributes> for Attributes {
    fn from(boxed: BoxedAttributes) -> Self {
        boxed.0.map(Arc::unwrap_or_clone).unwrap_or_default()
    }
}

impl Attributes {
    /// Whether [`Self::foreign_keys_off`] lists this token.
    pub fn has_foreign_keys_off(&self, token: TokenTag) -> bool {
        !self.foreign_keys_off.is_empty() && self.foreign_keys_off.contains_key(&token.to_string())
    }

    /// Whether it lists this token with a PRAGMA that still counts.
    pub fn has_recent_foreign_keys_off(&self, token: TokenTag, now_ms: u64) -> bool {
        let is_recent = |at_ms: &u64| now_ms.abs_diff(*at_ms) < FOREIGN_KEYS_OFF_MS;
        let off = &self.foreign_keys_off;
        !off.is_empty() && off.get(&token.to_string()).is_some_and(is_recent)
    }

    /// Returns the database that this one began as a branch or a copy of.
    pub fn parent(&self) -> Option<DatabaseId> {
        self.ancestors.last().copied().or(self.template)
    }

    /// Whether there is nothing to record.
    pub fn is_empty(&self) -> bool {
        is_default(self)
    }

    /// Serializes the attributes for the catalogue.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("plain data")
    }

    /// Returns the attributes for a new branch of this database, whose UUID is `uuid`.
    pub fn of_branch(&self, uuid: DatabaseId) -> Self {
        let mut ancestors = self.ancestors.clone();
        if ancestors.len() >= ANCESTORS_MAX {
            ancestors.remove(1);
        }
        ancestors.push(self.first_uuid.unwrap_or(uuid));
        Self {
            restrictions: Restrictions {
                drop_protection: self.restrictions.drop_protection,
                ..Restrictions::default()
            },
            reads: self.reads,
            ancestors,
            // A branch gets its parent's size limit, and with it the bound on growth above that.
            oversize: self.oversize,
            ..Self::default()
        }
    }

    /// Returns the attributes that this database gets when it is undeleted. `uuid` is its UUID before that.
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
    fn only_a_stored_false_turns_drop_protection_off() {
        for (json, is_on) in [
            ("{}", true),
            (r#"{"drop_protection":true}"#, true),
            (r#"{"drop_protection":false}"#, false),
        ] {
            let stored: Attributes = serde_json::from_str(json).expect("attributes");
            assert_eq!(stored.to_json(), json);
            let uuid = DatabaseId::from_bytes([1; 16]);
            for it in [stored.of_branch(uuid), stored.of_undeleted(uuid), stored] {
                assert_eq!(it.restrictions.has_drop_protection(), is_on, "{json}");
            }
        }
    }

    #[test]
    fn a_pragma_counts_for_its_token_for_ten_minutes() {
        let json = r#"{"foreign_keys_off":{"00000001":1000}}"#;
        let stored: Attributes = serde_json::from_str(json).expect("attributes");
        assert!(stored.has_recent_foreign_keys_off(TokenTag(1), 600_999));
        assert!(!stored.has_recent_foreign_keys_off(TokenTag(1), 601_000));
        assert!(!stored.has_recent_foreign_keys_off(TokenTag(2), 1000));
    }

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
