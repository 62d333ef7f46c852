//! Applies committed transactions to the files, where readers see them.

use fail::fail_point;
use tidemark_protocol::transaction::TransactionHeader;
use tidemark_protocol::{Position, Seq, Transaction};

use super::{Owner, TIP_PAGES_SWEPT};
use crate::error::{ApplyError, EngineError};
use crate::ffi::{Code, WalKey};
use crate::hash::{Ahead, Change};
use crate::overlay::Overlay;
use crate::sabotage;

impl Owner {
    /// applies all transactions up to `up_to` as one merged WAL transaction: readers see them now.
    pub fn acknowledge(&mut self, up_to: Seq) -> Result<(), EngineError> {
        self.check_poison()?;
        self.end_abandoned()?;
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
        self.settle_tip();
        self.check_whole()
    }

    /// Forgets differences of the tip that are none any more.
    ///
    /// Note: an entry must not go one by one when the base arrives at its value. The page may go through
    /// other values among the transactions still pending before it comes back to this one.
    fn settle_tip(&mut self) {
        if self.changes.is_empty() {
            self.tip.settle_all();
        } else if self.tip.changed_count() > self.tip_pages_next_sweep {
            self.tip = Ahead::after(&self.shared.known.read().newest, &self.changes);
            self.tip_pages_next_sweep = TIP_PAGES_SWEPT.max(2 * self.tip.changed_count());
        }
    }

    /// Drops all transactions that await acknowledgement.
    pub fn discard(&mut self) -> Result<(), EngineError> {
        self.check_poison()?;
        self.end_abandoned()?;
        self.lock()?.discard();
        self.changes.clear();
        self.tip = Ahead::of(&self.shared.known.read().newest);
        self.check_whole()
    }

    /// For followers and replicas: checks the chain and every checksum, then injects all transactions
    /// as one WAL transaction. Whatever fails, nothing was applied.
    pub fn apply(&mut self, transactions: &[Transaction]) -> Result<Position, ApplyError> {
        self.check_poison()?;
        self.end_abandoned()?;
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
                self.tip = Ahead::of(&self.shared.known.read().newest);
                return Err(error);
            }
        };
        let next = last.header().next;
        self.journal_before(&next)?;
        self.inject_at(Some(next), last.header().pages_after, &changes, |wal| {
            wal.inject(transactions)
        })?;
        self.tip.settle_all();
        self.check_whole()?;
        Ok(next)
    }

    /// Follows `transactions` with the tip's hashes and checks what they promise.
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

    /// Only while unidentified: injects page images unconditionally, and returns the position once the
    /// content matches it. Start with the first transaction after [`Owner::durable`], in order.
    ///
    /// Page images are idempotent: on whatever state between the durable one and the end of the log the
    /// files are, each transaction that the state already holds is written over with what comes later
    /// anyway, and from the state's own transaction on the content is what the log says. Once
    /// identified this does nothing: go on with [`Owner::apply`].
    pub fn replay(&mut self, transaction: &Transaction) -> Result<Option<Position>, EngineError> {
        self.check_poison()?;
        self.end_abandoned()?;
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
        self.tip.settle_all();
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

    /// Changes the WAL file with `write` and tells readers which position the new snapshot is.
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
                let doing = "write to the WAL";
                let message = code.name().to_owned();
                return Err(self.poison(EngineError::Sqlite {
                    doing,
                    message,
                    code: code.0,
                }));
            }
        };
        self.shared.record(key, position, pages_after);
        drop(injecting);
        self.acknowledged = position;
        if !self.wal_key.is_within(key) {
            self.copying.copied = 0; // the WAL started over
            self.shared.known.forget_before(before);
        }
        self.wal_key = key;
        fail_point!("engine-after-inject");
        Ok(())
    }
}
