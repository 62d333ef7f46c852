//! A client that uses the nearest node: it finds that node, fails over when it dies, and returns when it recovers. Sessions read
//! their own writes throughout.

use std::time::Duration;

use tidemark_client::{Client, Database, Session, SessionStart};
use tidemark_deploy::Link;
use tidemark_tests::{Cluster, Place, wait};

use crate::node_program;

/// The interval between latency probes. It is short, so that a test sees many.
const LOOK_EVERY: Duration = Duration::from_millis(200);
const FAR: Duration = Duration::from_millis(120);
const MIDDLE: Duration = Duration::from_millis(40);

/// A primary that is far from the client, a replica beside it, and one between.
async fn start() -> (Cluster, Client, Database) {
    let places = [Place::at("WEUR", FAR), Place::at("EEUR", FAR)];
    let distances = [FAR, Duration::ZERO, MIDDLE].map(Link::with_delay);
    let cluster = Cluster::seen_from(node_program(), &places, &distances).await;
    let client = cluster.from_afar().nearest().look_every(LOOK_EVERY);
    let client = client.build().expect("a client of loopback URLs");
    client.create_database("shop").await.expect("made");
    let database = client.database("shop");
    let table =
        "CREATE TABLE visit (id INTEGER PRIMARY KEY, n INTEGER); INSERT INTO visit VALUES (1, 0)";
    database.exec(table).await.expect("made");
    cluster.settled(wait::SOON).await;
    (cluster, client, database)
}

/// Counts a visit and reads the count, in one session. Returns the region that served the read.
async fn visit(session: &Session, visits: &mut i64) -> String {
    let count = session.prepare("UPDATE visit SET n = n + 1 WHERE id = 1");
    count.run().await.expect("a visit is counted");
    *visits += 1;
    let read = session.exec("SELECT n FROM visit WHERE id = 1").await;
    let mut read = read.expect("a session reads");
    let [row] = &mut read.results.remove(0).rows[..] else {
        panic!("one row was asked for");
    };
    assert_eq!(
        row.remove(0),
        (*visits).into(),
        "a session reads its writes"
    );
    read.served_by.expect("a node signs").region
}

/// Visits until this region answers. A busy machine can make a near node seem far for a while.
async fn visit_until(region: &str, session: &Session, visits: &mut i64) {
    wait::soon(&format!("the client asks {region}"), async || {
        (visit(session, visits).await == region).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nearest_node_is_found_left_when_it_dies_and_returned_to() {
    let (mut cluster, client, database) = start().await;
    wait::soon("the client knows the distances", async || {
        let known = client.look_around().await;
        let regions = known.iter().map(|node| node.region.as_deref());
        regions.eq(["WEUR", "EEUR", "ENAM"].map(Some)).then_some(())
    })
    .await;

    let session = database.session(SessionStart::Unconstrained);
    let mut visits = 0;
    visit_until("WEUR", &session, &mut visits).await;

    // Every visit succeeds while the node is killed, and counts once.
    cluster.replicas[0].kill();
    for _ in 0..6 {
        visit_until("EEUR", &session, &mut visits).await;
    }

    cluster.replicas[0].start();
    cluster.replicas[0].ready().await;
    visit_until("WEUR", &session, &mut visits).await;

    // And with both replicas gone the primary is left.
    for replica in &mut cluster.replicas {
        replica.kill();
    }
    assert_eq!(visit(&session, &mut visits).await, "ENAM");
    cluster.primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn way_that_becomes_long_and_a_replica_that_is_cut_off_are_left() {
    let (cluster, client, database) = start().await;
    client.look_around().await;
    let session = database.session(SessionStart::Unconstrained);
    let mut visits = 0;
    visit_until("WEUR", &session, &mut visits).await;
    cluster.fronts[1].set_link(Link::with_delay(2 * MIDDLE));
    visit_until("EEUR", &session, &mut visits).await;

    // The EEUR replica still responds to clients, but is partitioned from its primary.
    cluster.links[1].cut_both();
    visit_until("WEUR", &session, &mut visits).await;
    cluster.links[1].heal_both();
    visit_until("EEUR", &session, &mut visits).await;
}
