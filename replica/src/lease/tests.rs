//! When a holder may read, and which state it must see.

use tidemark_protocol::{Epoch, Seq, StateChecksum};
use tidemark_replication::stream::lease::Minimum;

use super::*;

const DB: LocalId = LocalId::CATALOGUE;

fn at(seq: u64) -> Option<Position> {
    Some(Position {
        epoch: Epoch::FIRST,
        seq: Seq(seq),
        checksum: StateChecksum(seq),
    })
}

fn reply(number: u64, ticket: u64, position: Option<Position>) -> Update {
    Update {
        number,
        minimums: BTreeMap::from([(DB, Minimum { ticket, position })]),
        is_reply: true,
        is_refused: false,
    }
}

/// Returns a lease that was requested at time 0, and granted at `granted_ms`.
fn granted(granted_ms: u64) -> ReadLease {
    let lease = ReadLease::default();
    assert_eq!(lease.minimum(DB, 0, || 1), None);
    lease.renew(0);
    assert!(lease.on_update(&reply(1, 1, at(1)), granted_ms));
    lease.take_unsent();
    lease
}

#[test]
fn lease_counts_from_the_request_and_a_slow_holder_takes_no_new_one() {
    let lease = granted(2000);
    assert_eq!(lease.minimum(DB, 2999, || 2), at(1));
    assert_eq!(lease.minimum(DB, 3000, || 2), None);
    for (number, request, minimum) in [
        (2, HolderMessage::Ping, None),
        (3, HolderMessage::Renew, at(1)),
    ] {
        lease.renew(3000);
        assert_eq!(lease.take_unsent().pop(), Some(request));
        assert!(lease.on_update(&reply(number, 1, at(1)), 3100));
        assert_eq!(lease.minimum(DB, 3100, || 2), minimum);
    }
}

#[test]
fn late_minimum_neither_accepts_a_new_registration_nor_undoes_a_forwarded_write() {
    let lease = granted(0);
    assert!(!lease.on_update(&reply(3, 1, at(2)), 0), "out of order");
    assert!(lease.on_update(&reply(2, 1, None), 0));
    assert_eq!(lease.minimum(DB, 0, || 2), None);
    lease.on_answer(DB, at(5));
    assert!(lease.on_update(&reply(3, 1, at(2)), 0));
    assert_eq!(lease.minimum(DB, 0, || 3), None);
    assert!(lease.on_update(&reply(4, 2, at(4)), 0));
    assert_eq!(lease.minimum(DB, 0, || 3), at(5));
}

#[test]
fn refusal_extends_no_lease_and_a_lease_that_is_given_back_stays_so() {
    let lease = granted(0);
    lease.renew(2000);
    let refusal = Update {
        is_refused: true,
        ..reply(2, 1, at(2))
    };
    assert!(lease.on_update(&refusal, 2100));
    assert_eq!(
        [2999, 3000].map(|ms| lease.minimum(DB, ms, || 2)),
        [at(2), None]
    );
    lease.give_back();
    assert_eq!(lease.minimum(DB, 2200, || 2), None);
    assert_eq!(
        lease.take_unsent().pop(),
        Some(HolderMessage::Release { database: DB })
    );
    assert!(lease.is_idle());
}

#[test]
fn database_that_is_not_read_is_released() {
    let lease = granted(0);
    lease.renew(SWEEP_EVERY_MS);
    assert_eq!(lease.take_unsent(), [HolderMessage::Renew]);
    lease.renew(2 * SWEEP_EVERY_MS);
    assert_eq!(
        lease.take_unsent()[0],
        HolderMessage::Release { database: DB }
    );
    assert!(lease.is_idle());
}
