//! Three voters and a replica get the present program one by one, while clients write and read at
//! all of them. No acknowledged write may be lost or doubled.

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_client::Reads;
use tidemark_tests::{Cells, Cluster, Node, Reply, Seed, Workload, rounds, wait};

use crate::names::{result, send};
use crate::node_program;
use crate::under_load::light_load;

const DATABASE: &str = Workload::DATABASE;
/// A write that would succeed if it ran again.
const WRITE: &str = "CREATE TABLE IF NOT EXISTS t(v); INSERT INTO t VALUES ('once')";

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_cluster_restarts_node_by_node_and_then_gets_a_second_cell() {
    upgrade_from(node_program()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_cluster_of_the_last_release_is_upgraded_node_by_node() {
    match std::env::var("TIDEMARK_OLD_PROGRAM") {
        Ok(program) => upgrade_from(&program).await,
        Err(_) => {
            tidemark_skip::skipped("set TIDEMARK_OLD_PROGRAM to what .ci/last-release prints")
        }
    }
}

async fn upgrade_from(old: &str) {
    let mut cells = Cells::start(old, &[("ENAM", 3)]).await;
    cells.add_replica("APAC", 0, &[]).await;
    let uuid = cells.api(0).await.create(DATABASE).await;
    let nodes = Vec::from_iter(cells.nodes());
    let mut workload = Workload::at(&nodes, Seed::of("upgrade"), light_load()).await;
    let mut tenants = Tenants::default();
    tenants.add(&cells).await;
    workload.progress(rounds(30), wait::SOON).await;
    for at in 0..3 {
        // The last old voter dies while it leads, so a new leader gets the retries of its writes.
        if at == 2 {
            workload.fault(Some(at));
            cells.voters[0][at].kill();
        }
        upgrade(&mut cells.voters[0][at]).await;
        if at == 1 {
            upgrade(&mut cells.replicas[0]).await;
        }
        // The first voter is new, and the last is old until the end. So old and new nodes meet
        // leaders of both kinds.
        for leader in [0, 2] {
            make_leader(&cells, leader).await;
            // Reads under a new leader's leases must miss nothing when the old voter leads next.
            if (at, leader) == (1, 0) {
                let (voters, replica) = (&cells.voters[0], &cells.replicas[0]);
                let client = Cluster::client(&voters[0]);
                let edited = client.set_reads(DATABASE, Reads::Global).await;
                edited.expect("a new leader takes the setting");
                read_globally(&mut workload, &uuid, &[&voters[1], replica]).await;
            }
            tenants.add(&cells).await;
            tenants.retry(&cells).await;
            workload.progress(rounds(30), wait::SOON).await;
        }
    }
    workload
        .local_reads(&cells.replicas[0], 1, wait::SOON)
        .await;
    cells.program = node_program().into();
    cells.add_cell("WEUR", 1, &[]).await;
    for cell in [1, 0, 1] {
        cells.move_to(DATABASE, cell).await;
        workload.progress(rounds(30), wait::SOON).await;
    }
    workload.check_cells(&cells).await;
}

/// The UUIDs of databases that were created and written to during the upgrade, under request ids.
#[derive(Default)]
struct Tenants(Vec<Value>);

impl Tenants {
    /// Adds a tenant through a follower, and one through the replica.
    async fn add(&mut self, cells: &Cells) {
        for node in [&cells.voters[0][1], &cells.replicas[0]] {
            let (uuid, _) = create_and_write(node, self.0.len()).await;
            self.0.push(uuid);
        }
    }

    /// Sends the requests of each tenant again to every node. None of them may take effect.
    async fn retry(&self, cells: &Cells) {
        for node in cells.nodes() {
            for (number, first) in self.0.iter().enumerate() {
                let what = format!("tenant-{number} at {}", node.name());
                let (uuid, write) = create_and_write(node, number).await;
                assert_eq!(&uuid, first, "{what}");
                assert_eq!(write.header("tidemark-repeated"), Some("true"), "{what}");
                let api = node.api().undescribed();
                let read = api.query(&format!("tenant-{number}"), "SELECT v FROM t");
                let read = read.bookmark(&write.bookmark()).ok().await;
                assert_eq!(read.rows(), &[json!({ "v": "once" })], "{what}");
            }
        }
    }
}

/// Sends a tenant's two requests. Returns its UUID, and the answer to the write.
async fn create_and_write(node: &Node, number: usize) -> (Value, Reply) {
    let name = format!("tenant-{number}");
    let id = 2 * u32::try_from(number).expect("a small number");
    let created = post(node, "", &json!({ "name": name }), id + 1).await;
    let (path, sql) = (format!("{name}/query"), json!({ "sql": WRITE }));
    let write = post(node, &path, &sql, id + 2).await;
    (result(&created)["uuid"].clone(), write)
}

/// Sends a request under its id until its outcome is known, which must be a success.
async fn post(node: &Node, path: &str, body: &Value, id: u32) -> Reply {
    // An old node's answers follow the description of its own release.
    let api = node.api().undescribed();
    let reply = wait::soon("the outcome of a request is known", async || {
        let reply = send(&api, Method::POST, path, body.clone(), id).await;
        (reply.status < 500).then_some(reply)
    });
    let reply = reply.await;
    assert_eq!(reply.status, 200, "{}: {}", node.name(), reply.text);
    reply
}

async fn upgrade(node: &mut Node) {
    node.stop().await;
    node.set_program(node_program().as_ref());
    node.start();
    node.ready().await;
}

/// Transfers the leadership of the first cell to the voter with index `at`.
async fn make_leader(cells: &Cells, at: usize) {
    let id = Cells::voter_id(0, at);
    let transfer = ["voters", "transfer", &id, "--cluster-secret", Cells::SECRET];
    wait::soon("the chosen voter leads", async || {
        let leader = cells.leader(0).await;
        if leader != at {
            cells.voters[0][leader]
                .command(cells.directory(), &transfer)
                .await;
        }
        (leader == at).then_some(())
    })
    .await;
}

/// Adds readers without bookmarks at these nodes, once they know that the database with this UUID is `global`.
async fn read_globally(workload: &mut Workload, uuid: &str, nodes: &[&Node]) {
    let path = format!("/tidemark/v1/status?reads_of={uuid}");
    for node in nodes {
        wait::soon("the node knows the setting", async || {
            let status = node.api().get(&path).await.ok()?;
            (status.json["result"]["reads"] == "global").then_some(())
        })
        .await;
    }
    workload.add_plain_readers(nodes.iter().copied());
}
