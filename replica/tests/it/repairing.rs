//! Copies that cannot be continued: too old, damaged on disk, diverged, interrupted while being
//! repaired. What is damaged is never read; what is repaired holds exactly the source's content.

use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use tidemark_host::{DiskPath, TempDir};
use tidemark_protocol::{Executed, FailureKind, Health, OnMiss, Sql, Why};

use crate::source::{Tamper, copy_tree};
use crate::world::{
    BEHIND_MAX, DB, World, eventually, here_at_least, ms, sent, unconstrained, verify,
};

/// A source and a replica that both have a database of a few hundred pages.
async fn grown_world() -> World {
    let world = World::new().await;
    for id in 0..40 {
        let sql = format!("INSERT INTO t VALUES ({id}, hex(randomblob(8000)))");
        world.write(&sql);
    }
    world.caught_up(DB).await;
    world
}

/// Writes so that the replica needs an image on its next connection.
fn miss(world: &World, sql: &str) {
    world.source.pause();
    world.write(sql);
    world.source.forget();
    world.source.hang_up();
    world.source.resume();
}

fn flip_byte(path: &DiskPath, offset: u64) {
    let mut file = std::fs::File::options()
        .read(true)
        .write(true)
        .open(path)
        .unwrap();
    file.seek(SeekFrom::Start(offset)).unwrap();
    let mut byte = [0];
    file.read_exact(&mut byte).unwrap();
    file.seek(SeekFrom::Start(offset)).unwrap();
    file.write_all(&[byte[0] ^ 0x10]).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_that_is_too_old_gets_only_the_pages_that_differ() {
    let mut world = grown_world().await;
    world.stop().await;
    world.write("UPDATE t SET v = 'changed' WHERE id = 7");
    world.source.forget();
    let main = world.files_of(DB).join("main.db");
    let file = std::fs::metadata(&main).unwrap().ino();
    world.start().await;
    world.caught_up(DB).await;
    assert_eq!(
        std::fs::metadata(&main).unwrap().ino(),
        file,
        "applied in place"
    );
    {
        let state = world.source.state();
        let hashes = state
            .seen
            .hashes
            .iter()
            .find(|(id, _)| *id == DB)
            .expect("hashes came");
        assert!(hashes.1 > 100, "hashes of every page: {hashes:?}");
        assert!(
            state.seen.pages_sent < 20,
            "{} pages were sent",
            state.seen.pages_sent
        );
    }
    assert_eq!(world.read("SELECT v FROM t WHERE id = 7").await, "changed");
    // The stream continues after the image.
    world.write("UPDATE t SET v = 'again' WHERE id = 7");
    assert_eq!(
        world.read_newest("SELECT v FROM t WHERE id = 7").await,
        "again"
    );
    world.assert_identical().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn truncated_file_is_repaired_from_what_is_left() {
    let mut world = grown_world().await;
    world.stop().await;
    let path = world.files_of(DB).join("main.db");
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    file.set_len(file.metadata().unwrap().len() / 2 + 100)
        .unwrap();
    world.start().await;
    world.caught_up(DB).await;
    let pages = world.source.page_count(DB);
    let sent = world.source.state().seen.pages_sent;
    assert!(
        sent < pages * 2 / 3,
        "{sent} of {pages} pages were sent though half was there"
    );
    world.assert_identical().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn byte_flipped_on_disk_is_noticed_before_anything_is_served_and_repaired() {
    let mut world = grown_world().await;
    world.stop().await;
    let pages = world.source.page_count(DB);
    flip_byte(&world.files_of(DB).join("main.db"), 4096 * 20 + 123);
    world.source.silence();
    world.start().await;

    // Without a source the copy cannot be repaired, so it must serve no read.
    let mut request = unconstrained("SELECT count(*) FROM t");
    request.call.limit = ms(300);
    for (on_miss, at_any_time) in [
        (OnMiss::Stale, false),
        (OnMiss::Error, false),
        (OnMiss::Forward, true),
    ] {
        request.on_miss = on_miss;
        let result = world.execute(request.clone()).await;
        if at_any_time {
            assert_eq!(result, Ok(Executed::Forward(Why::Unreadable)));
        } else {
            assert_eq!(result.unwrap_err().kind, FailureKind::Damaged);
        }
    }
    assert!(
        world.status(DB).await.unwrap().1.is_some(),
        "the status tells of the damage"
    );

    world.source.serve().await;
    request.on_miss = OnMiss::Error;
    request.call.limit = ms(10_000);
    assert_eq!(world.value(request).await, 40);
    assert!(world.source.state().seen.follows.contains(&(DB, None)));
    let sent = world.source.state().seen.pages_sent;
    assert!(
        sent < pages / 2,
        "{sent} of {pages} pages were sent for one that was damaged"
    );
    world.assert_identical().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn file_that_is_no_database_any_more_is_replaced() {
    let mut world = grown_world().await;
    world.stop().await;
    std::fs::write(world.files_of(DB).join("main.db"), b"not a database").unwrap();
    world.start().await;
    world.caught_up(DB).await;
    world.assert_identical().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_catalogue_is_repaired_and_the_node_gets_ready() {
    let mut world = grown_world().await;
    world.stop().await;
    let file = world
        .files_of(tidemark_protocol::LocalId::CATALOGUE)
        .join("main.db");
    flip_byte(&file, 4096 + 77);
    world.start().await;
    eventually("ready", async || world.node().ready().is_ok()).await;
    world.caught_up(DB).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_with_other_content_than_it_says_is_never_visible() {
    let mut world = grown_world().await;
    let before = world.source.position(DB);
    world.source.state().tamper = Some(Tamper::OtherContent);
    let after = world.write("UPDATE t SET v = 'x' WHERE id = 1");
    let request = here_at_least("SELECT v FROM t WHERE id = 1", world.source.bookmark(DB));
    let answer = world.answer(request).await;
    assert_eq!(answer.bookmark.claimed(), after);
    assert!(after.reached(&before));
    assert_eq!(
        world.metric("tidemark_replica_resyncs_total{reason=\"diverged\"}"),
        1
    );
    world.assert_identical().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_transaction_is_noticed_and_old_content_stays_readable_meanwhile() {
    let mut world = grown_world().await;
    world.source.state().image_pages_max = Some(0);
    world.source.state().tamper = Some(Tamper::Lose);
    world.write("UPDATE t SET v = 'lost' WHERE id = 1");
    world.write("UPDATE t SET v = 'next' WHERE id = 2");
    eventually("asked for a resync", async || world.sent_hashes()).await;
    // The copy is stale but intact, so it still serves unconstrained reads.
    assert_eq!(world.read("SELECT count(*) FROM t").await, 40);
    world.source.state().image_pages_max = None;
    world.source.hang_up();
    world.caught_up(DB).await;
    assert_eq!(world.read("SELECT v FROM t WHERE id = 1").await, "lost");
    world.assert_identical().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_in_the_middle_of_an_image_it_starts_with_the_old_state_and_is_repaired() {
    let mut world = grown_world().await;
    let old = world.source.position(DB);
    world.source.pause();
    world.write("UPDATE t SET v = v || 'x'");
    world.source.forget();
    world.source.state().image_pages_max = Some(30);
    world.source.hang_up();
    world.source.resume();
    let image = world.files_of(DB).join("main.db.part");
    let is_begun = async || image.size().is_ok_and(|size| size > 0);
    eventually("an image is half there", is_begun).await;

    // The files as a kill would leave them, under a new process.
    let elsewhere = TempDir::new().unwrap();
    copy_tree(&world.directory, &elsewhere.path().join("data"));
    world.replica.take();
    world.directory = elsewhere.path().join("data");
    world.source.silence();
    world.start().await;
    let answer = world
        .answer(unconstrained("SELECT count(*) FROM t WHERE v LIKE '%x'"))
        .await;
    assert_eq!(
        crate::world::first_value(&answer),
        0,
        "the old state, nothing of the new"
    );
    assert_eq!(answer.bookmark.claimed(), old);

    world.source.state().image_pages_max = None;
    world.source.serve().await;
    world.caught_up(DB).await;
    world.assert_identical().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn image_that_cannot_be_written_is_tried_again_until_it_can() {
    let mut world = grown_world().await;
    // Keep the database open: the obstacle below would also keep it from reopening.
    world.idle_wait = Duration::from_secs(3600);
    world.restart().await;
    world.caught_up(DB).await;
    let count = unconstrained("SELECT count(*) FROM t");
    assert_eq!(world.value(count.clone()).await, 40, "opened by that");
    // A directory blocks the path of the image's temporary file.
    let obstacle = world.files_of(DB).join("main.db.part");
    std::fs::create_dir(&obstacle).unwrap();
    world.source.pause();
    world.write("UPDATE t SET v = 'new' WHERE id = 1");
    world.source.forget();
    world.source.hang_up();
    world.source.resume();
    let failed = "tidemark_replica_resyncs_total{reason=\"failed\"}";
    eventually("failed twice", async || world.metric(failed) >= 2).await;
    // The old state is intact and stays readable.
    assert_eq!(world.value(count).await, 40);
    std::fs::remove_dir(&obstacle).unwrap();
    world.caught_up(DB).await;
    world.assert_identical().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_read_of_the_old_copy_holds_the_exchange_back_and_ends_undisturbed() {
    let world = grown_world().await;
    let reads: Vec<_> = (0..4)
        .map(|_| {
            // Runs until its deadline, on the state it began with.
            let mut request = unconstrained(
                "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) SELECT max(x) FROM c",
            );
            request.call.limit = ms(1500);
            let node = std::sync::Arc::clone(world.replica.as_ref().unwrap());
            tokio::spawn(async move { node.execute(sent(request)).await })
        })
        .collect();
    // Change enough pages that the image is a new file instead of a delta.
    miss(&world, "UPDATE t SET v = iif(id = 1, 'new', lower(v))");
    world.caught_up(DB).await;
    assert!(world.sent_hashes(), "exchanged");
    for read in reads {
        let failure = read.await.unwrap().unwrap_err();
        assert_eq!(failure.kind, FailureKind::Deadline);
    }
    assert_eq!(world.read("SELECT v FROM t WHERE id = 1").await, "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn image_continues_after_a_broken_connection_and_a_restart() {
    let mut world = grown_world().await;
    // No connection carries the whole image.
    world.source.state().image_pages_max = Some(70);
    miss(&world, "UPDATE t SET v = lower(v)");
    let image = world.files_of(DB).join("main.db.part");
    let has = |pages: u64| image.size().is_ok_and(|size| size >= pages * 4096);
    eventually("the first part", async || has(64)).await;
    world.source.hang_up();
    eventually("the second part", async || has(128)).await;
    world.restart().await;
    world.caught_up(DB).await;
    assert!(!image.exists());
    world.assert_identical().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_came_back_far_behind_says_so_while_it_has_a_source() {
    let mut world = grown_world().await;
    world.stop().await;
    world.source.state().image_pages_max = Some(0);
    miss(&world, "UPDATE t SET v = lower(v)");
    world.start().await;
    let behind = |world: &World| world.metric("tidemark_replica_behind_databases");
    eventually("far behind", async || {
        behind(&world) == 1 && world.node().check_lag().is_err()
    })
    .await;
    assert_eq!(world.read("SELECT count(*) FROM t").await, 40);

    world.source.silence();
    eventually("cut off", async || world.node().check_lag().is_ok()).await;
    assert_eq!(behind(&world), 1);

    world.source.state().image_pages_max = None;
    world.source.serve().await;
    eventually("caught up", async || {
        behind(&world) == 0 && world.node().check_lag().is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_database_that_takes_long_shows_in_the_metrics_only() {
    let world = World::new().await;
    let new = tidemark_protocol::LocalId::from_bytes([0xd2; 16]);
    world.source.state().image_pages_max = Some(0);
    world.source.open(new);
    world.source.write(new, "CREATE TABLE t(a)");
    world.source.forget_of(new);
    world.source.list(new, "new");
    let is_behind = || world.metric("tidemark_replica_behind_databases") == 1;
    eventually("behind", async || is_behind()).await;
    tokio::time::sleep(BEHIND_MAX).await;
    eventually("ready", async || world.node().check_lag().is_ok()).await;
    assert!(is_behind());
}

/// Copies the files one by one while they change, which is worse than any crash. A node that starts on them must never serve a state
/// that did not exist.
#[tokio::test(flavor = "multi_thread")]
async fn files_taken_at_any_moment_never_show_a_state_that_never_was() {
    let mut world = grown_world().await;
    world.write("UPDATE t SET v = '0'");
    world.caught_up(DB).await;
    for round in 1..=12 {
        let elsewhere = TempDir::new().unwrap();
        let directory = elsewhere.path().join("data");
        for step in 0..40 {
            let sql = format!("UPDATE t SET v = '{round}-{step}' || substr(v, 1, {step})");
            world.write(&sql);
            if step == 3 * round {
                copy_tree(&world.directory, &directory);
            }
        }
        world.stop().await;
        world.directory = directory;
        world.source.silence();
        world.start().await;
        let mut request = unconstrained("SELECT count(DISTINCT v), count(*) FROM t");
        request.call.limit = ms(200);
        request.on_miss = OnMiss::Stale;
        match world.execute(request.clone()).await {
            Ok(Executed::Answer(answer)) => {
                assert_eq!(
                    crate::world::first_value(&answer),
                    1,
                    "all rows change together"
                );
            }
            // If the content matches no known state, or the catalogue is missing, the replica forwards or fails.
            Ok(Executed::Forward(_)) => {}
            Err(failure) => assert_eq!(failure.kind, FailureKind::Damaged, "{failure}"),
        }
        world.source.serve().await;
        world.caught_up(DB).await;
        assert!(verify(world.node()).await.unwrap().intact);
        world.keep(elsewhere);
    }
    world.assert_identical().await;
}
