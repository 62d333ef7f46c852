//! What replicas cost the leader: two alone, many under those two as parents, and all of them without parents.

use std::num::{NonZeroU32, NonZeroUsize};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use tidemark_client::Client;
use tidemark_tests::{Cells, Node, wait};

use crate::cell::fill;
use crate::median::median;
use crate::server::{cpu_seconds, node_program};

const ROWS: u64 = 5_000;
const PARENTS: usize = 2;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Replicas beside the two parents.
    #[arg(long, default_value = "16")]
    children: usize,
    /// Updates of a random row per second.
    #[arg(long, default_value = "100")]
    rate: NonZeroU32,
    /// Updates of each line in each round.
    #[arg(long, default_value = "600")]
    updates: NonZeroU32,
    /// Rounds, of which the median is shown.
    #[arg(long, default_value = "3")]
    rounds: NonZeroUsize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Children {
    Stopped,
    AtParents,
    AtLeader,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let mut cluster = Cells::start(&node_program()?, &[("ENAM", 1)]).await;
    fill(&cluster.voters[0][0], ROWS).await?;
    for _ in 0..PARENTS {
        cluster.add_replica("WEUR", 0, &[]).await;
    }
    let children = args.children;
    let mut lines = [
        (Children::Stopped, PARENTS.to_string(), Vec::new()),
        (
            Children::AtParents,
            format!("{children} under {PARENTS} parents"),
            Vec::new(),
        ),
        (
            Children::AtLeader,
            format!("{} without parents", PARENTS + children),
            Vec::new(),
        ),
    ];
    // Interleave the rounds, so that background noise affects all topologies equally.
    for _ in 0..args.rounds.get() {
        for (place, _, rounds) in &mut lines {
            arrange(&mut cluster, children, *place).await;
            let direct = if *place == Children::AtLeader {
                PARENTS + children
            } else {
                PARENTS
            };
            caught_up(&cluster, direct).await;
            rounds.push(round(&cluster.voters[0][0], &args).await?);
            caught_up(&cluster, direct).await;
        }
    }
    println!(
        "| replicas | updates/s | leader's CPU us/update | of the first line | bytes sent/update | of the first line |"
    );
    println!("|{}", " --- |".repeat(6));
    let [first_cpu, first_bytes] = [1, 2].map(|figure| median(&lines[0].2, figure));
    for (_, name, rounds) in &lines {
        let [rate, cpu, bytes] = [0, 1, 2].map(|figure| median(rounds, figure));
        println!(
            "| {name} | {rate:.0} | {cpu:.0} | {:.2} | {bytes:.0} | {:.2} |",
            cpu / first_cpu,
            bytes / first_bytes
        );
    }
    Ok(())
}

/// Restarts the children in their new place.
async fn arrange(cluster: &mut Cells, children: usize, place: Children) {
    for mut child in cluster.replicas.drain(PARENTS..) {
        child.kill();
    }
    let mut parents: Vec<_> = cluster.replicas.iter().map(Node::url).collect();
    for _ in 0..children {
        parents.rotate_left(1);
        match place {
            Children::Stopped => return,
            Children::AtParents => {
                cluster
                    .add_replica("EEUR", 0, &["--parent", &parents.join(",")])
                    .await
            }
            Children::AtLeader => cluster.add_replica("EEUR", 0, &[]).await,
        };
    }
}

/// Waits until every replica has the leader's states, and the leader itself feeds `direct` of them.
async fn caught_up(cluster: &Cells, direct: usize) {
    for replica in &cluster.replicas {
        wait::soon("a replica catches up", async || {
            let leader = cluster.voters[0][0].api().status().await.ok()?;
            let copies = replica.api().status().await.ok()?.databases;
            let has = |position| copies.iter().any(|copy| copy.position == position);
            let has_all = leader.databases.iter().all(|it| has(it.position));
            (has_all && leader.replicas.len() == direct).then_some(())
        })
        .await;
    }
}

/// Returns the rate, and the leader's microseconds and bytes for each update.
async fn round(leader: &Node, args: &Args) -> anyhow::Result<[f64; 3]> {
    let database = Client::builder(leader.url()).build()?.database("bench");
    let sent = async || {
        let sent = leader
            .api()
            .metric("tidemark_primary_sent_bytes_total")
            .await?;
        sent.context("the leader does not count the bytes that it sends")
    };
    let mut due = tokio::time::interval(Duration::from_secs(1) / args.rate.get());
    let (bytes, cpu, begun) = (sent().await?, cpu_seconds(leader.pid())?, Instant::now());
    for _ in 0..args.updates.get() {
        due.tick().await;
        let row = fastrand::u64(1..=ROWS);
        database
            .exec(format!(
                "UPDATE item SET value = value + 1 WHERE id = {row}"
            ))
            .await?;
    }
    let updates = f64::from(args.updates.get());
    Ok([
        updates / begun.elapsed().as_secs_f64(),
        (cpu_seconds(leader.pid())? - cpu) * 1e6 / updates,
        (sent().await? - bytes) / updates,
    ])
}
