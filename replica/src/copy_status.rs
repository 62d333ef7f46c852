//! The status of a copy: which state its readers see, and whether it advances.

use std::sync::Arc;

use tidemark_protocol::Position;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Status {
    /// The position that readers see, or `None` while nothing can be read.
    pub(crate) position: Option<Position>,
    pub(crate) condition: Condition,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Condition {
    /// The copy's files are being opened, checked or replaced.
    Opening,
    /// The source is streaming committed transactions.
    Following,
    /// Nothing arrives: there is no connection, or the source does not hold the database.
    Detached,
    /// The source sends an image. The copy is intact, but too old or of a history that has ended.
    Resyncing,
    /// The copy's files are closed because it is idle. A read opens them again.
    Asleep {
        /// Whether the source is streaming committed transactions.
        following: bool,
    },
    /// The copy must not be read, for this reason.
    Damaged(Arc<str>),
    /// The database was deleted, or is no longer replicated.
    Dropped,
    /// The copy is closed for good: the node is shutting down, or the copy was removed.
    Closed,
}

impl Status {
    /// Whether the copy can be read now.
    pub(crate) fn readable(&self) -> bool {
        match self.condition {
            Condition::Following | Condition::Detached | Condition::Resyncing => {
                self.position.is_some()
            }
            Condition::Opening
            | Condition::Asleep { .. }
            | Condition::Damaged(_)
            | Condition::Dropped
            | Condition::Closed => false,
        }
    }

    /// Whether the copy's files are closed because it is idle.
    pub(crate) fn asleep(&self) -> bool {
        matches!(self.condition, Condition::Asleep { .. })
    }

    /// Returns the reason if the copy is damaged.
    pub(crate) fn damage(&self) -> Option<&str> {
        if let Condition::Damaged(reason) = &self.condition {
            Some(reason)
        } else {
            None
        }
    }

    /// Whether the copy should advance soon, so that waiting is likely faster than forwarding to the leader.
    pub(crate) fn expects_progress(&self) -> bool {
        matches!(
            self.condition,
            Condition::Opening | Condition::Asleep { following: true } | Condition::Following
        )
    }
}
