//! A full disk crashes no voter and loses no data. Writes that need space are rejected, and everything else continues.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use reqwest::Method;
use tidemark_host::{DiskPath, ReserveDisk};
use tidemark_tests::{
    Api, Cell, Cells, Layout, Load, Reply, Seed, SmallDiskCell, SmallDisks, Workload, wait,
};

use crate::node_program;

const PATIENCE: Duration = Duration::from_secs(90);
const VOTERS: Layout = Layout {
    voters: 3,
    replicas: 0,
    relays: false,
};
const MEGABYTE: &str = "INSERT INTO t VALUES (randomblob(1000000))";

/// Sends a write under one request id until its outcome is known for good.
async fn write(api: &Api, database: &str, sql: &str) -> Reply {
    let id = format!(
        "00000000-0000-4000-8000-{:012}",
        fastrand::u64(..1_000_000_000_000)
    );
    wait::until("a write is decided", PATIENCE, async || {
        let query = api.query(database, sql).header("tidemark-request-id", &id);
        let reply = query.send().await.expect("the node lives");
        [200, 400].contains(&reply.status).then_some(reply)
    })
    .await
}

#[track_caller]
fn assert_is_full(reply: &Reply) {
    let (_, message) = reply.error();
    assert!(message.contains("the disk of voter"), "{message}");
    assert!(message.ends_with(": SQLITE_FULL"), "{message}");
}

async fn count(api: &Api, database: &str) -> u64 {
    let counted = write(api, database, "SELECT count(*) AS n FROM t").await;
    counted.rows()[0]["n"].as_u64().expect("a count")
}

async fn with_tables(cell: &Cell, names: &[&str]) -> Api {
    let api = cell.voters[cell.leader().await].api();
    for name in names {
        api.create(name).await;
        let table = "CREATE TABLE t (v); INSERT INTO t VALUES (1)";
        assert_eq!(write(&api, name, table).await.status, 200);
    }
    api
}

/// Writes megabytes to `noisy` until `enough` are there or the disk is full. Returns how many it has written.
async fn grow(api: &Api, enough: u64) -> u64 {
    for written in 0..enough {
        let reply = write(api, "noisy", MEGABYTE).await;
        if reply.status != 200 {
            assert_is_full(&reply);
            return written;
        }
    }
    enough
}

async fn delete(api: &Api, name: &str) {
    wait::soon("the database is deleted", async || {
        let deleted = api
            .send(Method::DELETE, &Api::path(name), &[], String::new())
            .await;
        [200, 404].contains(&deleted.ok()?.status).then_some(())
    })
    .await;
}

async fn grows_again(api: &Api, database: &str) {
    wait::until("there is room again", PATIENCE, async || {
        (write(api, database, MEGABYTE).await.status == 200).then_some(())
    })
    .await;
}

fn assert_all_run(cell: &mut Cell) {
    for voter in &mut cell.voters {
        assert_eq!(voter.ended(), None, "{} has ended", voter.name());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_that_fills_the_disks_is_refused_until_it_is_deleted() {
    if !SmallDiskCell::available() {
        return;
    }
    let mut small = SmallDiskCell::start(node_program(), VOTERS, 80).await;
    let cell = &mut small.cell;
    let api = with_tables(cell, &["noisy", "quiet"]).await;
    let written = grow(&api, 80).await;
    assert!((5..80).contains(&written), "{written}");
    assert_eq!(count(&api, "noisy").await, 1 + written);
    for sql in ["UPDATE t SET v = 2", "DELETE FROM t"] {
        assert_eq!(write(&api, "quiet", sql).await.status, 200);
    }
    delete(&api, "noisy").await;
    grows_again(&api, "quiet").await;
    assert_all_run(cell);
    cell.verified(PATIENCE).await;
    cell.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tenants_that_take_all_inodes_are_refused_until_they_are_deleted() {
    if !SmallDiskCell::available() {
        return;
    }
    let disks = SmallDisks::with_inodes(node_program(), 600);
    let mut cell = Cell::of(&disks.program(), VOTERS).await;
    let _disks = disks;
    let api = with_tables(&cell, &["quiet"]).await;
    let mut tenants = Vec::new();
    let refusal = loop {
        let name = format!("tenant-{}", tenants.len());
        let body = format!(r#"{{"name":"{name}"}}"#);
        let created = wait::until("a creation is decided", PATIENCE, async || {
            let created = api
                .send(Method::POST, &Api::path(""), &[], body.clone())
                .await;
            Some(created.expect("the node lives")).filter(|it| it.status != 429)
        })
        .await;
        if created.status != 200 {
            break created;
        }
        let filled = write(&api, &name, "CREATE TABLE t (v)").await;
        tenants.push(name);
        if filled.status != 200 {
            break filled;
        }
    };
    assert_is_full(&refusal);
    assert_eq!(write(&api, "quiet", "UPDATE t SET v = 2").await.status, 200);
    for name in &tenants {
        delete(&api, name).await;
    }
    grows_again(&api, "quiet").await;
    assert_all_run(&mut cell);
    cell.verified(PATIENCE).await;
    cell.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn voters_start_read_and_delete_on_disks_that_another_program_has_filled() {
    if !SmallDiskCell::available() {
        return;
    }
    let mut small = SmallDiskCell::start(node_program(), VOTERS, 160).await;
    let cell = &mut small.cell;
    let api = with_tables(cell, &["noisy", "quiet"]).await;
    assert_eq!(grow(&api, 5).await, 5);
    cell.verified(PATIENCE).await;
    for voter in &mut cell.voters {
        voter.kill();
        SmallDiskCell::fill(voter);
    }
    cell.voters.iter_mut().for_each(|voter| voter.start());
    for voter in &mut cell.voters {
        voter.ready().await;
    }
    let api = cell.voters[0].api();
    assert_eq!(count(&api, "noisy").await, 6);
    assert_is_full(&write(&api, "quiet", MEGABYTE).await);
    let body = r#"{"name":"new"}"#.to_owned();
    let created = api.send(Method::POST, &Api::path(""), &[], body).await;
    assert_is_full(&created.expect("the node lives"));
    delete(&api, "noisy").await;

    cell.voters.iter().for_each(SmallDiskCell::free);
    grows_again(&api, "quiet").await;
    assert_eq!(count(&api, "quiet").await, 2);
    assert_all_run(cell);
    cell.verified(PATIENCE).await;
    cell.stop().await;
}

/// A statement that changes many rows keeps their old pages in a temporary file.
#[tokio::test(flavor = "multi_thread")]
async fn refused_writes_give_none_of_the_reserve_to_a_program_that_keeps_writing() {
    if !SmallDiskCell::available() {
        return;
    }
    let alone = Layout {
        voters: 1,
        ..VOTERS
    };
    let mut small = SmallDiskCell::start(node_program(), alone, 160).await;
    let cell = &mut small.cell;
    let api = with_tables(cell, &["shop"]).await;
    let rows = "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 120) \
                INSERT INTO u SELECT n, randomblob(1000) FROM n";
    for sql in ["CREATE TABLE u (id UNIQUE, v NOT NULL)", rows] {
        assert_eq!(write(&api, "shop", sql).await.status, 200);
    }
    let mut refused = 0;
    for _ in 0..100 {
        SmallDiskCell::fill(&cell.voters[0]);
        let update = write(&api, "shop", "UPDATE u SET v = randomblob(1000)").await;
        refused += usize::from(update.text.contains("SQLITE_FULL"));
    }
    assert!(refused > 50, "{refused}");
    SmallDiskCell::fill(&cell.voters[0]);
    delete(&api, "shop").await;
    assert_all_run(cell);
    SmallDiskCell::free(&cell.voters[0]);
    cell.stop().await;
}

/// A file system that cannot allocate ahead leaves a voter without a reserve too.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_without_a_reserve_waits_for_room_and_still_reads_and_stops() {
    if !SmallDiskCell::available() {
        return;
    }
    let alone = Layout {
        voters: 1,
        ..VOTERS
    };
    let mut small = SmallDiskCell::start(node_program(), alone, 160).await;
    let cell = &mut small.cell;
    let api = with_tables(cell, &["shop", "other"]).await;
    let mut acknowledged = 1;
    for round in 1..=2 {
        let voter = &cell.voters[0];
        // Each blocked write logs this line once, and one from the last round may still be blocked, so count from here.
        let waiting = || voter.log().matches("uses its reserve left=0").count();
        let before = waiting();
        // The voter does not notice that its reserve file is empty until it needs the space.
        std::fs::File::create(voter.data().join("reserve")).expect("empty the reserve");
        SmallDiskCell::fill(voter);
        let waits = async || (waiting() > before).then_some(());
        // The log has room for some writes in the files that it has.
        let writes = async {
            loop {
                let update = api.query("shop", "UPDATE t SET v = randomblob(3000)");
                drop(
                    update
                        .header("tidemark-deadline", "1s")
                        .send()
                        .await
                        .expect("the node lives"),
                );
            }
        };
        tokio::select! {
            () = wait::until("the voter waits", PATIENCE, waits) => {}
            () = writes => {}
        }
        assert_eq!(count(&api, "other").await, acknowledged);
        if round == 2 {
            tidemark_tests::signal(voter.pid(), "TERM");
            wait::soon("the voter ends", async || cell.voters[0].ended()).await;
        }
        SmallDiskCell::free(&cell.voters[0]);
        if round == 2 {
            cell.voters[0].kill_and_restart().await;
        }
        grows_again(&api, "other").await;
        acknowledged += 1;
        assert_all_run(cell);
    }
    assert!(cell.voters[0].log().contains("until there is room"));
    assert_eq!(count(&api, "other").await, acknowledged);
    cell.verified(PATIENCE).await;
    cell.stop().await;
}

/// Half-written request table files must not take the last free space and then deadlock.
#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_that_does_not_fit_gives_its_room_back() {
    if !SmallDiskCell::available() {
        return;
    }
    let alone = Layout {
        voters: 1,
        ..VOTERS
    };
    let mut small = SmallDiskCell::start(node_program(), alone, 64).await;
    small.cell.stop().await;
    let data = small.cell.voters[0].data();
    let disk = ReserveDisk::open(&DiskPath::system(&data), || {
        panic!("a write waits for room")
    })
    .expect("a reserve");
    let table = DiskPath::new(Arc::new(disk), data.join("table"));
    let write = |bytes| table.try_replace_with(|file| file.write_all(&vec![1; bytes]));
    write(20 << 20).expect("it fits");
    let refusal = write(50 << 20).expect_err("both do not fit");
    assert_eq!(refusal.kind(), ErrorKind::StorageFull);
    assert_eq!(table.read().expect("the old content").len(), 20 << 20);
    let other = table.with_file_name("other");
    other.replace(&vec![1; 30 << 20]).expect("the room is back");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_into_a_full_cell_is_refused_and_one_out_of_it_goes_on() {
    if !SmallDiskCell::available() {
        return;
    }
    let disks = SmallDisks::in_memory(node_program(), 160);
    let cells = Cells::start(&disks.program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    let _disks = disks;
    let api = cells.api(0).await;
    for (name, cell) in [("noisy", 0), ("leaving", 1)] {
        cells.create(name, cell).await;
        api.query(name, "CREATE TABLE t AS SELECT 1 AS v")
            .ok()
            .await;
    }
    assert_eq!(grow(&api, 8).await, 8);
    // Leave enough free space to fetch the pages, but not to keep them.
    SmallDiskCell::leave(&cells.voters[1][0], 20);

    let begun = Cells::begin_move(&api, "noisy", 1).await;
    assert_eq!(begun.expect("the node lives").status, 200);
    let status = wait::soon("the move is refused", async || {
        let status = api
            .get(&Api::path("noisy/move"))
            .await
            .expect("the node lives");
        (status.json["result"]["state"] == "refused").then_some(status.text)
    })
    .await;
    assert!(status.contains("the disk of voter"), "{status}");
    assert_eq!(write(&api, "noisy", MEGABYTE).await.status, 200);
    assert_eq!(count(&api, "noisy").await, 10);
    cells.move_to("leaving", 0).await;
    assert_eq!(count(&api, "leaving").await, 1);
}

/// The leader's latest reports from the followers still show plenty of free space.
#[tokio::test(flavor = "multi_thread")]
async fn a_large_write_that_only_the_leader_has_room_for_holds_up_no_other() {
    if !SmallDiskCell::available() {
        return;
    }
    let mut small = SmallDiskCell::start(node_program(), VOTERS, 200).await;
    let cell = &mut small.cell;
    let api = with_tables(cell, &["shop"]).await;
    let leader = cell.leader().await;
    for follower in [1, 2].map(|step| &cell.voters[(leader + step) % 3]) {
        SmallDiskCell::leave(follower, 30);
    }
    let large = "INSERT INTO t VALUES (randomblob(20000000))";
    assert_is_full(&write(&api, "shop", large).await);
    assert_eq!(write(&api, "shop", MEGABYTE).await.status, 200);
    assert_eq!(count(&api, "shop").await, 2);
    assert_all_run(cell);
    cell.stop().await;
}

/// Followers must accept entries that they already have, or the new leader never commits and the cell stops serving.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_serves_though_the_last_large_write_would_not_fit_again() {
    if !SmallDiskCell::available() {
        return;
    }
    let mut small = SmallDiskCell::start(node_program(), VOTERS, 300).await;
    let cell = &mut small.cell;
    let api = with_tables(cell, &["shop"]).await;
    let large = "INSERT INTO t VALUES (randomblob(22000000))";
    assert_eq!(write(&api, "shop", large).await.status, 200);
    cell.verified(PATIENCE).await;
    for voter in &cell.voters {
        SmallDiskCell::leave(voter, 30);
    }
    let leader = cell.leader().await;
    cell.voters[leader].kill_and_restart().await;
    assert_eq!(count(&api, "shop").await, 2);
    delete(&api, "shop").await;
    assert_all_run(cell);
    cell.stop().await;
}

/// The leader must not fill the disk of the only follower that can commit, because a lagging one has free space.
#[tokio::test(flavor = "multi_thread")]
async fn the_room_of_a_follower_that_has_fallen_behind_does_not_count() {
    if !SmallDiskCell::available() {
        return;
    }
    let mut small = SmallDiskCell::start(node_program(), VOTERS, 400).await;
    let cell = &mut small.cell;
    let api = with_tables(cell, &["noisy"]).await;
    let leader = cell.leader().await;
    let [behind, needed] = [1, 2].map(|step| &cell.voters[(leader + step) % 3]);
    SmallDiskCell::leave(behind, 26);
    SmallDiskCell::leave(needed, 120);
    let large = "INSERT INTO t VALUES (randomblob(20000000))";
    assert_eq!(write(&api, "noisy", large).await.status, 200);
    wait::soon("the follower falls behind", async || {
        behind
            .log()
            .contains("this voter falls behind")
            .then_some(())
    })
    .await;
    assert!(grow(&api, 100).await < 100);
    assert_eq!(
        write(&api, "noisy", "UPDATE t SET v = 2 WHERE rowid = 1")
            .await
            .status,
        200
    );
    [behind, needed].into_iter().for_each(SmallDiskCell::free);
    grows_again(&api, "noisy").await;
    cell.verified(PATIENCE).await;
    cell.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_leader_hands_over_falls_behind_and_catches_up() {
    if !SmallDiskCell::available() {
        return;
    }
    let seed = Seed::of("a_full_leader_hands_over_falls_behind_and_catches_up");
    let mut small = SmallDiskCell::start(node_program(), Layout::default(), 160).await;
    let cell = &mut small.cell;
    let api = with_tables(cell, &["noisy"]).await;
    let load = Load {
        writers: 4,
        transactors: 0,
        rest: Duration::from_millis(50),
        ..Load::default()
    };
    let mut work = Workload::start(cell, seed, load).await;
    work.progress(20, PATIENCE).await;

    let full = cell.leader().await;
    work.fault(Some(full));
    SmallDiskCell::fill(&cell.voters[full]);
    cell.successor(full).await;
    for _ in 0..6 {
        grows_again(&api, "noisy").await;
    }
    work.progress(20, PATIENCE).await;
    wait::soon("the full voter falls behind", async || {
        let log = cell.voters[full].log();
        log.contains("this voter falls behind").then_some(())
    })
    .await;
    assert_all_run(cell);

    SmallDiskCell::free(&cell.voters[full]);
    work.progress(20, PATIENCE).await;
    work.check(cell, PATIENCE).await;
    cell.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_grows_to_its_size_limit_and_reuses_what_is_deleted() {
    let alone = Layout {
        voters: 1,
        ..VOTERS
    };
    let mut cell = Cell::with_flags(node_program(), alone, &["--database-size", "2MiB"]).await;
    let api = with_tables(&cell, &["shop"]).await;
    for _ in 0..2 {
        assert_eq!(write(&api, "shop", MEGABYTE).await.status, 200);
    }
    let page = "INSERT INTO t VALUES (randomblob(3000))";
    let mut size = 0;
    let refused = loop {
        let reply = write(&api, "shop", page).await;
        if reply.status != 200 {
            break reply;
        }
        size = reply.meta()["size_after"].as_u64().expect("a size");
    };
    assert_eq!(size, 2 << 20);
    let (_, message) = refused.error();
    assert!(message.contains("--database-size"), "{message}");
    for sql in ["DELETE FROM t", MEGABYTE] {
        assert_eq!(write(&api, "shop", sql).await.status, 200);
    }
    assert_eq!(count(&api, "shop").await, 1);
    cell.verified(PATIENCE).await;
    cell.stop().await;
}
