//! Ensures that only the token that began an interactive transaction can continue or end it.
//!
//! Clients identify a transaction by a Hrana baton, which is not secret: logs and proxies see it. So the leader's gateway, which
//! every request of the transaction passes, keeps each transaction's owner in memory. A renewed token counts as the same owner if it
//! has at least the same permissions.
//!
//! Invariant: every transaction that is open at this node has an entry. An id without an entry is allowed, so that a client can ask a
//! new leader whether its COMMIT succeeded at the old one.

use std::collections::HashMap;

use parking_lot::Mutex;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use tidemark_protocol::{DatabaseId, Failure, FailureKind, RequestId, Right, Rights};

/// When the young map reaches this size, it replaces the old map, whose transactions are rolled back.
const GENERATION_MAX: usize = 32_768;

/// The identity of a token's holder.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Owner([u8; SHA256_OUTPUT_LEN]);

impl Owner {
    /// Returns the owner that `identity` describes. The text itself is not kept: it may be a secret.
    pub(crate) fn of(identity: &str) -> Self {
        let hash = digest(&SHA256, identity.as_bytes());
        Self(hash.as_ref().try_into().expect("the length of SHA-256"))
    }
}

/// Names an open transaction.
pub(super) type Transaction = (DatabaseId, RequestId);

/// The token of a request, and its permissions on the transaction's database.
#[derive(Clone, Copy, Debug)]
pub(super) struct Holder {
    pub(super) owner: Owner,
    pub(super) rights: Rights,
}

impl Holder {
    fn may_replace(self, former: Self) -> bool {
        let keeps = |right| self.rights.has(right) || !former.rights.has(right);
        let content = [Right::Read, Right::Write, Right::Schema];
        self.owner == former.owner && content.into_iter().all(keeps)
    }
}

/// The owners of the transactions that are open at this node.
#[derive(Default)]
pub(super) struct Owners(Mutex<Generations>);

#[derive(Default)]
struct Generations {
    young: HashMap<Transaction, Holder>,
    old: HashMap<Transaction, Holder>,
}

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
        all.old.remove(&transaction);
        all.young.insert(transaction, holder);
        if all.young.len() >= GENERATION_MAX {
            let young = std::mem::take(&mut all.young);
            let evicted = std::mem::replace(&mut all.old, young);
            drop(all);
            evicted.into_keys().for_each(undo);
        }
        Ok(was_known)
    }

    /// Removes the entry of a transaction that has ended.
    pub(super) fn release(&self, transaction: Transaction) {
        let mut all = self.0.lock();
        all.young.remove(&transaction);
        all.old.remove(&transaction);
    }
}

impl Generations {
    fn check(&self, transaction: Transaction, holder: Holder) -> Result<bool, Failure> {
        let former = self.young.get(&transaction);
        match former.or_else(|| self.old.get(&transaction)) {
            Some(former) if !holder.may_replace(*former) => {
                let text = "The transaction belongs to another token: continue it with the token that began it, or with \
                            one that has the same subject (sub) and at least the same rights";
                Err(Failure::new(FailureKind::Forbidden, text))
            }
            former => Ok(former.is_some()),
        }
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
        };
        let (mine, other) = (holder("mine"), holder("other"));
        let (owners, mut undone) = (Owners::default(), Vec::new());
        for number in 1..=2 * GENERATION_MAX {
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
}
