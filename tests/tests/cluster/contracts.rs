//! The `tidemark-read` header: a read is as fresh as requested or fails, even under partitions and pauses.

use std::time::{Duration, Instant};

use tidemark_deploy::Relay;
use tidemark_tests::{Api, LaggingCluster, Node, wait};

use crate::node_program;

const BOUND: Duration = Duration::from_secs(2);
const COUNT: &str = "SELECT count(*) AS n FROM t";

/// The outcome of a replica read with the staleness limit [`BOUND`].
#[derive(Debug, PartialEq, Eq)]
enum Served {
    /// Served locally: the row count, and the maximum staleness in milliseconds.
    Here(u64, u64),
    /// Forwarded to the primary: the row count, and the reason for forwarding.
    Primary(u64, String),
    /// Failed, with this error kind.
    Nothing(String),
}

async fn ask(api: &Api, on_miss: &str) -> Served {
    let request = api
        .query("shop", COUNT)
        .header(
            "tidemark-read",
            &format!("max-staleness={}ms", BOUND.as_millis()),
        )
        .header("tidemark-on-miss", on_miss)
        .header("tidemark-deadline", "400ms");
    let reply = request.send().await.expect("the node answers");
    if let Some(kind) = reply.header("tidemark-failure") {
        return Served::Nothing(kind.to_owned());
    }
    let rows = reply.rows()[0]["n"].as_u64().expect("a number");
    let delivered = reply.header("tidemark-delivered").expect("it says what");
    let part = |name: &str| {
        let parts = delivered.split(", ");
        let mut values = parts.filter_map(|part| part.split_once('='));
        let found = values.find(|(known, _)| *known == name);
        found.map(|(_, value)| value.to_owned())
    };
    match part("forwarded") {
        Some(why) => Served::Primary(rows, why),
        None => {
            let staleness = part("staleness-ms").expect("a bound");
            Served::Here(rows, staleness.parse().expect("a number"))
        }
    }
}

/// A primary with the table `t`, and a replica that serves reads locally.
async fn started() -> LaggingCluster {
    let cluster = LaggingCluster::start(node_program(), 11).await;
    let primary = cluster.primary.api();
    primary.create("shop").await;
    primary
        .query("shop", "CREATE TABLE t (id INTEGER PRIMARY KEY)")
        .ok()
        .await;
    let replica = cluster.replicas[0].api();
    wait::soon("the replica answers within the bound", async || {
        matches!(ask(&replica, "forward").await, Served::Here(0, _)).then_some(())
    })
    .await;
    cluster
}

async fn insert(primary: &Node) {
    primary
        .api()
        .query("shop", "INSERT INTO t DEFAULT VALUES")
        .ok()
        .await;
}

/// Returns a time as of which the replica has proved its copy to be complete.
async fn proved(replica: &Api) -> Instant {
    wait::soon("the replica answers within the bound", async || {
        let asked = Instant::now();
        let Served::Here(_, staleness_ms) = ask(replica, "forward").await else {
            return None;
        };
        Some(asked - Duration::from_millis(staleness_ms + 1))
    })
    .await
}

/// Checks that a replica partitioned at `cut` serves reads while the staleness bound allows, and then rejects them.
async fn refuses_once_the_bound_has_passed(replica: &Api, proved: Instant, cut: Instant) {
    wait::soon("the replica refuses", async || {
        let asked = cut.elapsed();
        match ask(replica, "error").await {
            Served::Here(..) => {
                assert!(asked < BOUND, "answered {asked:?} after the cut");
                None
            }
            Served::Nothing(kind) => {
                assert_eq!(kind, "stale");
                Some(())
            }
            said @ Served::Primary(..) => panic!("{said:?}"),
        }
    })
    .await;
    let age = proved.elapsed();
    assert!(age > BOUND, "refused with a proof of {age:?} ago");
    let said = ask(replica, "stale").await;
    let Served::Here(rows, staleness_ms) = said else {
        panic!("{said:?}");
    };
    assert_eq!(rows, 0);
    let staleness_ms = u128::from(staleness_ms);
    assert!(staleness_ms > BOUND.as_millis(), "{staleness_ms}");
    let said = ask(replica, "forward").await;
    let Served::Nothing(kind) = said else {
        panic!("nobody can be asked, and it said {said:?}");
    };
    assert_ne!(kind, "stale");
}

async fn fresh_again(replica: &Api) {
    wait::soon("the replica has what it missed", async || {
        matches!(ask(replica, "forward").await, Served::Here(1, _)).then_some(())
    })
    .await;
    let read = replica
        .query("shop", COUNT)
        .header("tidemark-read", "linearizable");
    let asked = Instant::now();
    let reply = read.ok().await;
    assert_eq!(reply.rows()[0]["n"], 1);
    let delivered = reply.header("tidemark-delivered").expect("it says what");
    let (waited, rest) = delivered.split_once(", ").expect("several parts");
    assert_eq!(rest, "staleness-ms=0, forwarded=contract");
    let waited = waited.strip_prefix("waited-ms=").expect("the wait first");
    let waited = Duration::from_millis(waited.parse().expect("a number"));
    assert!(waited <= asked.elapsed(), "{delivered}");
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_is_cut_off_answers_within_the_bound_only_as_long_as_that_lasts() {
    let mut cluster = started().await;
    let replica = cluster.replicas[0].api();
    let relay: &Relay = &cluster.links[0].relay;
    let proved = proved(&replica).await;
    relay.cut_both();
    let cut = Instant::now();
    insert(&cluster.primary).await;
    refuses_once_the_bound_has_passed(&replica, proved, cut).await;
    // Another replica, whose link is intact, has the write within the bound.
    let other = cluster.replicas[1].api();
    wait::soon("another replica has it", async || {
        matches!(ask(&other, "error").await, Served::Here(1, _)).then_some(())
    })
    .await;
    cluster.links[0].relay.heal_both();
    fresh_again(&replica).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_stands_still_proves_nothing() {
    let mut cluster = started().await;
    let replica = cluster.replicas[0].api();
    let proved = proved(&replica).await;
    cluster.primary.freeze();
    let cut = Instant::now();
    refuses_once_the_bound_has_passed(&replica, proved, cut).await;
    let read = replica
        .query("shop", COUNT)
        .header("tidemark-read", "linearizable")
        .header("tidemark-deadline", "300ms");
    let reply = read.send().await.expect("the replica answers");
    assert!(reply.header("tidemark-failure").is_some(), "{reply:?}");
    cluster.primary.thaw();
    wait::soon("the primary goes on", async || {
        let insert = cluster
            .primary
            .api()
            .query("shop", "INSERT INTO t VALUES (1) ON CONFLICT DO NOTHING");
        insert
            .send()
            .await
            .ok()?
            .header("tidemark-failure")
            .is_none()
            .then_some(())
    })
    .await;
    fresh_again(&replica).await;
    cluster.stop().await;
}
