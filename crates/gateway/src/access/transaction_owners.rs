//! Ensures that only the token that began an interactive transaction can continue or end it.
//!
//! Clients identify a transaction by a Hrana baton, which is not secret: logs and proxies see it. So the leader's gateway, which
//! every request of the transaction passes, keeps each transaction's owner in memory. A renewed token counts as the same owner if it
//! has at least the same permissions.
//!
//! Invariant: every transaction that is open at this node has an entry. An id without an entry is allowed, so that a client can ask a
//! new leader whether its COMMIT succeeded at the old one.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use tidemark_protocol::{DatabaseId, Failure, FailureKind, RequestId, Right, Rights};
use tokio::time::Instant;

/// At this many entries, half of them are evicted, and their transactions are rolled back.
const ENTRIES_MAX: usize = 65_536;
/// An entry that was not used for so long is evicted first. The leader ends an idle transaction well before that.
const STALE_AFTER: Duration = Duration::from_secs(15 * 60);

/// The identity of a token's holder.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Owner([u8; SHA256_OUTPUT_LEN]);

impl Owner {
    /// Returns the owner that `identity` describes. The text itself is not kept: it may be a secret.
    pub(crate) fn of(identity: &str) -> Self {
        let hash = digest(&SHA256, identity.as_bytes());
        Self(hash.as_ref().try_into().expect("the length of SHA-256"))
    }

    /// Returns a few bits of the hash.
    pub(super) fn short(self) -> u32 {
        let [a, b, c, d, ..] = self.0;
        u32::from_be_bytes([a, b, c, d])
    }
}

/// Names an open transaction.
pub(super) type Transaction = (DatabaseId, RequestId);

/// The token of a request, and its permissions on the transaction's database.
#[derive(Clone, Copy, Debug)]
pub(super) struct Holder {
    pub(super) owner: Owner,
    pub(super) rights: Rights,
    /// Identifies the rights of a token that has rules for tables.
    pub(super) table_tag: Option<Owner>,
}

impl Holder {
    fn may_replace(self, former: Self) -> bool {
        let keeps = |right| self.rights.has(right) || !former.rights.has(right);
        let content = [Right::Read, Right::Write, Right::Schema];
        let keeps_tables = self.table_tag.is_none() || self.table_tag == former.table_tag;
        self.owner == former.owner && keeps_tables && content.into_iter().all(keeps)
    }
}

/// The owners of the transactions that are open at this node.
#[derive(Default)]
pub(super) struct Owners(Mutex<Entries>);

/// The holder of each transaction, and the time of its last use.
#[derive(Default)]
struct Entries(HashMap<Transaction, (Holder, Instant)>);

impl Owners {
    /// Fails if the transaction belongs to another token. Otherwise returns whether it has an entry.
    pub(super) fn check(&self, transaction: Transaction, holder: Holder) -> Result<bool, Failure> {
        self.0.lock().check(transaction, holder)
    }

    /// Like [`Self::check`], but also records the holder. Calls `undo` for each transaction that is evicted.
    pub(super) fn claim(
        &self,
        transaction: Transaction,
        holder: Holder,
        undo: impl FnMut(Transaction),
    ) -> Result<bool, Failure> {
        let mut all = self.0.lock();
        let was_known = all.check(transaction, holder)?;
        all.0.insert(transaction, (holder, Instant::now()));
        if all.0.len() >= ENTRIES_MAX {
            let evicted = all.evict_half();
            drop(all);
            evicted.into_iter().for_each(undo);
        }
        Ok(was_known)
    }

    /// Removes the entry of a transaction that has ended.
    pub(super) fn release(&self, transaction: Transaction) {
        self.0.lock().0.remove(&transaction);
    }
}

impl Entries {
    fn check(&self, transaction: Transaction, holder: Holder) -> Result<bool, Failure> {
        match self.0.get(&transaction) {
            Some((former, _)) if !holder.may_replace(*former) => {
                let text = "The transaction belongs to another token: continue it with the token that began it, or with \
                            one that has the same subject (sub) and at least the same rights";
                Err(Failure::new(FailureKind::Forbidden, text))
            }
            former => Ok(former.is_some()),
        }
    }

    /// Evicts the stale entries, and then the oldest of the databases that have the most. So the transactions that one tenant
    /// abandons do not end those of another.
    fn evict_half(&mut self) -> Vec<Transaction> {
        let mut newest_first =
            Vec::from_iter(self.0.iter().map(|(name, (_, used))| (*name, *used)));
        newest_first.sort_unstable_by_key(|(_, used)| Reverse(*used));
        let (now, mut counts) = (Instant::now(), HashMap::<DatabaseId, usize>::new());
        let mut ranked = Vec::from_iter(newest_first.into_iter().map(|(name, used)| {
            let rank = counts.entry(name.0).or_default();
            *rank += 1;
            ((now - used >= STALE_AFTER, *rank), name)
        }));
        ranked.sort_by_key(|(order, _)| *order);
        let evicted = Vec::from_iter(
            ranked
                .into_iter()
                .skip(ENTRIES_MAX / 2)
                .map(|(_, name)| name),
        );
        for name in &evicted {
            self.0.remove(name);
        }
        evicted
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// A transaction that lost its entry and stayed open would be open to every token.
    #[test]
    fn evicted_transactions_are_undone_and_one_in_use_is_not_evicted() {
        let name = |number: usize| {
            let name = RequestId::from_bytes((number as u128).to_be_bytes());
            (DatabaseId::CATALOGUE, name)
        };
        let holder = |identity| Holder {
            owner: Owner::of(identity),
            rights: Rights::ALL,
            table_tag: None,
        };
        let (mine, other) = (holder("mine"), holder("other"));
        let (owners, mut undone) = (Owners::default(), Vec::new());
        for number in 1..=ENTRIES_MAX {
            for number in [number, 0] {
                let claimed = owners.claim(name(number), mine, |evicted| undone.push(evicted));
                claimed.unwrap();
            }
        }
        assert!(undone.contains(&name(1)));
        assert_eq!(owners.check(name(1), other), Ok(false));
        assert!(!undone.contains(&name(0)));
        assert!(owners.check(name(0), other).is_err());
    }

    #[test]
    fn transactions_that_one_database_abandons_evict_none_of_another() {
        let name = |number: usize| RequestId::from_bytes((number as u128).to_be_bytes());
        let quiet = (
            "00000000-0000-4000-8000-000000000007".parse().unwrap(),
            name(0),
        );
        let holder = Holder {
            owner: Owner::of("mine"),
            rights: Rights::ALL,
            table_tag: None,
        };
        let owners = Owners::default();
        let noisy = (0..2 * ENTRIES_MAX).map(|number| (DatabaseId::CATALOGUE, name(number)));
        for transaction in std::iter::once(quiet).chain(noisy) {
            let undo = |evicted| assert_ne!(evicted, quiet);
            owners.claim(transaction, holder, undo).unwrap();
        }
        assert_eq!(owners.check(quiet, holder), Ok(true));
    }
}
