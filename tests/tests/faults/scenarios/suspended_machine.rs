//! A machine is suspended, and its monotonic clock stops. When it wakes, its node must not answer as if no time had passed.

use std::time::Duration;

use tidemark_tests::{Cell, Clocks, Layout, Node, wait};

use crate::node_program;

const READ: &str = "SELECT word FROM t";
/// The bound on staleness. A node that has just woken up finds less time than this on its stopped clock.
const BOUND: Duration = Duration::from_secs(3);

/// Starts a cell whose links can be cut, with a database whose one row says `old`.
async fn start(clocks: &Clocks, voters: usize, replicas: usize) -> Cell {
    let layout = Layout {
        voters,
        replicas,
        relays: true,
    };
    let cell = Cell::of(&clocks.program(), layout).await;
    let leader = &cell.voters[cell.leader().await];
    leader.api().create("shop").await;
    write(
        leader,
        "CREATE TABLE IF NOT EXISTS t AS SELECT 'old' AS word",
    )
    .await;
    cell
}

async fn write(node: &Node, sql: &str) {
    wait::soon("a write is acknowledged", async || {
        let reply = node.api().query("shop", sql).send().await.ok()?;
        (reply.status == 200).then_some(())
    })
    .await;
}

/// Returns the word that a node reads with these headers, or `None` if it refuses.
async fn read(node: &Node, headers: &[(&str, &str)]) -> Option<String> {
    let mut query = node.api().query("shop", READ);
    for (name, value) in [("tidemark-deadline", "1s")].iter().chain(headers) {
        query = query.header(name, value);
    }
    let reply = query.send().await.expect("the node answers");
    let row = (reply.status == 200).then(|| &reply.rows()[0])?;
    row["word"].as_str().map(str::to_owned)
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_has_no_lease_when_it_wakes() {
    let clocks = Clocks::new(node_program());
    let cell = start(&clocks, 3, 0).await;
    let old = cell.leader().await;
    let leader = &cell.voters[old];
    wait::soon("the leader reads", async || read(leader, &[]).await).await;

    let suspension = Clocks::suspend(leader);
    cell.links.isolate(old);
    let successor = &cell.voters[cell.successor(old).await];
    write(successor, "UPDATE t SET word = 'new'").await;
    suspension.end(leader);
    assert_eq!(read(leader, &[]).await, None);

    cell.links.heal();
    let word = wait::soon("the voter follows", async || read(leader, &[]).await).await;
    assert_eq!(word, "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_knows_how_stale_it_is_when_it_wakes() {
    let clocks = Clocks::new(node_program());
    let cell = start(&clocks, 1, 1).await;
    let (replica, bound) = (&cell.replicas[0], BOUND.as_secs());
    let bound = format!("max-staleness={bound}s");
    let headers = [("tidemark-read", &*bound), ("tidemark-on-miss", "error")];
    wait::soon("the replica reads", async || read(replica, &headers).await).await;

    let suspension = Clocks::suspend(replica);
    cell.links.cut_replicas();
    write(&cell.voters[0], "UPDATE t SET word = 'new'").await;
    // From now on, the old word is staler than the bound allows.
    tokio::time::sleep(BOUND).await;
    suspension.end(replica);
    assert_eq!(read(replica, &headers).await, None);

    cell.links.heal_replicas();
    let word = wait::soon("it catches up", async || read(replica, &headers).await).await;
    assert_eq!(word, "new");
}
