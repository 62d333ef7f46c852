//! Limits the number and bytes of Raft proposals in flight.
//!
//! Too many would fill the log's write queue and block openraft's core task, which also handles heartbeats and votes. So a proposal
//! over the limit is rejected before it is submitted, and the caller may retry.

use tidemark_host::budget::{Budget, Holder, Reservation};

use super::outcome::Refusal;

/// One proposal's charges against the two in-flight limits: count and bytes.
pub(crate) type ProposalPermit = [Reservation; 2];

/// Charges one proposal of `bytes` to the in-flight limits, if it fits. Any size fits if no other proposal is in flight.
pub(super) fn take(budget: &Budget, bytes: usize) -> Option<ProposalPermit> {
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
