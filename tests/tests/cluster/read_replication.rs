//! Read replication is disabled and enabled with D1's PATCH, while a session keeps running.
//!
//! Replicas must keep no files of an unreplicated database, and their clients must notice only the extra latency.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::Method;
use serde_json::json;
use tidemark_tests::{Api, Cluster, Node, Place, wait};

use crate::node_program;

const NAME: &str = "shop";
/// The one-way delay to the farther replica.
const FAR: Duration = Duration::from_millis(10);
/// The number of reads that show that the session makes progress.
const STEPS: usize = 30;

/// A session that writes at one replica and reads at the other, in turn.
struct Shopper {
    stop: Arc<AtomicBool>,
    /// Regions of the replicas that answered reads themselves, `None` where the primary did.
    reads: Arc<Mutex<Vec<Option<String>>>>,
    task: tokio::task::JoinHandle<u64>,
}

impl Shopper {
    fn start(replicas: [Api; 2]) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let reads = Arc::new(Mutex::new(Vec::new()));
        let task = tokio::spawn(shop(replicas, Arc::clone(&stop), Arc::clone(&reads)));
        Self { stop, reads, task }
    }

    /// Waits for `more` reads, and returns which region's replica served each.
    async fn next(&self, more: usize) -> Vec<Option<String>> {
        let before = self.reads.lock().len();
        wait::soon("the session goes on", async || {
            assert!(!self.task.is_finished(), "a request of the session failed");
            (self.reads.lock().len() >= before + more).then_some(())
        })
        .await;
        self.reads.lock()[before..].to_vec()
    }

    /// Waits until both replicas serve reads locally.
    async fn until_both_answer(&self) {
        wait::soon("both replicas answer by themselves", async || {
            let latest = self.next(2).await;
            latest.iter().all(Option::is_some).then_some(())
        })
        .await;
    }

    /// Ends the session; returns how many rows it wrote.
    async fn stop(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.expect("no request of the session fails")
    }
}

/// Panics if a request fails, or does not see what the session has written.
async fn shop(
    replicas: [Api; 2],
    stop: Arc<AtomicBool>,
    reads: Arc<Mutex<Vec<Option<String>>>>,
) -> u64 {
    let mut bookmark = "first-unconstrained".to_owned();
    for n in 1.. {
        let [here, there] = [0, 1].map(|other| &replicas[(usize::from(n % 2 == 0) + other) % 2]);
        let insert = here.query(NAME, "INSERT INTO orders DEFAULT VALUES");
        bookmark = insert.bookmark(&bookmark).ok().await.bookmark();
        let count = there.query(NAME, "SELECT count(*) AS n FROM orders");
        let reply = count.bookmark(&bookmark).ok().await;
        assert_eq!(reply.rows()[0]["n"], n, "orders seen after {n} were made");
        assert!(reply.bookmark() >= bookmark, "the session went back");
        bookmark = reply.bookmark();
        let meta = reply.meta();
        let itself = meta["served_by_primary"] == false;
        let region = meta["served_by_region"].as_str().map(str::to_owned);
        let mut reads = reads.lock();
        reads.push(region.filter(|_| itself));
        if stop.load(Ordering::Relaxed) {
            return n;
        }
    }
    unreachable!("it counts for ever")
}

/// Asks `node` to switch read replication.
async fn switch(node: &Node, mode: &str) {
    let headers = [("content-type", "application/json")];
    let body = json!({ "read_replication": { "mode": mode } }).to_string();
    let reply = node
        .api()
        .send(Method::PATCH, &Api::path(NAME), &headers, body)
        .await
        .expect("the node answers");
    assert_eq!(reply.status, 200, "{}", reply.text);
    assert_eq!(reply.json["result"]["read_replication"]["mode"], mode);
}

fn directory(node: &Node, uuid: &str) -> PathBuf {
    let file = node.database_file(uuid);
    file.parent().expect("a file in a directory").to_owned()
}

async fn until_files(cluster: &Cluster, uuid: &str, there: bool) {
    for replica in &cluster.replicas {
        let what = if there { "has" } else { "has no" };
        let what = format!("{} {what} files of it", replica.name());
        wait::soon(&what, async || {
            (directory(replica, uuid).exists() == there).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replication_switched_off_and_on_drops_files_and_fetches_them_under_a_session() {
    let mut cluster = Cluster::start(
        node_program(),
        &[Place::near("WEUR"), Place::at("APAC", FAR)],
    )
    .await;
    let uuid = cluster.primary.api().create(NAME).await;
    let table = "CREATE TABLE orders (id INTEGER PRIMARY KEY)";
    cluster.primary.api().query(NAME, table).ok().await;
    cluster.settled(wait::SOON).await;
    let shopper = Shopper::start([0, 1].map(|at| cluster.replicas[at].api()));
    shopper.until_both_answer().await;

    for round in 0..3 {
        // The replica forwards this request to the primary.
        switch(&cluster.replicas[round % 2], "disabled").await;
        until_files(&cluster, &uuid, false).await;
        let reads = shopper.next(STEPS).await;
        // Skip the first read, which may have been in flight during the switch.
        assert_eq!(reads[1..], vec![None; reads.len() - 1], "who answered");
        for replica in &cluster.replicas {
            let status = replica.api().status().await.expect("a status");
            let listed = status.databases.iter().any(|d| d.uuid.to_string() == uuid);
            assert!(!listed, "{} still has a copy", replica.name());
            let path = Api::path(NAME);
            let shown = replica.api().get(&path).await.expect("the node answers");
            let mode = &shown.json["result"]["read_replication"]["mode"];
            assert_eq!(mode, "disabled", "on {}", replica.name());
        }
        assert!(directory(&cluster.primary, &uuid).exists());

        switch(&cluster.primary, "auto").await;
        if round > 0 {
            // Toggle again immediately, before any replica has dropped or fetched its copy.
            switch(&cluster.primary, "disabled").await;
            switch(&cluster.primary, "auto").await;
        }
        until_files(&cluster, &uuid, true).await;
        shopper.until_both_answer().await;
    }

    let orders = shopper.stop().await;
    cluster.verified(wait::SOON).await;
    for node in cluster.nodes() {
        let count = "SELECT count(*) AS n FROM orders";
        let reply = node.api().query(NAME, count);
        let reply = reply.bookmark("first-unconstrained").ok().await;
        assert_eq!(reply.rows()[0]["n"], orders, "on {}", node.name());
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_was_down_when_replication_was_switched_finds_out() {
    let mut cluster = Cluster::start(node_program(), &[Place::near("WEUR")]).await;
    let uuid = cluster.primary.api().create(NAME).await;
    let table = "CREATE TABLE orders (id INTEGER PRIMARY KEY)";
    cluster.primary.api().query(NAME, table).ok().await;
    cluster.settled(wait::SOON).await;

    cluster.replicas[0].kill();
    switch(&cluster.primary, "disabled").await;
    let insert = "INSERT INTO orders DEFAULT VALUES";
    let written = cluster.primary.api().query(NAME, insert).ok().await;
    cluster.replicas[0].start();
    cluster.replicas[0].ready().await;
    until_files(&cluster, &uuid, false).await;
    let count = "SELECT count(*) AS n FROM orders";
    let weur = cluster.replicas[0].api();
    let reply = weur.query(NAME, count).bookmark(&written.bookmark());
    let reply = reply.ok().await;
    assert_eq!(reply.rows()[0]["n"], 1);
    assert_eq!(reply.meta()["served_by_primary"], true);

    cluster.replicas[0].kill();
    switch(&cluster.primary, "auto").await;
    cluster.replicas[0].start();
    cluster.replicas[0].ready().await;
    until_files(&cluster, &uuid, true).await;
    cluster.verified(wait::SOON).await;
    cluster.stop().await;
}
