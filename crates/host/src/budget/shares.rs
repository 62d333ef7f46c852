//! Fair sharing of a resource pool, so that one database cannot starve the others.
//!
//! Any database may fill the pool. A full pool has an overflow allowance of 1/8 of its size. A database may use it only while its own
//! usage is no more than what remains of the allowance. So heavy users are refused first, and some room is left for a light user.
//! This is the dynamic threshold of Choudhury and Hahne (IEEE/ACM Transactions on Networking 6, 1998).
//!
//! Usage is tracked per database only while the pool is over half full, which avoids locking under light load.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::holder::Database;

/// What each database is charged with in one pool.
#[derive(Debug, Default)]
pub(super) struct Shares(Mutex<BTreeMap<Database, usize>>);

impl Shares {
    /// Whether a database may reserve `more`, although that raises the pool's usage to `used`, which exceeds `size`.
    #[cold]
    pub(super) fn may_exceed(
        &self,
        database: Database,
        more: usize,
        size: usize,
        used: usize,
    ) -> bool {
        let held = self.0.lock().get(&database).copied().unwrap_or(0);
        held.saturating_add(more) <= size.saturating_add(size / 8).saturating_sub(used)
    }

    #[cold]
    pub(super) fn charge(&self, database: Database, amount: usize) {
        *self.0.lock().entry(database).or_default() += amount;
    }

    #[cold]
    pub(super) fn release(&self, database: Database, amount: usize) {
        let mut shares = self.0.lock();
        let held = shares.entry(database).or_default();
        *held -= amount;
        if *held == 0 {
            shares.remove(&database);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::budget::{Holder, Pool, Reservation};

    fn of(number: usize) -> Holder {
        Holder::named(&number.to_string())
    }

    /// Lets `databases` databases reserve 10 each in turn, until all are refused.
    fn fill(pool: &Pool, databases: usize) -> Vec<Reservation> {
        let mut held = Vec::new();
        loop {
            let before = held.len();
            held.extend((0..databases).filter_map(|number| pool.try_reserve(of(number), 10)));
            if held.len() == before {
                return held;
            }
        }
    }

    #[test]
    fn one_database_gets_the_whole_pool_and_another_still_gets_a_part() {
        let pool = Pool::new(8000).fair();
        let _noisy = fill(&pool, 1);
        assert_eq!(pool.used(), 8000);
        assert!(pool.try_reserve(Holder::NODE, 1).is_none());
        assert!(pool.try_reserve(of(1), 501).is_none());
        let quiet = pool.try_reserve(of(1), 500).expect("it holds nothing");
        assert!(!pool.has_room_for(of(1), 1) && pool.has_room_for(of(2), 250));
        drop(quiet);
        assert!(pool.has_room_for(of(1), 500));
    }

    #[test]
    fn many_databases_leave_room_for_one_that_holds_nothing() {
        for databases in [2, 5, 20, 100] {
            let pool = Pool::new(80_000).fair();
            let noisy = fill(&pool, databases);
            assert!((80_000..=90_000).contains(&pool.used()), "{databases}");
            assert!(pool.has_room_for(of(databases), 100), "{databases}");
            drop(noisy);
            assert_eq!(fill(&pool, 1).len(), 8000, "{databases}");
        }
    }

    #[test]
    fn a_charge_follows_the_parts_of_its_reservation() {
        let pool = Pool::new(800).fair();
        let _other = pool.reserve_anyway(of(0), 720);
        let mut held = pool.try_reserve(of(1), 80).expect("fits");
        assert!(!pool.has_room_for(of(1), 11));
        let part = held.split(30);
        held.merge(part);
        let part = held.split(30);
        drop(held);
        let _other = pool.reserve_anyway(of(0), 50);
        assert!(pool.has_room_for(of(1), 35) && !pool.has_room_for(of(1), 36));
        drop(part);
        let _other = pool.reserve_anyway(of(0), 30);
        assert!(pool.has_room_for(of(1), 50));
    }
}
