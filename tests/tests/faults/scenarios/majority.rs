//! All three voters are partitioned from each other. Requests that need a majority fail immediately, the others succeed, and
//! everything resumes when the partition heals.

use tidemark_tests::{Layout, Query, Reply, wait};

use super::{PATIENCE, PROGRESS, at_work, rounds};

const RELAYED: Layout = Layout {
    voters: 3,
    replicas: 1,
    relays: true,
};
/// Each request's deadline. A node that waited this long instead of failing fast would make the test time out.
const DEADLINE: &str = "120s";

#[tokio::test(flavor = "multi_thread")]
async fn voters_without_a_majority_refuse_writes_at_once_and_go_on_reading() {
    let test = "voters_without_a_majority_refuse_writes_at_once_and_go_on_reading";
    let (mut cell, mut workload, mut random) = at_work(test, RELAYED).await;
    for _ in 0..rounds(1) {
        workload
            .progress(random.usize(1..=PROGRESS), PATIENCE)
            .await;
        let leader = cell.leader().await;
        let count = "SELECT count(*) AS n FROM entries";
        let known = cell.voters[leader].api().query("history", count).ok().await;
        let rows = known.rows()[0]["n"].as_u64().expect("a count");
        let known = known.bookmark();
        for node in cell.nodes() {
            // Make sure that each node has the state locally, since it cannot arrive after the partition.
            let query = node.api().query("history", count).bookmark(&known);
            query.header("tidemark-on-miss", "error").ok().await;
        }
        workload.fault(Some(leader));
        (0..3).for_each(|at| cell.links.isolate(at));
        wait::until("no voter is ready", PATIENCE, async || {
            for voter in &cell.voters {
                let ready = voter.api().get("/ready").await;
                if ready.is_ok_and(|reply| reply.status == 200) {
                    return None;
                }
            }
            Some(())
        })
        .await;

        for node in cell.nodes() {
            let api = node.api();
            let insert = api.query("history", "INSERT INTO entries (value) VALUES (999999999)");
            refused(node.name(), insert).await;
            refused(node.name(), api.query("history", count)).await;
            let latest = api.query("history", count).bookmark("first-primary");
            refused(node.name(), latest).await;

            let anything = api.query("history", count).bookmark("first-unconstrained");
            answered(node.name(), anything, 0).await;
            let since = api.query("history", count).bookmark(&known);
            answered(node.name(), since, rows).await;
        }
        workload.reads(10, PATIENCE).await;

        cell.links.heal();
        workload.progress(PROGRESS, PATIENCE).await;
    }
    workload.check(&cell, PATIENCE).await;
    cell.stop().await;
}

/// Asserts that the query is rejected without effect, with 503 and `Retry-After`.
async fn refused(node: &str, query: Query) {
    let reply = sent(node, query).await;
    assert_eq!(reply.status, 503, "{node}: {}", reply.text);
    assert!(
        reply.header("retry-after").is_some(),
        "{node}: {:?}",
        reply.headers
    );
    let kind = reply.header("tidemark-failure");
    assert_eq!(kind, Some("unavailable"), "{node}: {}", reply.text);
}

/// Asserts that the node serves the query locally, from a state with at least `rows` rows.
async fn answered(node: &str, query: Query, rows: u64) {
    let reply = sent(node, query).await;
    assert_eq!(reply.status, 200, "{node}: {}", reply.text);
    let count = reply.rows()[0]["n"].as_u64().expect("a count");
    assert!(
        count >= rows,
        "{node} knows of {count} rows, expected {rows}"
    );
    assert_eq!(reply.meta()["served_by_primary"], false, "{node}");
}

async fn sent(node: &str, query: Query) -> Reply {
    let reply = query.header("tidemark-deadline", DEADLINE).send();
    let reply = tokio::time::timeout(wait::SOON, reply).await;
    let reply = reply.unwrap_or_else(|_| panic!("{node} waits for the deadline"));
    reply.expect("the node answers")
}
