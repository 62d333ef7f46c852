//! Checks the invariants that hold between any two calls of an owner.
//!
//! The owner tracks its *pending* transactions (executed but not yet applied) in several fields, which must agree:
//!
//! - Each pending transaction has one entry in `changes`.
//! - The first pending transaction begins at the applied position, and each other one where the one before it ends.
//! - Readers see the applied position, and so no pending transaction.
//! - The page hashes give the checksum of the applied position, and after adding `changes`, the checksum of the last pending transaction.
//!
//! The first and last positions are always checked. The other checks take time that grows with the database, so only builds
//! with debug assertions run them.

use super::Owner;
use crate::error::EngineError;

impl Owner {
    /// Closes the database to writes if the owner's fields contradict each other. The files remain valid.
    pub(super) fn check(&mut self) -> Result<(), EngineError> {
        debug_assert!(
            (self.shared.position()).is_none_or(|seen| Some(seen) == self.applied_position),
            "readers see {:?}, and {:?} is applied",
            self.shared.position(),
            self.applied_position
        );
        let contradiction = self.find_violation()?;
        match contradiction {
            None => Ok(()),
            Some(reason) => Err(self.poison(self.shared.poisoned_error(&reason))),
        }
    }

    /// Like `check`, plus the slow checks in debug builds. It runs after an apply or a discard.
    pub(super) fn check_fully(&mut self) -> Result<(), EngineError> {
        if cfg!(debug_assertions)
            && let Some(applied_position) = self.applied_position
        {
            assert_eq!(
                self.shared.known.read().newest.checksum(),
                applied_position.checksum
            );
            let wal = self.lock()?;
            let later = wal.pending().iter().skip(1);
            for (one, next) in wal.pending().iter().zip(later) {
                assert_eq!(one.header().next, next.header().base);
            }
        }
        self.check()
    }

    fn find_violation(&self) -> Result<Option<String>, EngineError> {
        let Some(applied_position) = self.applied_position else {
            return Ok(None);
        };
        let wal = self.lock()?;
        let pending = wal.pending();
        if pending.len() != self.changes.len() {
            let (pending, changes) = (pending.len(), self.changes.len());
            return Ok(Some(format!(
                "{pending} transactions await acknowledgement, and {changes} changes of hashes"
            )));
        }
        let begin = pending.front().map(|first| first.header().base);
        if let Some(base) = begin.filter(|base| *base != applied_position) {
            return Ok(Some(format!(
                "what awaits acknowledgement begins at {base}, readers see {applied_position}"
            )));
        }
        let end = pending.back().map(|last| last.header().next);
        let (tip, computed) = (end.unwrap_or(applied_position), self.tip.checksum());
        if computed != tip.checksum {
            return Ok(Some(format!(
                "the tip is {tip}, its hashes give {computed}"
            )));
        }
        Ok(None)
    }
}
