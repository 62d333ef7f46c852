//! Leader discovery: the replica finds the leader from any configured upstream.

use std::time::Instant;

use tidemark_protocol::{Health, NodeId, Term};
use tidemark_replication::stream::SourceMessage;
use tidemark_watch::Copies;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::world::{DB, PATIENCE, SILENCE_SLACK, World, eventually};

/// Starts a mock follower that rejects all requests and names `leader`. Returns its base URL.
async fn follower(leader: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let refusal = format!(
        "HTTP/1.1 503 Service Unavailable\r\ntidemark-leader: {leader}\r\ncontent-length: 0\r\n\
         connection: close\r\n\r\n"
    );
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") && stream.read_buf(&mut head).await.unwrap_or(0) > 0
            {
            }
            // Ignore the error if the client has disconnected.
            let _ = stream.write_all(refusal.as_bytes()).await;
        }
    });
    url
}

/// The base URL of a closed port.
fn dead_url() -> String {
    // The port stays bound, or the server of another test could get it.
    let socket = Box::leak(Box::new(tokio::net::TcpSocket::new_v4().unwrap()));
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    format!("http://{}", socket.local_addr().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_is_found_through_a_node_that_does_not_lead() {
    let mut world = World::without_replica().await;
    let leader = world.source.url();
    world.upstreams = vec![follower(&leader).await];
    world.start().await;
    world.caught_up(DB).await;
    assert_eq!(world.node().upstream(), Some(leader));
}

#[tokio::test(flavor = "multi_thread")]
async fn listed_nodes_are_tried_until_one_leads() {
    let mut world = World::without_replica().await;
    let (leader, dead) = (world.source.url(), dead_url());
    // This follower still names a dead leader.
    let mistaken = follower(&dead).await;
    world.upstreams = vec![dead_url(), mistaken, leader.clone()];
    world.start().await;
    world.caught_up(DB).await;
    assert_eq!(
        world.node().upstream(),
        Some(leader),
        "requests go there too"
    );
}

/// A hung node still accepts connections at all its addresses. That must not stall the replica's search for its successor.
#[tokio::test(flavor = "multi_thread")]
async fn node_that_takes_connections_and_says_nothing_is_not_waited_for() {
    let mut world = World::without_replica().await;
    let hanging = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let hung = format!("http://{}", hanging.local_addr().unwrap());
    let leader = world.source.url();
    world.upstreams = vec![hung.clone(), follower(&hung).await, leader.clone()];
    world.start().await;
    world.caught_up(DB).await;
    let given_up = world.disconnects("slow");
    assert_eq!(given_up, 0, "the leader was tried only after that");
    assert_eq!(world.node().upstream(), Some(leader));
}

/// Reconnecting to the same source restarts the transfer in flight, so a large transaction might never arrive.
#[tokio::test(flavor = "multi_thread")]
async fn quiet_source_is_not_its_own_successor() {
    let mut world = World::without_replica().await;
    let leader = world.source.url();
    let alias = leader.replace("127.0.0.1", "localhost");
    world.upstreams = vec![leader.clone(), follower(&leader).await, alias];
    world.source.state().beating = false;
    let begun = Instant::now();
    world.start().await;
    eventually("the stream is given up", async || {
        world.disconnects("silent") > 0
    })
    .await;
    let took = begun.elapsed();
    assert!(took > SILENCE_SLACK, "given up after {took:?}");
}

/// A leader that is cut off from its voters may keep sending heartbeats to its replicas.
#[tokio::test(flavor = "multi_thread")]
async fn source_that_sends_heartbeats_but_answers_no_probes_is_left_for_its_successor() {
    let mut world = World::without_replica().await;
    let mut next = World::without_replica().await;
    let successor = next.source.url();
    next.source.state().node = NodeId(2);
    next.source.state().term = Term(2);
    next.source.silence();
    world.upstreams = vec![world.source.url(), follower(&successor).await];
    world.start().await;
    world.caught_up(DB).await;

    world.source.pause();
    next.source.serve().await;
    next.write("INSERT INTO t(v) VALUES ('new')");
    eventually("the successor's write arrives", async || {
        world.read("SELECT count(*) FROM t").await == 1
    })
    .await;
    assert_eq!(world.node().upstream(), Some(successor));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_upstream_that_is_cut_off_is_left_for_a_voter_that_it_has_named() {
    let world = World::new().await;
    let mut next = World::without_replica().await;
    let successor = next.source.url();
    next.source.state().node = NodeId(2);
    next.source.state().term = Term(2);
    next.source.silence();
    let voters = vec![
        (NodeId(1), world.source.url()),
        (NodeId(2), successor.clone()),
    ];
    world.source.send(&SourceMessage::Voters { voters });

    world.source.pause();
    next.source.serve().await;
    eventually("requests go to the successor", async || {
        world.node().upstream().as_ref() == Some(&successor)
    })
    .await;
}

/// A slow leader answers no probes either. The other voters would refuse the requests that it can still run.
#[tokio::test(flavor = "multi_thread")]
async fn source_without_a_successor_keeps_the_requests_and_the_replica_stays_ready() {
    let mut world = World::without_replica().await;
    let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let leader = world.source.url();
    let other_url = format!("http://{}", other.local_addr().unwrap());
    world.upstreams = vec![leader.clone(), other_url];
    // No probe is ever answered, so none counts as slow.
    world.source.pause();
    world.start().await;
    for _ in 0..3 {
        drop(timeout(PATIENCE, other.accept()).await.unwrap());
    }
    eventually("requests go to the source", async || {
        world.node().upstream().as_ref() == Some(&leader) && world.node().check_lag().is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_whose_streams_keep_going_silent_is_not_ready_unless_the_cell_is_down() {
    let mut world = World::new().await;
    world.source.state().beating = false;
    eventually("not ready", async || world.node().check_lag().is_err()).await;
    world.source.silence();
    eventually("ready", async || world.node().check_lag().is_ok()).await;
    assert_eq!(world.read("SELECT count(*) FROM t").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_does_not_apply_what_it_receives_is_stale_and_not_ready() {
    let world = World::awake().await;
    let node = world.node();
    let is_stale = || {
        Copies::find(node, DB.uuid_if_first())
            .unwrap()
            .stale
            .is_some()
    };
    world.threads.hang();
    // A job that is already running may still apply a write.
    eventually("a write waits", async || {
        let hangs = world.threads.holds_a_job();
        world.write("INSERT INTO t(v) VALUES ('new')");
        hangs
    })
    .await;
    eventually("stalled", async || is_stale() && node.check_lag().is_err()).await;
    world.threads.resume();
    eventually("recovered", async || {
        !is_stale() && node.check_lag().is_ok()
    })
    .await;
}
