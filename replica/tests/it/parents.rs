//! Replicas that feed replicas. A child must never return to an older state, or claim to be fresher than it is.

use tidemark_protocol::{Executed, Health, NodeId, Term};
use tidemark_replication::stream::{Parent, SourceMessage};

use crate::family::{COUNT, Family, ROW, stopped_with_a_row};
use crate::world::{DB, World, eventually, unconstrained};

/// A scripted source that presents itself as a parent replica.
async fn scripted_parent() -> World {
    let world = World::without_replica().await;
    world.source.state().parent = Some(Parent {
        leader: NodeId(1),
        has_catalogue: true,
    });
    world
}

#[tokio::test(flavor = "multi_thread")]
async fn child_that_is_ahead_waits_for_its_parent_and_gets_no_image() {
    let family = Family::with_child_ahead().await;
    family.proves_nothing().await;
    assert_eq!(family.child.read(COUNT).await, 1);
    family.parent.write(ROW);
    family.parent.write(ROW);
    family.proves(2).await;
    assert_eq!(family.child.metric("tidemark_replica_resyncs_total"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn child_refuses_an_older_image_and_disputes_nothing() {
    let mut child = stopped_with_a_row().await;
    let late = scripted_parent().await;
    child.parents = vec![late.source.url()];
    child.start().await;
    eventually("a second image", async || {
        late.source.state().seen.hashes.len() > 1
    })
    .await;
    assert_eq!(child.read(COUNT).await, 1);
    for world in [&late, &late, &child] {
        world.write(ROW);
    }
    child.caught_up(DB).await;
    assert_eq!(late.connections(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn child_proves_nothing_while_its_parent_awaits_an_image() {
    let family = Family::new().await;
    let leader = &family.parent.source;
    leader.state().holding_images = true;
    leader.send(&SourceMessage::NeedHashes { database: DB });
    eventually("an image begun", async || family.parent.sent_hashes()).await;
    family.proves_nothing().await;
    leader.release_images();
    family.parent.write(ROW);
    family.proves(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn child_forwards_reads_of_a_database_that_its_parent_keeps_withholding() {
    let mut child = World::without_replica().await;
    let parent = scripted_parent().await;
    child.parents = vec![parent.source.url()];
    child.start().await;
    child.caught_up(DB).await;
    let is_forwarded = async || {
        matches!(
            child.execute(unconstrained(COUNT)).await,
            Ok(Executed::Forward(_))
        )
    };
    parent.source.pause();
    eventually("forwarded", async || {
        parent.source.send(&SourceMessage::NotYet { database: DB });
        is_forwarded().await
    })
    .await;
    parent.source.resume();
    eventually("read again", async || !is_forwarded().await).await;
}

/// The database may have moved, and be written in another cell.
#[tokio::test(flavor = "multi_thread")]
async fn child_proves_nothing_of_a_database_that_the_leader_has_dropped() {
    let family = Family::new().await;
    family.parent.source.drop_database(DB);
    family.proves_nothing().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn child_leaves_a_parent_whose_probes_are_not_answered_and_returns() {
    let family = Family::new().await;
    let child = family.child.node();
    family.parent.source.pause();
    family.parent.write(ROW);
    family.child.write(ROW);
    family.proves(1).await;
    assert_eq!(child.parent(), None);
    family.parent.source.resume();
    eventually("back", async || child.parent().is_some()).await;
    family.parent.write(ROW);
    family.proves(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn child_refuses_a_parent_of_an_older_term_and_takes_a_newer_one_from_it() {
    let Family { parent, mut child } = Family::new().await;
    child.stop().await;
    std::fs::remove_file(child.directory.join("term.copy")).unwrap();
    std::fs::write(child.directory.join("term"), "5\n").unwrap();
    child.source.silence();
    child.start().await;
    eventually("refused", async || child.disconnects("term") > 0).await;
    assert_eq!(child.node().parent(), None);
    let family = Family { parent, child };

    family.parent.source.state().term = Term(6);
    family.parent.source.hang_up();
    family.proves(0).await;
    assert_eq!(family.child.node().summary().await.term, Term(6));
}
