//! Disk failures in real processes under client load.
//!
//! A node that cannot write or sync its log or a database logs why and exits at once. The others continue, no acknowledged write is
//! lost, and with a good disk the node catches up. `full_disk` tests voters that detect low space in advance.

use std::time::Duration;

use tidemark_tests::{
    Call, Cell, Errno, FailingCalls, Layout, Load, Node, Seed, SmallDiskCell, Workload, wait,
};

use crate::node_program;

/// The timeout for slow steps.
const PATIENCE: Duration = Duration::from_secs(60);
/// A checkpoint threshold that no test reaches.
const NEVER: &str = "1GiB";
/// The smallest checkpoint threshold that a node accepts.
const OFTEN: &str = "1MiB";
/// The disk-full error messages of the Raft log and of SQLite.
const NO_ROOM: &[&str] = &["No space left on device", "SQLITE_FULL"];

/// Enough to keep a log busy, on two cores that do everything else too.
const LOAD: Load = Load {
    writers: 8,
    sessions: 2,
    readers: 2,
    transactors: 0,
    rest: Duration::from_millis(10),
};

/// After a failed fsync, written data may be lost. A voter must not treat anything since the last good fsync as durable.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_whose_fsync_fails_ends_and_the_cell_goes_on() {
    if !FailingCalls::available() {
        return;
    }
    let seed = Seed::of("a_voter_whose_fsync_fails_ends_and_the_cell_goes_on");
    let faults = FailingCalls::new(node_program(), NEVER);
    let mut cell = Cell::of(&faults.program(), Layout::default()).await;
    let mut work = Workload::start(&cell, seed, LOAD).await;
    work.progress(50, PATIENCE).await;

    let follower = (cell.leader().await + 1) % cell.voters.len();
    for follows in [true, false] {
        let at = if follows {
            follower
        } else {
            cell.leader().await
        };
        work.fault((!follows).then_some(at));
        faults.fail(&cell.voters[at], Call::Fdatasync, Errno::Io);
        let why = ["flush the log: Input/output error"];
        ended(&mut cell.voters[at], &why).await;
        work.progress(100, PATIENCE).await;

        faults.fail_from_start(Some((Call::Fdatasync, Errno::Io)));
        cell.voters[at].start();
        ended(&mut cell.voters[at], &["open log"]).await;
        faults.fail_from_start(None);
        cell.voters[at].start();
        cell.voters[at].ready().await;
        work.progress(50, PATIENCE).await;
    }
    work.check(&cell, PATIENCE).await;
    cell.stop().await;
}

/// Whichever system call fails, and with whatever error, a single voter exits, and recovers every acknowledged write.
#[tokio::test(flavor = "multi_thread")]
async fn whatever_call_fails_the_node_ends_and_has_every_acknowledged_write() {
    if !FailingCalls::available() {
        return;
    }
    let seed = Seed::of("whatever_call_fails_the_node_ends_and_has_every_acknowledged_write");
    let layout = Layout {
        voters: 1,
        replicas: 0,
        relays: false,
    };
    // Frequent checkpoints make each kind of system call occur within a second or two.
    let faults = FailingCalls::new(node_program(), OFTEN);
    let mut cell = Cell::of(&faults.program(), layout).await;
    let mut work = Workload::start(&cell, seed, LOAD).await;
    for (call, error) in [
        (Call::Fdatasync, Errno::Io),
        (Call::Fdatasync, Errno::NoSpace),
        (Call::Fsync, Errno::Io),
        (Call::Pwrite, Errno::Io),
        (Call::Pwrite, Errno::NoSpace),
        (Call::Ftruncate, Errno::Io),
        (Call::Rename, Errno::Io),
    ] {
        work.progress(30, PATIENCE).await;
        eprintln!("{call:?} fails with {error:?}");
        work.fault(Some(0));
        faults.fail(&cell.voters[0], call, error);
        ended(&mut cell.voters[0], &["the primary failed"]).await;
        cell.voters[0].start();
        cell.voters[0].ready().await;
    }
    work.progress(30, PATIENCE).await;
    work.check(&cell, PATIENCE).await;
    cell.stop().await;
}

/// The file system still reports free space while the quota is exhausted.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_whose_quota_is_used_up_waits_until_it_is_raised() {
    if !FailingCalls::available() {
        return;
    }
    let seed = Seed::of("a_voter_whose_quota_is_used_up_waits_until_it_is_raised");
    let faults = FailingCalls::new(node_program(), OFTEN);
    let mut cell = Cell::of(&faults.program(), Layout::default()).await;
    let mut work = Workload::start(&cell, seed, LOAD).await;
    work.progress(30, PATIENCE).await;
    let at = (cell.leader().await + 1) % cell.voters.len();
    work.fault(None);
    let voter = &cell.voters[at];
    faults.fail(voter, Call::Pwrite, Errno::Quota);
    let waits = async || voter.log().contains("until there is room").then_some(());
    wait::until("the voter waits", PATIENCE, waits).await;
    work.progress(100, PATIENCE).await;
    faults.heal(voter, Call::Pwrite);
    work.check(&cell, PATIENCE).await;
    assert_eq!(cell.voters[at].ended(), None);
    cell.stop().await;
}

/// The replica logs that its disk is full, and the operator only has to free space.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_whose_disk_is_full_says_so_and_goes_on_when_there_is_room() {
    if !SmallDiskCell::available() {
        return;
    }
    let layout = Layout {
        voters: 1,
        ..Layout::default()
    };
    let small = SmallDiskCell::start(node_program(), layout, 64).await;
    let cell = &small.cell;
    let (api, replica) = (cell.voters[0].api(), &cell.replicas[0]);
    api.create("app").await;
    let made = api.query("app", "CREATE TABLE t (content)").ok().await;
    let has = async |bookmark: &str| {
        let read = replica.api().query("app", "SELECT count(*) FROM t");
        let read = read.bookmark(bookmark).header("tidemark-on-miss", "error");
        (read.send().await.ok()?.status == 200).then_some(())
    };
    wait::soon("the replica has the table", async || {
        has(&made.bookmark()).await
    })
    .await;

    SmallDiskCell::fill(replica);
    let insert = "INSERT INTO t VALUES (randomblob(100000))";
    let written = api.query("app", insert).ok().await;
    wait::soon("the replica says what it lacks", async || {
        let log = replica.log();
        let mut failed = log
            .lines()
            .filter(|line| line.contains("the files of a database failed"));
        failed
            .any(|line| NO_ROOM.iter().any(|why| line.contains(why)))
            .then_some(())
    })
    .await;
    SmallDiskCell::free(replica);
    wait::until("the replica has the row", PATIENCE, async || {
        has(&written.bookmark()).await
    })
    .await;
}

/// Waits until the node exits with code 1, and checks that the end of its log contains one of `why`.
async fn ended(node: &mut Node, why: &[&str]) {
    let name = node.name().to_owned();
    let status = wait::until(&format!("{name} ends"), PATIENCE, async || node.ended()).await;
    assert_eq!(status.code(), Some(1), "{name} ended with {status}");
    let log = node.log();
    let lines: Vec<_> = log.lines().collect();
    let last = lines[lines.len().saturating_sub(12)..].join("\n");
    assert!(
        why.iter().any(|why| last.contains(why)),
        "{name} says none of {why:?}:\n{last}"
    );
    // Mark the exited node as stopped in the harness.
    node.kill();
}
