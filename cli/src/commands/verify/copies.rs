//! Compares the copies of one database.

use std::cmp::Ordering;

use tidemark_client::Verification;
use tidemark_protocol::Position;

/// What is known of one copy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Copy {
    /// The node does not list the database.
    Missing,
    /// The node is a replica, and the database is not replicated, or not to its region.
    NotReplicated,
    /// The node need not have a copy: it is in another cell, or is a replica that only fetches copies on demand.
    NotRequired,
    /// The node reports that its copy is corrupt, and does not serve it.
    Damaged(String),
    /// The node reports this position, but its pages were not read.
    Claimed(Position),
    /// The node has read the pages and recomputed their checksum.
    Verified(Verification),
    /// The pages could not be read.
    Unread(String),
}

/// The result of comparing the copies of one database.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// All copies were read, are at the same position, and match its checksum.
    Agree,
    /// At least one copy is corrupt or has diverged. Waiting will not fix that.
    Differ,
    /// Undecided: the copies may still come to agree.
    Undecided,
}

impl Copy {
    /// Returns the copy's position, if it is known.
    pub(crate) fn position(&self) -> Option<Position> {
        match self {
            Self::Claimed(position) => Some(*position),
            Self::Verified(verification) => Some(verification.position),
            Self::Missing
            | Self::NotReplicated
            | Self::NotRequired
            | Self::Damaged(_)
            | Self::Unread(_) => None,
        }
    }
}

/// Judges the copies of one database.
pub(crate) fn compare_copies(copies: &[Copy]) -> Verdict {
    let torn = |copy: &Copy| matches!(copy, Copy::Verified(found) if !found.intact);
    if copies.iter().any(torn) || have_diverged(copies) {
        return Verdict::Differ;
    }
    let mut verified = Vec::new();
    for copy in copies {
        match copy {
            Copy::NotReplicated | Copy::NotRequired => {}
            Copy::Verified(verification) => verified.push(verification.position),
            Copy::Missing | Copy::Damaged(_) | Copy::Claimed(_) | Copy::Unread(_) => {
                return Verdict::Undecided;
            }
        }
    }
    if verified.windows(2).all(|pair| pair[0] == pair[1]) {
        Verdict::Agree
    } else {
        Verdict::Undecided
    }
}

/// Whether all copies that should exist claim the same position: then it is worth reading their pages.
pub(crate) fn all_at_one_position(copies: &[Copy]) -> bool {
    let mut first = None;
    copies
        .iter()
        .filter(|copy| !matches!(copy, Copy::NotReplicated | Copy::NotRequired))
        .all(|copy| {
            let position = copy.position();
            position.is_some() && *first.get_or_insert(position) == position
        })
}

/// Whether two copies have the same epoch and sequence number, but different checksums.
fn have_diverged(copies: &[Copy]) -> bool {
    let positions: Vec<Position> = copies.iter().filter_map(Copy::position).collect();
    positions.iter().enumerate().any(|(index, a)| {
        let later = &positions[index + 1..];
        later
            .iter()
            .any(|b| a.age(b) == Ordering::Equal && a.checksum != b.checksum)
    })
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{Epoch, Seq, StateChecksum};

    use super::*;

    fn at(seq: u64, checksum: u64) -> Position {
        Position {
            epoch: Epoch::FIRST,
            seq: Seq(seq),
            checksum: StateChecksum(checksum),
        }
    }

    fn read(position: Position, computed: u64) -> Copy {
        let computed = StateChecksum(computed);
        Copy::Verified(Verification {
            position,
            computed,
            pages: 1,
            intact: computed == position.checksum,
        })
    }

    #[test]
    fn intact_copies_at_one_position_agree() {
        assert_eq!(
            compare_copies(&[read(at(3, 7), 7), read(at(3, 7), 7)]),
            Verdict::Agree
        );
        assert_eq!(
            compare_copies(&[read(at(3, 7), 7), Copy::NotReplicated]),
            Verdict::Agree
        );
    }

    #[test]
    fn torn_copy_differs_even_from_itself() {
        assert_eq!(compare_copies(&[read(at(3, 7), 8)]), Verdict::Differ);
    }

    /// Split brain shows before any page is read.
    #[test]
    fn equal_age_with_other_content_differs() {
        let copies = [Copy::Claimed(at(3, 7)), Copy::Claimed(at(3, 8))];
        assert_eq!(compare_copies(&copies), Verdict::Differ);
        assert!(!all_at_one_position(&copies));
    }

    #[test]
    fn copy_that_is_behind_damaged_or_missing_leaves_it_open() {
        for other in [
            Copy::Claimed(at(2, 6)),
            Copy::Claimed(at(3, 7)),
            read(at(2, 6), 6),
            Copy::Damaged("page 4".to_owned()),
            Copy::Missing,
            Copy::Unread("timeout".to_owned()),
        ] {
            assert_eq!(
                compare_copies(&[read(at(3, 7), 7), other.clone()]),
                Verdict::Undecided,
                "{other:?}"
            );
        }
    }

    #[test]
    fn pages_are_worth_reading_once_all_claim_one_position() {
        assert!(all_at_one_position(&[
            Copy::Claimed(at(3, 7)),
            Copy::Claimed(at(3, 7)),
            Copy::NotReplicated
        ]));
        assert!(!all_at_one_position(&[
            Copy::Claimed(at(3, 7)),
            Copy::Claimed(at(2, 6))
        ]));
        assert!(!all_at_one_position(&[
            Copy::Claimed(at(3, 7)),
            Copy::Missing
        ]));
    }
}
