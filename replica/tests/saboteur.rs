//! Enables deliberate bugs in a replica, in a separate test process, and checks that their effects are detected.
#![allow(
    dead_code,
    unreachable_pub,
    reason = "the other tests of this crate need the rest"
)]
#![allow(clippy::unwrap_used)]
#![allow(clippy::disallowed_methods)] // Tests reach files directly.

use std::time::Duration;

use tidemark_checker::{Check, Entry, Freshness, History, Read, check, check_values};
use tidemark_protocol::Term;

use crate::family::{COUNT, Family, ROW};
use crate::world::{DB, World, eventually};

#[path = "it/family.rs"]
mod family;
#[path = "it/source.rs"]
mod source;
#[path = "it/world.rs"]
mod world;

/// The counterpart without the bug is `source_of_an_older_term_is_refused_even_after_a_restart`.
#[tokio::test(flavor = "multi_thread")]
async fn replica_that_takes_an_old_term_is_found() {
    let mut world = World::new().await;
    world.source.state().term = Term(7);
    world.source.hang_up();
    world.caught_up(DB).await;
    world.stop().await;

    fail::cfg("sabotage::term", "return").unwrap();
    // A deposed primary comes back, with something that was never committed.
    world.source.state().term = Term(6);
    world.write("INSERT INTO t VALUES (1, 'never committed')");
    world.start().await;
    eventually("shown", async || {
        world.read("SELECT count(*) FROM t").await == 1
    })
    .await;

    let shown = Entry { place: 1, value: 1 };
    let history = History {
        reads: vec![Read {
            session: None,
            asked: Freshness::Anything,
            invoked: Duration::ZERO,
            returned: Duration::ZERO,
            position: world.source.position(DB),
            newest: vec![shown],
            node: "replica".to_owned(),
        }],
        ..History::default()
    };
    let checks: Vec<_> = check(&history, &[]).iter().map(|one| one.check()).collect();
    assert_eq!(checks, [Check::Uncommitted]);
    assert_eq!(check_values(&history, &[]).len(), 1);
}

/// The counterpart without the bug is `child_leaves_a_parent_whose_probes_are_not_answered_and_returns`.
#[tokio::test(flavor = "multi_thread")]
async fn parent_that_answers_probes_itself_lets_its_child_miss_a_write() {
    let family = Family::new().await;
    fail::cfg("sabotage::parent_answers", "return").unwrap();
    // The last honest probe must be answered before the leader stalls.
    family.proves(0).await;
    family.parent.source.pause();
    family.parent.write(ROW);
    family.proves(0).await;
}

/// The counterparts without the bug are `child_that_is_ahead_waits_for_its_parent_and_gets_no_image`, and the test after it.
#[tokio::test(flavor = "multi_thread")]
async fn child_that_takes_an_older_image_loses_a_row() {
    fail::cfg("sabotage::older_image", "return").unwrap();
    let family = Family::with_child_ahead().await;
    family.proves(0).await;
    assert_eq!(family.child.read(COUNT).await, 0);
}
