//! The state that a branch begins with.

use serde::{Deserialize, Serialize};

use crate::id::LocalId;
use crate::position::{Epoch, Position, Seq, StateChecksum};

/// The state of another database that a branch begins with.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, derive_more::Display)]
#[display("{database} {} {} {}", position.epoch, position.seq, position.checksum)]
pub struct Origin {
    /// The local id of the parent database in the history.
    pub database: LocalId,
    /// The parent's position at which the branch starts.
    pub position: Position,
}

impl Origin {
    /// Returns the branch's position after its first transaction, which copies the parent's content.
    pub fn first(&self) -> Position {
        Position {
            epoch: Epoch::FIRST,
            seq: Seq(1),
            checksum: self.position.checksum,
        }
    }

    /// Reads what `Display` wrote.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(' ');
        let database = parts.next()?.parse().ok()?;
        let position = parse_position(&mut parts)?;
        let origin = Self { database, position };
        parts.next().is_none().then_some(origin)
    }
}

/// Parses a position from a setting's next three words: epoch, sequence number and checksum.
pub(super) fn parse_position<'t>(parts: &mut impl Iterator<Item = &'t str>) -> Option<Position> {
    Some(Position {
        epoch: Epoch(parts.next()?.parse().ok()?),
        seq: Seq(parts.next()?.parse().ok()?),
        checksum: StateChecksum(u64::from_str_radix(parts.next()?, 16).ok()?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The text format must stay stable, because it is stored in the catalogue.
    #[test]
    fn text_is_read_back_and_nothing_else_is() {
        let text = "01010101-0101-0101-0101-010101010101 7 12 00000000000000ff";
        let origin = Origin::parse(text).expect("an origin");
        assert_eq!(origin.to_string(), text);
        assert_eq!(origin.first().to_string(), "1.1:00000000000000ff");
        for wrong in [&text[..41], &text[1..], &format!("{text} 1"), ""] {
            assert_eq!(Origin::parse(wrong), None, "{wrong}");
        }
    }
}
