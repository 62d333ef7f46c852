//! Checks the invariants that hold between any two calls of an owner.
//!
//! Several of its fields tell the same in different ways, and each answer to a client rests on one of them:
//!
//! - every transaction that awaits acknowledgement has its change of the page hashes;
//! - the first of them begins at the acknowledged state, each other where the one before it ends;
//! - the hashes give the checksum of the acknowledged state, and with all these changes that of the tip.
//!
//! The ends are compared after each step, always. The rest takes time that grows with the database and is left to builds with
//! assertions: those of tests and of the simulation.

use super::Owner;
use crate::error::EngineError;

impl Owner {
    /// Closes the database to writes if its parts contradict each other. What is in the files is not in doubt.
    pub(super) fn check(&mut self) -> Result<(), EngineError> {
        let contradiction = self.contradiction()?;
        match contradiction {
            None => Ok(()),
            Some(reason) => Err(self.poison(EngineError::Poisoned {
                database: self.shared.id,
                reason,
            })),
        }
    }

    /// All of it, where assertions are on. For steps after which readers see another state, or the tip is another.
    pub(super) fn check_whole(&mut self) -> Result<(), EngineError> {
        if cfg!(debug_assertions)
            && let Some(acknowledged) = self.acknowledged
        {
            assert_eq!(
                self.shared.known.read().newest.checksum(),
                acknowledged.checksum
            );
            let wal = self.lock()?;
            let later = wal.pending().iter().skip(1);
            for (one, next) in wal.pending().iter().zip(later) {
                assert_eq!(one.header().next, next.header().base);
            }
        }
        self.check()
    }

    fn contradiction(&self) -> Result<Option<String>, EngineError> {
        let Some(acknowledged) = self.acknowledged else {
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
        if let Some(base) = begin.filter(|base| *base != acknowledged) {
            return Ok(Some(format!(
                "what awaits acknowledgement begins at {base}, readers see {acknowledged}"
            )));
        }
        let end = pending.back().map(|last| last.header().next);
        let (tip, computed) = (end.unwrap_or(acknowledged), self.tip.checksum());
        if computed != tip.checksum {
            return Ok(Some(format!(
                "the tip is {tip}, its hashes give {computed}"
            )));
        }
        Ok(None)
    }
}
