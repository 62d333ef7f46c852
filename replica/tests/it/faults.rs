//! A faulty source: deposed, or sending corrupt or invalid messages. The replica disconnects, and applies none of them.

use bytes::Bytes;
use tidemark_protocol::{PAGE_SIZE, PageNo, Term};
use tidemark_replication::stream::{PagesBuilder, SourceMessage};

use crate::source::{PackedFault, Tamper};
use crate::world::{DB, World, eventually, verify};

#[tokio::test(flavor = "multi_thread")]
async fn source_of_an_older_term_is_refused_even_after_a_restart() {
    let mut world = World::new().await;
    world.source.state().term = Term(7);
    world.source.hang_up();
    world.write("INSERT INTO t VALUES (1, 'of term 7')");
    world.caught_up(DB).await;
    world.stop().await;

    // A deposed primary comes back, with something that was never committed.
    world.source.state().term = Term(6);
    world.write("INSERT INTO t VALUES (2, 'never committed')");
    world.start().await;
    eventually("refused", async || {
        world.metric("tidemark_replica_old_terms_total") >= 2
    })
    .await;
    assert_eq!(world.read("SELECT count(*) FROM t").await, 1);
    assert_eq!(
        world.source.state().seen.hellos.last().unwrap().1,
        Term(7),
        "the hello says why"
    );

    world.source.state().term = Term(8);
    world.caught_up(DB).await;
    assert_eq!(world.read("SELECT count(*) FROM t").await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_of_an_older_term_ends_the_connection_unapplied() {
    let world = World::new().await;
    world.source.state().term = Term(5);
    world.source.hang_up();
    world.write("INSERT INTO t VALUES (1, 'one')");
    world.caught_up(DB).await;
    let hellos = world.connections();
    world.source.state().tamper = Some(Tamper::Term(Term(4)));
    world.write("INSERT INTO t VALUES (2, 'two')");
    eventually("connected anew", async || world.connections() > hellos).await;
    assert_eq!(world.metric("tidemark_replica_old_terms_total"), 1);
    // The replica requests the transaction again, and accepts it under the current term.
    world.caught_up(DB).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn garbled_message_ends_the_connection_and_is_asked_for_again() {
    let world = World::new().await;
    let before = world.source.position(DB);
    world.source.state().tamper = Some(Tamper::Flip);
    world.write("INSERT INTO t VALUES (1, 'one')");
    world.caught_up(DB).await;
    assert_eq!(world.read("SELECT v FROM t").await, "one");
    assert_eq!(world.disconnects("message"), 1);
    let state = world.source.state();
    let last = state.seen.follows.iter().rfind(|(id, _)| *id == DB);
    assert_eq!(last, Some(&(DB, Some(before))));
    assert!(
        state.seen.hashes.is_empty(),
        "the copy itself was never in doubt"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn packed_message_that_is_none_ends_the_connection_and_is_asked_for_again() {
    let world = World::new().await;
    let spoils = [
        PackedFault::Flip,
        PackedFault::Lose,
        PackedFault::Nest,
        PackedFault::Shorten,
    ];
    for (n, spoil) in (0..).zip(spoils) {
        let hellos = world.connections();
        world.source.state().spoil = Some(spoil);
        // The second transaction reveals that the first was lost.
        for value in [2 * n, 2 * n + 1] {
            let insert = format!("INSERT INTO t VALUES ({value}, 'one')");
            world.write(&insert);
        }
        world.caught_up(DB).await;
        let state = world.source.state();
        assert!(state.spoil.is_none(), "{spoil:?}: nothing went out packed");
        assert!(state.seen.hellos.len() > hellos, "{spoil:?}");
    }
    let rows = world.read("SELECT count(*) FROM t").await;
    assert_eq!(rows, 8);

    assert_eq!(world.disconnects("protocol"), 1, "a message in a message");
    assert_eq!(world.disconnects("message"), 3);
    assert!(
        world.source.state().seen.hashes.is_empty(),
        "the copy itself was never in doubt"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn image_that_nobody_asked_for_ends_the_connection_and_changes_nothing() {
    let world = World::new().await;
    let position = world.source.position(DB);
    world.source.send(&SourceMessage::ImageBegin {
        database: DB,
        term: Term(1),
        position,
        page_count: u32::MAX,
    });
    eventually("complained", async || world.disconnects("protocol") >= 1).await;
    world.write("INSERT INTO t VALUES (1, 'one')");
    world.caught_up(DB).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn remains_of_an_earlier_image_do_not_get_into_the_next() {
    let world = World::new().await;
    let mut pages = PagesBuilder::default();
    pages.push(PageNo(2), &[0xee; PAGE_SIZE]);
    world
        .source
        .send(&SourceMessage::NeedHashes { database: DB });
    world.source.send(&SourceMessage::Pages {
        database: DB,
        pages: pages.take(),
    });
    world.source.send(&SourceMessage::ImageEnd { database: DB });
    eventually("resynchronised", async || world.sent_hashes()).await;
    world.write("INSERT INTO t VALUES (1, 'one')");
    world.caught_up(DB).await;
    assert!(verify(world.node()).await.unwrap().intact);
    assert_eq!(world.connections(), 1, "the connection lives");
}

/// A proxy's keep-alive pings must not end the connection. But a message that was corrupted into a ping must, or it would be lost.
#[tokio::test(flavor = "multi_thread")]
async fn ping_is_answered_and_a_message_that_became_one_ends_the_connection() {
    let world = World::new().await;
    let ended = || world.disconnects("protocol");
    world.source.state().ping = Some(Bytes::from_static(b"alive?"));
    eventually("pings are answered", async || {
        world.source.state().seen.pongs >= 3
    })
    .await;
    assert_eq!((ended(), world.connections()), (0, 1));
    let message = SourceMessage::Dropped { database: DB };
    world.source.state().ping = Some(message.encode());
    eventually("it ends", async || ended() > 0).await;
}
