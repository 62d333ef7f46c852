//! What a client may do with a database.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A permission on a database.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Right {
    /// Read the database's rows and schema.
    Read,
    /// Change rows. Implies `Read`.
    Write,
    /// Change the schema. Implies `Write`, since dropping a table deletes its rows.
    Schema,
    /// Create, delete and configure databases, and verify their copies. Grants no access to their content.
    Administer,
}

impl Right {
    /// All permissions.
    pub const ALL: [Right; 4] = [Self::Read, Self::Write, Self::Schema, Self::Administer];

    /// Returns the permission's name in tokens and messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Schema => "schema",
            Self::Administer => "administer",
        }
    }

    /// Returns the bit mask of this permission and those that it implies.
    const fn bits(self) -> u8 {
        match self {
            Self::Read => 0b0001,
            Self::Write => 0b0011,
            Self::Schema => 0b0111,
            Self::Administer => 0b1000,
        }
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The text is not the name of a permission.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{text}' is none of read, write, schema and administer")]
pub struct RightError {
    text: String,
}

impl FromStr for Right {
    type Err = RightError;

    fn from_str(text: &str) -> Result<Self, RightError> {
        let found = Self::ALL.into_iter().find(|right| right.name() == text);
        found.ok_or_else(|| RightError {
            text: text.to_owned(),
        })
    }
}

/// A set of permissions. Empty by default.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Rights(u8);

impl Rights {
    /// No permissions.
    pub const NONE: Self = Self(0);
    /// All permissions.
    pub const ALL: Self = Self(0b1111);

    /// Whether the set includes `right`.
    pub const fn has(self, right: Right) -> bool {
        self.0 & right.bits() == right.bits()
    }

    /// Returns the union of both sets.
    #[must_use]
    pub const fn and(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }
}

impl From<Right> for Rights {
    fn from(right: Right) -> Self {
        Self(right.bits())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_right_brings_along_what_it_amounts_to() {
        let has = |right: Right| Right::ALL.map(|other| Rights::from(right).has(other));
        assert_eq!(has(Right::Read), [true, false, false, false]);
        assert_eq!(has(Right::Write), [true, true, false, false]);
        assert_eq!(has(Right::Schema), [true, true, true, false]);
        assert_eq!(has(Right::Administer), [false, false, false, true]);
        let all = Rights::from(Right::Schema).and(Right::Administer.into());
        assert_eq!(all, Rights::ALL);
        assert!(!Right::ALL.iter().any(|right| Rights::NONE.has(*right)));
        for right in Right::ALL {
            assert_eq!(right.name().parse(), Ok(right));
        }
    }
}
