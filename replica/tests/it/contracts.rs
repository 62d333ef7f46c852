//! Staleness bounds of reads, and when a replica forwards a read instead of waiting for its copy.

use std::cell::RefCell;
use std::pin::pin;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use tidemark_protocol::{
    Bookmark, Execute, Executed, FailureKind, Freshness, OnMiss, Position, Why,
};

use crate::source::KEY;
use crate::world::{
    DB, NEVER, PATIENCE, World, at_least, call, eventually, first_value, ms, unconstrained,
};

/// The stream's simulated latency. A busy machine may add to it, and the replica then rightly finds the stream late.
const LATENCY: Duration = ms(250);

/// A request that counts the rows, with a maximum staleness of `bound`.
fn count(bound: Duration, on_miss: OnMiss) -> Execute {
    Execute {
        freshness: Freshness::MaxStaleness(bound),
        call: call(ms(400)),
        on_miss,
        ..unconstrained("SELECT count(*) FROM t")
    }
}

fn insert(world: &World) -> Position {
    world.write("INSERT INTO t(v) VALUES ('x')")
}

/// A setup in which each message takes [`LATENCY`] to reach the replica, and the replica has measured that.
async fn far_world() -> World {
    let mut world = World::without_replica().await;
    world.source.state().latency = LATENCY;
    world.idle_wait = NEVER;
    world.start().await;
    world.caught_up(DB).await;
    eventually("the trip is known", async || {
        let answer = world.execute(count(ms(60_000), OnMiss::Forward)).await;
        matches!(answer, Ok(Executed::Answer(_)))
    })
    .await;
    world
}

fn wanting(position: Position) -> Execute {
    let bookmark = Bookmark::issue_local(&KEY, DB, position);
    at_least("SELECT count(*) FROM t", bookmark)
}

/// Whether a read is forwarded at once because the replica predicts a long wait. Panics on any other immediate outcome.
fn is_predicted_at_once(world: &World, request: Execute) -> bool {
    let predicted = Ok(Executed::Forward(Why::Predicted));
    let outcome = world.at_once(request);
    outcome.inspect(|it| assert_eq!(*it, predicted)).is_some()
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_on_its_way_is_waited_for_here() {
    let world = far_world().await;
    let mut answered = 0;
    eventually("five reads have waited here", async || {
        let met = world.waits("met");
        // The transaction leaves only once the read has begun.
        world.source.pause();
        let mut read = pin!(world.execute(wanting(insert(&world))));
        let arrives = async {
            world.source.resume();
            world.caught_up(DB).await;
        };
        let ended = tokio::select! {
            biased;
            outcome = &mut read => Some(outcome),
            () = arrives => (&mut read).now_or_never(),
        };
        world.source.resume();
        if ended == Some(Ok(Executed::Forward(Why::Predicted))) {
            world.caught_up(DB).await;
            return false;
        }
        assert_eq!(world.waits("met"), met + 1, "the arrival ends the wait");
        let outcome = match ended {
            Some(outcome) => outcome,
            None => read.await,
        };
        let Ok(Executed::Answer(answer)) = outcome else {
            panic!("{outcome:?}");
        };
        let waited = answer.delivered.waited;
        assert!(waited > LATENCY / 2, "{waited:?}");
        assert_eq!(answer.delivered.forwarded, None);
        answered += 1;
        answered == 5
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_that_is_late_by_more_than_a_trip_is_not_waited_for() {
    let world = far_world().await;
    world.source.pause();
    let request = wanting(insert(&world));
    // A read that had waited until its limit would be forwarded with another reason than `Predicted`.
    let outcome = world.execute(request.clone()).await;
    assert_eq!(outcome, Ok(Executed::Forward(Why::Predicted)));
    eventually("forwarded at once", async || {
        is_predicted_at_once(&world, request.clone())
    })
    .await;
    // Reads that the local copy can satisfy are still answered locally.
    let here = unconstrained("SELECT count(*) FROM t");
    assert_eq!(world.value(here).await, 0);
    world.source.resume();
    world.caught_up(DB).await;
    assert_eq!(world.value(request).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn late_stream_is_waited_for_by_what_it_brings_before_an_answer_could_come() {
    let world = far_world().await;
    world.source.pause();
    let positions = RefCell::new(Vec::from_iter((0..200).map(|_| insert(&world))));
    let trickle = async {
        loop {
            // Keep the source the same distance ahead, however long the test takes.
            positions.borrow_mut().push(insert(&world));
            world.source.trickle();
            tokio::time::sleep(ms(20)).await;
        }
    };
    let reads = eventually("far is forwarded, and near is waited for", async || {
        let (reached, _) = world.status(DB).await.expect("a copy");
        let here = positions.borrow().iter().position(|at| *at == reached);
        // The replica needs some transactions to estimate the stream's rate.
        let Some(here) = here.filter(|here| *here >= 10) else {
            return false;
        };
        let [near, far] = [3, 190].map(|ahead| wanting(positions.borrow()[here + ahead]));
        if !is_predicted_at_once(&world, far) {
            return false;
        }
        let met = world.waits("met");
        match world.execute(near).await {
            Ok(Executed::Answer(_)) => world.waits("met") > met,
            outcome => {
                assert_eq!(outcome, Ok(Executed::Forward(Why::Predicted)));
                false
            }
        }
    });
    tokio::select! {
        () = trickle => {}
        () = reads => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bound_is_met_here_as_long_as_a_round_trip_allows() {
    let world = far_world().await;
    let answer = world.answer(count(ms(60_000), OnMiss::Error)).await;
    let staleness = answer.delivered.staleness.expect("it is known");
    assert!(staleness >= LATENCY, "{staleness:?}");
    let strict = count(LATENCY / 4, OnMiss::Forward);
    assert!(is_predicted_at_once(&world, strict));
    // Reads without a bound report their staleness too.
    let plain = world.answer(unconstrained("SELECT 1")).await;
    assert!(plain.delivered.staleness.is_some());
}

/// The core guarantee: an answer includes every write that is older than its staleness bound.
#[tokio::test(flavor = "multi_thread")]
async fn no_answer_within_a_bound_misses_an_older_write() {
    let world = World::new().await;
    let bound = ms(150);
    let mut committed = Vec::new();
    let mut answered = 0;
    let begun = Instant::now();
    for round in 0.. {
        if round >= 40 {
            if answered > 40 {
                break;
            }
            let is_late = begun.elapsed() > 4 * PATIENCE;
            assert!(!is_late, "only {answered} reads were answered here");
        }
        if round % 10 == 5 {
            world.source.pause();
        } else if round % 10 == 8 {
            world.source.resume();
        }
        insert(&world);
        committed.push(Instant::now());
        for _ in 0..10 {
            let asked = Instant::now();
            match world.execute(count(bound, OnMiss::Forward)).await {
                Ok(Executed::Answer(answer)) => {
                    let staleness = answer.delivered.staleness.expect("it is known");
                    assert!(staleness <= bound, "{staleness:?}");
                    let due = committed.iter().filter(|at| **at + staleness <= asked);
                    let (due, seen) = (due.count(), first_value(&answer));
                    assert!(
                        seen.as_u64() >= Some(due as u64),
                        "round {round}: {seen} of {due}, {staleness:?}"
                    );
                    answered += 1;
                }
                Ok(Executed::Forward(_)) => {}
                Err(failure) => panic!("{failure}"),
            }
            tokio::time::sleep(ms(3)).await;
        }
    }
}

/// The staleness bound also holds during an image transfer, although the image lacks the writes since its start.
#[tokio::test(flavor = "multi_thread")]
async fn no_answer_within_a_bound_misses_a_write_from_while_an_image_came() {
    let mut world = World::new().await;
    let answers = async |world: &World| {
        let before = world.source.state().seen.answered;
        let again = async || world.source.state().seen.answered >= before + 2;
        eventually("asked and answered", again).await;
    };
    answers(&world).await;
    world.stop().await;
    insert(&world);
    world.source.forget();
    world.source.state().holding_images = true;
    world.start().await;
    eventually("an image begun", async || world.sent_hashes()).await;
    let begun = world.source.position(DB);
    insert(&world);
    let committed = Instant::now();
    answers(&world).await;
    world.source.pause();
    world.source.release_images();
    eventually("the image installed", async || {
        let here = world.status(DB).await;
        here.is_some_and(|(reached, _)| reached == begun)
    })
    .await;
    let check = async |expected: u64| {
        let asked = Instant::now();
        let mut request = count(ms(60_000), OnMiss::Stale);
        request.call.limit = ms(200);
        let answer = world.answer(request).await;
        let (seen, staleness) = (first_value(&answer), answer.delivered.staleness);
        assert_eq!(seen, expected, "{staleness:?}");
        let due = staleness.is_some_and(|bound| committed + bound <= asked);
        assert!(seen == 2 || !due, "{staleness:?} misses the write");
        staleness
    };
    check(1).await;
    world.source.resume();
    world.caught_up(DB).await;
    answers(&world).await;
    eventually("a proof", async || check(2).await.is_some()).await;
}

/// If the read opened the copy only after its wait, just a tenth of its time limit would be left.
#[tokio::test(flavor = "multi_thread")]
async fn read_that_is_content_with_a_stale_copy_opens_it_while_it_waits() {
    let world = World::new().await;
    world.source.pause();
    let request = Execute {
        on_miss: OnMiss::Stale,
        call: call(2 * PATIENCE),
        ..wanting(insert(&world))
    };
    let is_closed = async || world.files_are_closed(DB);
    eventually("asleep", is_closed).await;
    let (rows, ()) = tokio::join!(world.value(request), async {
        eventually("open", async || !is_closed().await).await;
        world.source.resume();
    });
    assert_eq!(rows, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn cut_off_replica_refuses_a_bound_once_that_time_has_passed() {
    let mut world = World::awake().await;
    let bound = ms(600);
    // The replica's newest proof of freshness is no older than this.
    let mut proved = Instant::now();
    eventually("a first proof", async || {
        let asked = Instant::now();
        let outcome = world.execute(count(bound, OnMiss::Forward)).await;
        let Ok(Executed::Answer(answer)) = outcome else {
            return false;
        };
        proved = asked - answer.delivered.staleness.expect("it is known");
        true
    })
    .await;
    world.source.silence();
    let cut = Instant::now();
    insert(&world);
    eventually("refused", async || {
        let asked = cut.elapsed();
        match world.execute(count(bound, OnMiss::Error)).await {
            Ok(Executed::Answer(answer)) => {
                assert!(
                    asked < bound,
                    "answered {asked:?} after the cut: {answer:?}"
                );
                false
            }
            Ok(Executed::Forward(why)) => panic!("{why:?}"),
            Err(failure) => {
                assert_eq!(failure.kind, FailureKind::Stale, "{failure}");
                assert!(
                    failure.message.contains("max-staleness=600000us"),
                    "{failure}"
                );
                true
            }
        }
    })
    .await;
    let age = proved.elapsed();
    assert!(age >= bound, "refused with a proof of {age:?} ago");
    let outcome = world.execute(count(bound, OnMiss::Forward)).await;
    assert_eq!(outcome, Ok(Executed::Forward(Why::Behind)));
    let stale = world.answer(count(bound, OnMiss::Stale)).await;
    let staleness = stale
        .delivered
        .staleness
        .expect("known from before the cut");
    assert!(staleness > bound, "{staleness:?}");
    world.source.serve().await;
    eventually("fresh again", async || {
        matches!(
            world.execute(count(bound, OnMiss::Forward)).await,
            Ok(Executed::Answer(_))
        )
    })
    .await;
}

/// Heartbeats show that the source is alive, not that the replica is up to date.
#[tokio::test(flavor = "multi_thread")]
async fn connected_source_that_answers_nothing_proves_nothing() {
    let world = World::awake().await;
    world.source.pause();
    insert(&world);
    let bound = ms(300);
    let paused = Instant::now();
    eventually("refused", async || {
        let asked = paused.elapsed();
        match world.execute(count(bound, OnMiss::Error)).await {
            Ok(Executed::Answer(_)) => {
                assert!(asked < bound, "answered {asked:?} after the last sign");
                false
            }
            outcome => {
                let kind = outcome.map_err(|failure| failure.kind);
                assert_eq!(kind, Err(FailureKind::Stale));
                true
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn source_that_knows_no_questions_is_asked_none() {
    let mut world = World::without_replica().await;
    world.source.state().asks = false;
    world.start().await;
    world.caught_up(DB).await;
    let outcome = world.execute(count(ms(60_000), OnMiss::Forward)).await;
    assert_eq!(outcome, Ok(Executed::Forward(Why::Predicted)));
    let plain = world.answer(unconstrained("SELECT 1")).await;
    assert_eq!(plain.delivered.staleness, None);
}
