//! Bounds the proposals that have no outcome yet, by bytes and by number.
//!
//! When the log's queue is full it blocks the core task, and with it heartbeats and votes. So the bound applies here,
//! before anything is proposed. A full budget refuses, and the caller decides whether to wait.

use tidemark_host::budget::{Budget, Holder, Reservation};

use super::outcome::Refusal;

/// One proposal's reservations in the budget: a slot, and its bytes.
pub(crate) type Share = [Reservation; 2];

/// Reserves a slot and `bytes` if they fit. A proposal larger than the whole pool is admitted if no other is in flight.
pub(super) fn take(budget: &Budget, bytes: usize) -> Option<Share> {
    let one = budget.proposals.try_reserve(Holder::NODE, 1)?;
    let mut memory = Reservation::empty(budget.proposal_bytes.clone(), Holder::NODE);
    let fits = |used| used == 0 || used + bytes <= budget.proposal_bytes.size();
    memory.grow_if(bytes, fits).then_some([one, memory])
}

/// Returns the refusal for a proposal that does not fit into the budget.
pub(super) fn busy(budget: &Budget) -> Refusal {
    Refusal::Busy {
        bytes: budget.proposal_bytes.used() as u64,
        count: budget.proposals.used() as u64,
    }
}

#[cfg(test)]
mod tests {
    use tidemark_host::budget::Sizes;

    use super::*;

    fn budget(proposal_bytes: usize, proposals: usize) -> Budget {
        Budget::from(Sizes {
            proposal_bytes,
            proposals,
            ..Sizes::default()
        })
    }

    #[test]
    fn over_the_bytes_is_refused_and_costs_nothing() {
        let budget = budget(100, 10);
        let used = || (budget.proposal_bytes.used(), budget.proposals.used());
        let first = take(&budget, 80).expect("fits");
        assert!(take(&budget, 21).is_none());
        assert_eq!(used(), (80, 1));
        drop(first);
        assert_eq!(used(), (0, 0));
    }

    #[test]
    fn over_the_count_is_refused() {
        let budget = budget(100, 1);
        let _first = take(&budget, 1).expect("fits");
        assert!(take(&budget, 1).is_none());
    }

    #[test]
    fn larger_than_the_whole_budget_passes_alone() {
        let budget = budget(100, 10);
        let large = take(&budget, 1000).expect("alone");
        assert!(take(&budget, 1).is_none());
        drop(large);
        let _small = take(&budget, 1).expect("fits");
        assert!(take(&budget, 1000).is_none());
    }
}
