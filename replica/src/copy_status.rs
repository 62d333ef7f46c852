//! The status of a copy: which state its readers see, and whether it advances.

use std::sync::Arc;

use tidemark_protocol::Position;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Status {
    /// What readers see; `None` while nothing can be read.
    pub(crate) position: Option<Position>,
    pub(crate) condition: Condition,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Condition {
    /// Its files are being opened, checked or replaced.
    Opening,
    /// The source sends what is committed.
    Following,
    /// Nothing arrives: there is no connection, or the source does not hold the database.
    Detached,
    /// The source sends an image. The copy is intact, but too old or of a history that has ended.
    Resyncing,
    /// Its files are closed because it is idle. A read opens them again.
    Asleep {
        /// Whether the source sends what is committed.
        following: bool,
    },
    /// The copy must not be read, for this reason.
    Damaged(Arc<str>),
    /// The database was deleted, or is no longer replicated.
    Dropped,
    /// Its files stay closed: the node stops, or they are gone.
    Closed,
}

impl Status {
    /// Whether readers get an answer.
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

    /// Whether its files are closed because it is idle.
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

    /// Whether the next state is near: waiting here is likely shorter than a trip to the primary.
    pub(crate) fn expects_progress(&self) -> bool {
        matches!(
            self.condition,
            Condition::Opening | Condition::Asleep { following: true } | Condition::Following
        )
    }
}
