//! Which answers wait, and for how long.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use tidemark_protocol::{Epoch, Seq, StateChecksum};

use super::*;

const DB: LocalId = LocalId::CATALOGUE;

fn at(seq: u64) -> Option<Position> {
    Some(Position {
        epoch: Epoch::FIRST,
        seq: Seq(seq),
        checksum: StateChecksum(seq),
    })
}

/// Adds a holder with a lease, and returns its first minimum too. All holders have the same id.
fn hold(leases: &Leases, ticket: u64) -> (Arc<LeaseHolder>, Option<Position>) {
    let holder = leases.add(NodeId(9), "OC".parse().expect("a region"));
    assert!(leases.register(&holder, DB, ticket, || at(1)));
    holder.grant();
    let minimum = confirm(&holder);
    (holder, minimum)
}

fn confirm(holder: &LeaseHolder) -> Option<Position> {
    let update = holder.take_update(false);
    holder.confirmed.send_replace(update.number);
    update.minimums[&DB].position
}

#[tokio::test(start_paused = true)]
async fn answer_waits_for_each_holder_but_the_one_that_forwarded() {
    let leases = Leases::default();
    let [(near, _), (far, _)] = [1, 2].map(|ticket| hold(&leases, ticket));
    assert!(leases.announce(DB, at(1), None).is_none());
    assert!(
        leases
            .announce(LocalId::from_bytes([7; 16]), at(2), None)
            .is_none()
    );
    let mut first = pin!(
        leases
            .announce(DB, at(2), Some(1))
            .expect("a wait")
            .finish()
    );
    assert_eq!(first.as_mut().now_or_never(), None);
    assert_eq!(confirm(&far), at(2));
    assert_eq!(
        first.now_or_never(),
        Some(Some(LeaseNote::WaitedFor(NodeId(9))))
    );
    assert!(
        leases.announce(DB, at(2), None).is_some(),
        "a retry elsewhere"
    );
    assert_eq!(confirm(&near), at(2));
    assert!(leases.announce(DB, at(2), None).is_none());
}

#[tokio::test(start_paused = true)]
async fn closed_connection_delays_answers_until_its_lease_is_over() {
    let (leases, begun) = (Leases::default(), Instant::now());
    let (holder, _) = hold(&leases, 1);
    assert_eq!(leases.remove(&holder).now_or_never(), None);
    leases
        .announce(DB, at(2), None)
        .expect("a wait")
        .finish()
        .await;
    assert_eq!(begun.elapsed().as_secs(), HONOURED_FOR.as_secs());
    assert!(leases.announce(DB, at(3), None).is_none());
    assert_eq!(confirm(&holder), at(3), "a later grant would carry this");
}

#[tokio::test(start_paused = true)]
async fn new_leader_waits_only_for_global_databases_and_also_before_it_changes_one() {
    let (leases, begun) = (Arc::new(Leases::default()), Instant::now());
    leases.begin_term(Term(2), begun, BTreeSet::from([DB]));
    assert!(leases.is_used() && leases.announce(DB, at(2), None).is_some());
    assert!(
        leases
            .announce(LocalId::from_bytes([7; 16]), at(2), None)
            .is_none()
    );
    drop(leases.revoke(DB).await);
    assert_eq!(begun.elapsed().as_secs(), HONOURED_FOR.as_secs());
    assert!(leases.announce(DB, at(3), None).is_none());
}

#[tokio::test(start_paused = true)]
async fn revocation_refuses_holders_until_its_outcome_is_known() {
    let leases = Arc::new(Leases::default());
    let (holder, _) = hold(&leases, 1);
    let mut revoking = pin!(leases.revoke(DB));
    assert!(revoking.as_mut().now_or_never().is_none());
    assert!(leases.announce(DB, at(2), None).is_some());
    assert_eq!((confirm(&holder), hold(&leases, 2).1), (None, None));
    drop(revoking.await);
    assert_eq!(hold(&leases, 3).1, at(1));

    leases.revoke(DB).await.set_in_doubt(true);
    assert_eq!(hold(&leases, 4).1, None);
    let first = leases.doubts().await;
    leases.revoke(DB).await.set_in_doubt(true);
    leases.end_doubts(first);
    assert_eq!(
        hold(&leases, 4).1,
        None,
        "the later change is still in doubt"
    );
    leases.end_doubts(leases.doubts().await);
    assert_eq!(hold(&leases, 5).1, at(1));
}

#[tokio::test(start_paused = true)]
async fn new_leader_stops_waiting_only_on_the_report_of_the_very_last_term() {
    let leases = Leases::default();
    leases.begin_term(Term(5), Instant::now(), BTreeSet::from([DB]));
    let mut wait = pin!(leases.announce(DB, at(2), None).expect("a wait").finish());
    leases.note_ended(Term(3));
    assert!(wait.as_mut().now_or_never().is_none() && !leases.have_ended());
    leases.note_ended(Term(4));
    assert!(wait.now_or_never().is_some() && leases.have_ended());
    leases.begin_term(Term(6), Instant::now(), BTreeSet::from([DB]));
    assert!(leases.announce(DB, at(3), None).is_some());
}

#[tokio::test(start_paused = true)]
async fn leases_have_ended_once_every_holder_has_confirmed_that_or_is_gone() {
    let leases = Arc::new(Leases::default());
    let [(near, _), (gone, _)] = [1, 2].map(|ticket| hold(&leases, ticket));
    let revocation = leases.revoke_all();
    assert_eq!((confirm(&near), hold(&leases, 3).1), (None, None));
    assert!(!leases.have_ended());
    leases.remove(&gone).await;
    assert!(leases.have_ended());
    // A busy replica asks again at its next read, so some refusal is always on its way.
    assert!(leases.register(&near, DB, 4, || at(1)) && leases.have_ended());
    drop(revocation);
    assert_eq!(hold(&leases, 4).1, at(1));
    assert!(!leases.have_ended());
}

#[tokio::test(start_paused = true)]
async fn holder_that_gives_its_lease_back_delays_no_answer_and_keeps_its_standing() {
    let leases = Leases::default();
    let (holder, _) = hold(&leases, 1);
    let wait = leases.announce(DB, at(2), None).expect("a wait");
    holder.release(DB);
    leases.note_lapse(&holder);
    assert!(leases.remove(&holder).now_or_never().is_some());
    assert!(wait.finish().now_or_never().is_some());
    assert!(leases.has_earned(&holder, Instant::now()));
}

/// The replica fails as soon as it has earned each lease, which is the worst that it can do.
#[tokio::test(start_paused = true)]
async fn replica_that_keeps_failing_blocks_answers_for_under_a_tenth_of_ten_minutes() {
    let (leases, begun, mut blocked) = (Leases::default(), Instant::now(), Duration::ZERO);
    while begun.elapsed() < Duration::from_secs(600) {
        let (holder, _) = hold(&leases, 1);
        leases.note_lapse(&holder);
        let failed = Instant::now();
        leases
            .announce(DB, at(2), None)
            .expect("a wait")
            .finish()
            .await;
        blocked += failed.elapsed();
        leases.remove(&holder).await;
        let steady_since = Instant::now();
        while !leases.has_earned(&holder, steady_since) {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        assert!(
            !leases.has_earned(&holder, Instant::now()),
            "it is late again"
        );
    }
    assert!((20..60).contains(&blocked.as_secs()), "{blocked:?}");
}
