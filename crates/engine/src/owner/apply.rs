//! Applies committed transactions, so that readers see them. Their pages go to the WAL, at once or later.

use std::sync::Arc;

use fail::fail_point;
use tidemark_host::budget::Pool;
use tidemark_protocol::{Position, Seq, Transaction};

use super::{Owner, TIP_SWEEP_MIN};
use crate::error::{ApplyError, EngineError};
use crate::files::hash::{Change, TipHashes};
use crate::sabotage;
use crate::state::dirty_pages::DirtyPages;

impl Owner {
    /// Applies all pending transactions up to `up_to` at once. Readers see them from now on.
    pub fn apply_pending(&mut self, up_to: Seq) -> Result<(), EngineError> {
        self.check_poison()?;
        self.roll_back_open()?;
        let mut wal = self.lock()?;
        let count = wal.count_up_to(up_to);
        let transactions = wal.take_pending(count);
        drop(wal);
        let Some(last) = transactions.last() else {
            return Ok(());
        };
        let changes: Vec<Change> = self.changes.drain(..count).collect();
        self.publish(last.header().next, &transactions, &changes)?;
        self.prune_tip_hashes();
        self.check_fully()
    }

    /// Prunes `tip`, the page hashes of pending transactions, after some of those were applied.
    ///
    /// It is rebuilt, not filtered by value, because pending transactions may change a page and then change it back.
    fn prune_tip_hashes(&mut self) {
        if self.changes.is_empty() {
            self.tip.clear();
        } else if self.tip.changed_count() > self.tip_pages_next_sweep {
            self.tip = TipHashes::after(&self.shared.known.read().newest, &self.changes);
            self.tip_pages_next_sweep = TIP_SWEEP_MIN.max(2 * self.tip.changed_count());
        }
    }

    /// Drops all pending transactions.
    pub fn discard(&mut self) -> Result<(), EngineError> {
        self.check_poison()?;
        self.roll_back_open()?;
        self.lock()?.discard();
        self.changes.clear();
        self.tip = TipHashes::of(&self.shared.known.read().newest);
        self.check_fully()
    }

    /// Applies committed transactions on a follower or replica, all at once. It first checks every base position and
    /// checksum. A failure applies nothing.
    pub fn apply(&mut self, transactions: &[Transaction]) -> Result<Position, ApplyError> {
        self.check_poison()?;
        self.roll_back_open()?;
        let database = self.shared.id;
        let current = self
            .applied_position
            .ok_or(ApplyError::Storage(EngineError::Unidentified { database }))?;
        let count = self.lock()?.pending().len();
        if count > 0 {
            return Err(ApplyError::Pending { database, count });
        }
        let kept = transactions.len()
            - usize::from(!transactions.is_empty() && sabotage::loses_transaction());
        let transactions = &transactions[..kept];
        let Some(last) = transactions.last() else {
            return Ok(current);
        };
        let changes = match self.verify(transactions, current) {
            Ok(changes) => changes,
            Err(error) => {
                self.tip = TipHashes::of(&self.shared.known.read().newest);
                return Err(error);
            }
        };
        let next = last.header().next;
        self.publish(next, transactions, &changes)?;
        self.tip.clear();
        self.check_fully()?;
        Ok(next)
    }

    /// Advances the tip's hashes over `transactions`, and checks the base position and checksum of each.
    fn verify(
        &mut self,
        transactions: &[Transaction],
        mut current: Position,
    ) -> Result<Vec<Change>, ApplyError> {
        let database = self.shared.id;
        let mut changes = Vec::with_capacity(transactions.len());
        for transaction in transactions {
            let header = transaction.header();
            if header.database != database {
                return Err(ApplyError::Foreign {
                    got: header.database,
                    expected: database,
                });
            }
            if header.base != current {
                return Err(ApplyError::Base {
                    database,
                    base: header.base,
                    current,
                });
            }
            let change = Change::of(transaction);
            self.tip.advance(&self.shared.known.read().newest, &change);
            let computed = self.tip.checksum();
            if computed != header.next.checksum {
                return Err(ApplyError::Checksum {
                    database,
                    next: header.next,
                    computed,
                });
            }
            current = header.next;
            changes.push(change);
        }
        Ok(changes)
    }

    /// Repairs a database whose position is unknown after a crash, by writing a transaction's pages without checking its base
    /// position. Call it for each transaction after [`Owner::durable`], in order, until it returns a position. Then continue with
    /// [`Owner::apply`].
    ///
    /// The files may already contain some of these transactions. Rewriting them is harmless: once the replay reaches the last one
    /// that the files had, all pages are correct again, and the checksum matches.
    pub fn replay(&mut self, transaction: &Transaction) -> Result<Option<Position>, EngineError> {
        self.check_poison()?;
        self.roll_back_open()?;
        // Skip files marked as damaged: they never get a position, and a few pages of a larger state would make them unopenable.
        let is_foreign = transaction.header().database != self.shared.id;
        if self.applied_position.is_some() || self.has_damage_mark || is_foreign {
            return Ok(self.applied_position);
        }
        let next = transaction.header().next;
        let change = Change::of(transaction);
        self.tip.advance(&self.shared.known.read().newest, &change);
        let fits = self.tip.checksum() == next.checksum;
        let position = fits.then_some(next);
        self.append_to_journal(&next)?;
        self.write(position, std::slice::from_ref(transaction), &[change])?;
        self.tip.clear();
        self.shared.publish_jump();
        Ok(self.applied_position)
    }

    /// Enables write-back caching: applied pages stay in memory, within `budget`, so a hot page is written to the WAL less often. A
    /// crash, or closing without a checkpoint, loses them. So the caller must be able to replay everything after [`Owner::durable`].
    pub fn keep_dirty_pages(&mut self, budget: Pool) {
        self.dirty_budget = Some(budget);
    }

    /// Writes the dirty pages to the WAL, so that the files hold the applied state. An interactive transaction stays open,
    /// because no page changes its content.
    pub fn write_dirty_pages(&mut self) -> Result<(), EngineError> {
        self.check_poison()?;
        let Some(position) = self
            .applied_position
            .filter(|_| self.shared.has_dirty_pages())
        else {
            return Ok(());
        };
        self.append_to_journal(&position)?;
        self.write(Some(position), &[], &[])
    }

    /// Notifies listeners of the transactions, and then makes them visible to readers.
    fn publish(
        &mut self,
        next: Position,
        transactions: &[Transaction],
        changes: &[Change],
    ) -> Result<(), EngineError> {
        let shared = Arc::clone(&self.shared);
        let _applying = shared.applying.lock();
        let Some(listeners) = shared.active_listeners() else {
            return self.cache_or_write(next, transactions, changes);
        };
        // A catch-up delta merges many transactions, so listeners get no batch for it, only the new position.
        if !transactions.iter().any(is_delta) {
            match self.listener_batch(transactions).map(Arc::new) {
                Ok(batch) => listeners.iter().for_each(|it| it.applying(&batch)),
                Err(error) => tracing::warn!(db = %shared.id, %error, "listeners miss an apply"),
            }
        }
        let applied = self.cache_or_write(next, transactions, changes);
        let position = shared.position();
        listeners.iter().for_each(|it| it.published(position));
        applied
    }

    /// Keeps the transactions' pages in memory as dirty pages if the budget allows, and otherwise writes them to the WAL.
    fn cache_or_write(
        &mut self,
        next: Position,
        transactions: &[Transaction],
        changes: &[Change],
    ) -> Result<(), EngineError> {
        let dirty = match &self.dirty_budget {
            Some(budget) => self.lock()?.keep(transactions, budget),
            None => None,
        };
        let Some(dirty) = dirty else {
            self.append_to_journal(&next)?;
            return self.write(Some(next), transactions, changes);
        };
        self.shared.known.advance(changes);
        self.applied_position = Some(next);
        self.shared.publish(Some(next), changes, None, dirty);
        Ok(())
    }

    fn append_to_journal(&mut self, next: &Position) -> Result<(), EngineError> {
        fail_point!("engine-before-journal");
        if let Err(error) = self.journal.append(next, &self.shared.options.budget) {
            return Err(self.poison(error));
        }
        fail_point!("engine-before-inject");
        Ok(())
    }

    /// Writes the dirty pages and the transactions to the WAL, and publishes the position of the new snapshot to readers.
    fn write(
        &mut self,
        position: Option<Position>,
        transactions: &[Transaction],
        changes: &[Change],
    ) -> Result<(), EngineError> {
        self.shared.known.advance(changes);
        let before = std::mem::replace(&mut self.written, self.shared.known.version());
        let pages_after = self.shared.known.read().newest.page_count();
        let written = self.lock()?.write(transactions, pages_after);
        let end = written.map_err(|error| self.poison(error))?;
        self.shared
            .publish(position, changes, Some(end), DirtyPages::default());
        self.applied_position = position;
        if !self.wal_key.is_within(end.key) {
            // The WAL has started over.
            self.shared.known.forget_before(before);
        }
        self.wal_key = end.key;
        self.update_memory();
        fail_point!("engine-after-inject");
        Ok(())
    }
}

/// Whether a record is an [`crate::Image::Delta`]. It never went through Raft, so it has no proposal time.
fn is_delta(transaction: &Transaction) -> bool {
    transaction.header().proposed_at_ms == 0
}
