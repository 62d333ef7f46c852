//! Applies committed transactions to the files, where readers see them.

use fail::fail_point;
use tidemark_protocol::transaction::TransactionHeader;
use tidemark_protocol::{Position, Seq, Transaction};

use super::{Owner, TIP_PAGES_SWEPT};
use crate::error::{ApplyError, EngineError};
use crate::ffi::{Code, WalKey};
use crate::hash::{Change, TipHashes};
use crate::overlay::Overlay;
use crate::sabotage;

impl Owner {
    /// Applies all pending transactions up to `up_to` as one WAL transaction. Readers see them from now on.
    pub fn apply_pending(&mut self, up_to: Seq) -> Result<(), EngineError> {
        self.check_poison()?;
        self.roll_back_open()?;
        let wal = self.lock()?;
        let count = wal.count_up_to(up_to);
        let Some(last) = count
            .checked_sub(1)
            .and_then(|last| wal.pending().get(last))
        else {
            return Ok(());
        };
        let (next, pages_after) = (last.header().next, last.header().pages_after);
        drop(wal);
        self.journal_before(&next)?;
        let changes: Vec<Change> = self.changes.drain(..count).collect();
        self.inject_at(Some(next), pages_after, &changes, |wal| wal.apply(count))?;
        self.sweep_tip();
        self.check_fully()
    }

    /// Drops the entries of the tip's hashes that the applied state has caught up with.
    ///
    /// An entry must not be dropped just because the applied state has its value. Pending transactions may change the page and
    /// then change it back.
    fn sweep_tip(&mut self) {
        if self.changes.is_empty() {
            self.tip.clear();
        } else if self.tip.changed_count() > self.tip_pages_next_sweep {
            self.tip = TipHashes::after(&self.shared.known.read().newest, &self.changes);
            self.tip_pages_next_sweep = TIP_PAGES_SWEPT.max(2 * self.tip.changed_count());
        }
    }

    /// Drops all transactions that await acknowledgement.
    pub fn discard(&mut self) -> Result<(), EngineError> {
        self.check_poison()?;
        self.roll_back_open()?;
        self.lock()?.discard();
        self.changes.clear();
        self.tip = TipHashes::of(&self.shared.known.read().newest);
        self.check_fully()
    }

    /// Applies committed transactions on a follower or replica, as one WAL transaction. It first checks every base position and
    /// checksum. A failure applies nothing.
    pub fn apply(&mut self, transactions: &[Transaction]) -> Result<Position, ApplyError> {
        self.check_poison()?;
        self.roll_back_open()?;
        let database = self.shared.id;
        let current = self
            .acknowledged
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
        self.journal_before(&next)?;
        self.inject_at(Some(next), last.header().pages_after, &changes, |wal| {
            wal.inject(transactions)
        })?;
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

    /// Repairs an unidentified database by writing a transaction's pages without checking its base. Returns the position once
    /// the content matches it. Call it in order, from the first transaction after [`Owner::durable`].
    ///
    /// The files may hold any state between the durable one and the end of the log. Replaying a transaction that they already
    /// hold does no harm, because the later ones overwrite its pages again. From the files' own last transaction on, the
    /// content matches the log. Once the database is identified this does nothing: continue with [`Owner::apply`].
    pub fn replay(&mut self, transaction: &Transaction) -> Result<Option<Position>, EngineError> {
        self.check_poison()?;
        self.roll_back_open()?;
        if self.acknowledged.is_some() || transaction.header().database != self.shared.id {
            return Ok(self.acknowledged);
        }
        let TransactionHeader {
            next, pages_after, ..
        } = *transaction.header();
        let change = Change::of(transaction);
        self.tip.advance(&self.shared.known.read().newest, &change);
        let fits = self.tip.checksum() == next.checksum && !self.is_marked;
        let position = fits.then_some(next);
        self.journal_before(&next)?;
        let transactions = std::slice::from_ref(transaction);
        self.inject_at(position, pages_after, &[change], |wal| {
            wal.inject(transactions)
        })?;
        self.tip.clear();
        self.set_up()?;
        Ok(self.acknowledged)
    }

    fn journal_before(&mut self, next: &Position) -> Result<(), EngineError> {
        fail_point!("engine-before-journal");
        if let Err(error) = self.journal.append(next) {
            return Err(self.poison(error));
        }
        fail_point!("engine-before-inject");
        Ok(())
    }

    /// Changes the WAL file with `write`, and publishes the position of the new snapshot to readers.
    fn inject_at(
        &mut self,
        position: Option<Position>,
        pages_after: u32,
        changes: &[Change],
        write: impl FnOnce(&mut Overlay) -> Result<WalKey, Code>,
    ) -> Result<(), EngineError> {
        let before = self.shared.known.version();
        self.shared.known.advance(changes);
        let injecting = self.shared.inject();
        let written = write(&mut *self.lock()?);
        let key = match written {
            Ok(key) => key,
            Err(code) => {
                drop(injecting);
                return Err(self.poison(EngineError::of_code("write to the WAL", code)));
            }
        };
        self.shared.record(key, position, pages_after);
        drop(injecting);
        self.acknowledged = position;
        if !self.wal_key.is_within(key) {
            self.backfill.copied = 0; // the WAL started over
            self.shared.known.forget_before(before);
        }
        self.wal_key = key;
        fail_point!("engine-after-inject");
        Ok(())
    }
}
