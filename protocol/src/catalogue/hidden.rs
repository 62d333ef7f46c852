//! Internal entries in the catalogue's `databases` table. Only voters store these databases, and clients cannot see them.

use crate::id::LocalId;
use crate::placement::CellId;

/// The name prefix of a hidden row. It sorts before all other names.
pub(super) const HIDDEN: char = '!';

/// The reason why a database is hidden from clients. Unlike a half-created database, a hidden one survives a leader change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HiddenReason {
    /// The home cell's registry of database names.
    Registry,
    /// The target cell's copy of a database that is being moved.
    Arriving,
    /// The source cell's leftover copy of a database that has moved to the given cell.
    Given(CellId),
}

impl HiddenReason {
    /// Returns the name of a hidden row: `!REASON/LOCAL ID/NAME`.
    pub fn name(self, database: LocalId, name: &str) -> String {
        let reason = match self {
            Self::Registry => "registry",
            Self::Arriving => "arriving",
            Self::Given(cell) => &format!("given-{cell}"),
        };
        format!("{HIDDEN}{reason}/{database}/{name}")
    }

    pub(super) fn of_name(name: &str) -> Option<Self> {
        Some(match name.strip_prefix(HIDDEN)?.split_once('/')?.0 {
            "registry" => Self::Registry,
            "arriving" => Self::Arriving,
            other => Self::Given(other.strip_prefix("given-")?.parse().ok()?),
        })
    }
}
