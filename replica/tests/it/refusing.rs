//! Sources that must not be followed: those of another cluster, and those that went back to an older state.
//!
//! At stake: the replica may hold the only copy that is left. A source of an earlier version does not identify itself in the
//! handshake, and does not detect that it has lost data.

use tidemark_protocol::{Health, LocalId, Node, Term};

use crate::source::Source;
use crate::world::{DB, World, eventually};

const TABLE: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, v TEXT)";
const ROW: &str = "INSERT INTO t VALUES (1, 'the only copy')";
const OTHER: LocalId = LocalId::from_bytes([0xd2; 16]);

/// A stopped replica that has one row.
async fn survivor() -> World {
    let mut world = World::new().await;
    world.write(ROW);
    world.caught_up(DB).await;
    world.stop().await;
    world
}

/// Starts the replica with `source`, and returns its previous source.
async fn meet(world: &mut World, mut source: Source, introduces: bool) -> Source {
    source.state().introduces = introduces;
    source.serve().await;
    let former = std::mem::replace(&mut world.source, source);
    world.start().await;
    former
}

/// Waits until the source was refused twice.
async fn assert_refuses(world: &World, reason: &str, words: &str) {
    eventually("refused", async || world.disconnects(reason) >= 2).await;
    let refused = world.node().refused();
    assert_eq!(refused.len(), 1);
    assert_eq!(refused[0].url, world.source.url());
    for words in [words, "tidemark recover"] {
        assert!(refused[0].reason.contains(words), "{refused:?}");
    }
    assert_eq!(world.metric("tidemark_replica_refused_sources"), 1);
}

async fn assert_has_its_row(world: &World) {
    let value = world.read("SELECT v FROM t").await;
    assert_eq!(value, "the only copy");
}

fn stranger() -> Source {
    let stranger = Source::with_key(8);
    stranger.state().term = Term(9);
    stranger
}

/// The source as it was before the row was written.
fn old_copy() -> Source {
    let source = Source::new();
    source.create(DB, "db");
    source.write(DB, TABLE);
    source
}

#[tokio::test(flavor = "multi_thread")]
async fn source_of_another_cluster_changes_nothing() {
    for introduces in [true, false] {
        let mut world = survivor().await;
        meet(&mut world, stranger(), introduces).await;
        assert_refuses(&world, "cluster", "another cluster").await;
        assert_has_its_row(&world).await;
        assert_eq!(world.node().status().await.term, Term(1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_with_a_damaged_catalogue_still_knows_its_cluster() {
    // A replica of an earlier version left no cluster file.
    for has_file in [true, false] {
        let mut world = survivor().await;
        let catalogue = world.files_of(LocalId::CATALOGUE).join("main.db");
        std::fs::write(catalogue, b"not a database").unwrap();
        if !has_file {
            std::fs::remove_file(world.directory.join("cluster")).unwrap();
        }
        let own = meet(&mut world, stranger(), true).await;
        assert_refuses(&world, "cluster", "another cluster").await;
        let unready = world.node().ready().unwrap_err();
        assert!(unready.message.contains("another cluster"), "{unready}");

        world.stop().await;
        world.source = own;
        world.start().await;
        world.caught_up(DB).await;
        assert_has_its_row(&world).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_address_in_the_list_is_passed_over() {
    for introduces in [true, false] {
        let mut world = survivor().await;
        let mut stranger = stranger();
        stranger.state().introduces = introduces;
        stranger.serve().await;
        world.source.state().introduces = introduces;
        world.upstreams = vec![stranger.url(), world.source.url()];
        world.start().await;
        world.write("INSERT INTO t VALUES (2, 'more')");
        world.caught_up(DB).await;
        assert_eq!(world.node().upstream(), Some(world.source.url()));
        assert_eq!(world.node().refused(), []);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn source_that_went_back_stays_refused_when_it_has_written_more_than_it_lost() {
    let mut world = survivor().await;
    meet(&mut world, old_copy(), false).await;
    assert_refuses(&world, "lacks", &DB.to_string()).await;
    for _ in 0..3 {
        world.write("INSERT INTO t(v) VALUES ('other')");
    }

    let before = world.disconnects("lacks");
    eventually("refused again", async || {
        world.disconnects("lacks") >= before + 2
    })
    .await;
    assert_has_its_row(&world).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn catalogue_that_lacks_a_database_without_having_deleted_it_is_refused() {
    let numbered = || {
        let source = Source::new();
        source.write(
            LocalId::CATALOGUE,
            tidemark_catalogue::changes::CHANGES_SCHEMA,
        );
        source
    };
    // The catalogue is older, or it has more changes than the replica's by now.
    for others in [0, 2] {
        let mut world = World::without_replica().await;
        let own = numbered();
        own.create(DB, "db");
        own.write(DB, TABLE);
        own.write(DB, ROW);
        meet(&mut world, own, false).await;
        world.caught_up(DB).await;
        world.stop().await;

        let old = numbered();
        for number in 0..others {
            old.create(
                LocalId::from_bytes([number + 1; 16]),
                &format!("other-{number}"),
            );
        }
        let own = meet(&mut world, old, false).await;
        assert_refuses(&world, "lacks", "the catalogue").await;
        assert_has_its_row(&world).await;

        // A real deletion that the replica has missed is accepted.
        world.stop().await;
        own.delete(DB);
        own.create(OTHER, "other");
        own.forget();
        world.source = own;
        world.start().await;
        eventually("deleted", async || !world.files_of(DB).exists()).await;
    }
}
