//! Every kind of legal load at once and at random, on three voters and a replica with 512 MiB, 1,024 file handles and a small disk.
//!
//! No node may exit, no leader may be lost, and no acknowledged write. A refusal is a 429 or says that the disk is full. A quiet
//! tenant is refused only for the disk, and its reads never are.
//!
//! `TIDEMARK_ROUNDS` sets the minutes. The voters then have their real lease, and `TIDEMARK_PROGRAM` may name a release build.

mod loads;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_tests::{
    Bound, Cell, Confined, Layout, LongTimeouts, Node, ROUNDS, Seed, SmallDiskCell, SmallDisks,
    rounds,
};
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::loads::{NOISY, Noise, QUIET, TABLES};
use crate::node_program;

/// The number of clients, each of which runs one load after another.
const CLIENTS: u64 = 6;
const DISK_MIB: u32 = 640;
/// The free space on each disk during the test. The rest is freed at the end, so that a full follower can catch up.
const FREE_MIB: u64 = 350;
/// A node logs this if it has no room for the rest of a dump.
const REFUSED_DUMP: &str = r#"a dump broke off kind="overloaded""#;
const PATIENCE: Duration = Duration::from_secs(180);

#[tokio::test(flavor = "multi_thread")]
async fn no_legal_load_ends_a_node_or_fails_a_quiet_tenant() {
    let seed = Seed::of("no_legal_load_ends_a_node_or_fails_a_quiet_tenant");
    // Whether the real timeouts hold is a matter of speed, so only a run by hand demands it.
    let long = LongTimeouts::all(node_program(), 30);
    let program =
        std::env::var_os(ROUNDS).map_or_else(|| long.program(), |_| node_program().to_owned());
    let confined = match Confined::new(&program, Bound::Memory(512 << 20)) {
        Ok(confined) => confined.after("ulimit -n 1024"),
        Err(error) => {
            return tidemark_skip::skipped(&format!(
                "the memory of a process cannot be bounded here: {error}"
            ));
        }
    };
    let Some(disks) = SmallDisks::on_disk(&confined.program(), DISK_MIB) else {
        return;
    };
    let layout = Layout {
        voters: 3,
        replicas: 1,
        relays: false,
    };
    let mut cell = Cell::of(&disks.program(), layout).await;
    let _disks = disks;
    for node in cell.nodes() {
        SmallDiskCell::leave(node, FREE_MIB);
    }
    let api = cell.voters[cell.leader().await].api();
    let term = api.status().await.expect("the status").term;
    for name in NOISY.into_iter().chain([QUIET]) {
        api.create(name).await;
        api.query(name, TABLES).ok().await;
    }

    let noise = Arc::new(Noise::new(cell.nodes()));
    let end = Instant::now() + Duration::from_secs(60 * rounds(1) as u64);
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        let (noise, mut random) = (Arc::clone(&noise), seed.stream(number));
        clients.spawn(async move {
            while Instant::now() < end {
                noise.any_load(&mut random).await;
            }
        });
    }
    let quiet = async {
        while !clients.is_empty() {
            noise.be_quiet().await;
            sleep(Duration::from_millis(100)).await;
            if let Some(ended) = clients.try_join_next() {
                ended.expect("no client panics");
            }
        }
    };
    quiet.await;

    for ((load, outcome), count) in noise.take_counts() {
        eprintln!("{load}, {outcome}: {count}");
    }
    for node in cell.nodes_mut() {
        assert_eq!(node.ended(), None, "{} has ended", node.name());
    }
    let mut unacknowledged = 0;
    for name in NOISY.into_iter().chain([QUIET]) {
        let marks = api.query(name, "SELECT n FROM marks").ok().await;
        let marks = marks
            .rows()
            .iter()
            .map(|row| row["n"].as_u64().expect("a number"));
        let (marks, acknowledged) = (BTreeSet::from_iter(marks), noise.acknowledged(name));
        assert!(marks.is_superset(&acknowledged), "{name} has lost a write");
        assert!(name != QUIET || !acknowledged.is_empty());
        unacknowledged += marks.len() - acknowledged.len();
    }
    cell.nodes().for_each(SmallDiskCell::free);
    cell.verified(PATIENCE).await;
    let wrong = noise.wrong_answers();
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert_eq!(unacknowledged, 0, "refused writes have taken effect");
    assert_eq!(api.status().await.expect("the status").term, term);
    let refused_dumps = |node: &Node| node.log().matches(REFUSED_DUMP).count();
    let refused_dumps: usize = cell.nodes().map(refused_dumps).sum();
    let broken = noise.broken_dumps();
    assert!(
        broken <= refused_dumps,
        "{broken} dumps broke, {refused_dumps} were refused"
    );
    cell.stop().await;
}
