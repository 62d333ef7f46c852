//! A new replica of a large, busy database, behind a narrow link that keeps breaking.

use std::cell::Cell;
use std::num::{NonZeroU32, NonZeroU64};
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use tidemark_deploy::Relay;
use tidemark_tests::{Cluster, Place, wait};

use crate::large::{Large, NAME, caught_up, patient_client, position};
use crate::server::node_program;

/// The replica counts as caught up once its lag is at most this.
const LAG_MAX: Duration = Duration::from_millis(500);
/// The limit on writes in flight.
const WRITES_MAX: usize = 64;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Size of the database.
    #[arg(long, default_value = "1024")]
    mib: u64,
    /// Megabits per second of the link.
    #[arg(long, default_value = "100")]
    megabits: u64,
    /// Updates of a random row per second.
    #[arg(long, default_value = "1000")]
    rate: NonZeroU32,
    /// Seconds after which all connections of the link are closed, again and again.
    #[arg(long, default_value = "20")]
    cut_every: u64,
    /// Seconds after which the benchmark fails.
    #[arg(long, default_value = "300")]
    limit: u64,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let mut place = Place::near("WEUR");
    place.link.bytes_per_second = NonZeroU64::new(args.megabits * 1_000_000 / 8);
    let mut cluster = Cluster::start(&node_program()?, &[place]).await;
    cluster.replicas[0].kill();
    cluster.replicas[0].lose_disk();
    let large = Large::fill(&cluster.primary, args.mib << 20).await?;
    let replica = patient_client(&cluster.replicas[0])?;

    println!(
        "| the replica | s | MiB sent to it | MiB from it | writes/s |\n| --- | --- | --- | --- | --- |"
    );
    let (begun, writes) = (Instant::now(), Cell::new(0_u32));
    cluster.replicas[0].start();
    let write = async |number: u32| {
        let due = begun + Duration::from_secs(number.into()) / args.rate.get();
        tokio::time::sleep_until(due.into()).await;
        large.update().await.map(|()| writes.set(writes.get() + 1))
    };
    let load = stream::iter(0..).map(&write).buffer_unordered(WRITES_MAX);
    let follows = async || loop {
        let newest = position(&large.client, NAME).await?;
        tokio::time::sleep(LAG_MAX).await;
        if position(&replica, NAME)
            .await?
            .zip(newest)
            .is_some_and(|(at, newest)| at.reached(&newest))
        {
            return anyhow::Ok(());
        }
    };
    let watch = async {
        let (mut to, mut from) = (0, 0);
        loop {
            let followed =
                tokio::time::timeout(Duration::from_secs(args.cut_every), follows()).await;
            let followed = followed.ok().transpose()?.is_some();
            let traffic = cluster.links[0].traffic();
            to += traffic.bytes_from_target;
            from += traffic.bytes_to_target;
            let what = if followed { "follows" } else { "is cut off" };
            let seconds = begun.elapsed().as_secs_f64();
            println!(
                "| {what} | {seconds:.1} | {} | {} | {:.0} |",
                to >> 20,
                from >> 20,
                f64::from(writes.get()) / seconds
            );
            if followed {
                return Ok(());
            }
            anyhow::ensure!(
                seconds < args.limit as f64,
                "the replica does not follow after {seconds:.0} s"
            );
            // A relay's own cut only delays bytes. Dropping it closes its connections.
            let address = cluster.links.remove(0).address();
            let start = async || {
                Relay::start(address, cluster.primary.address(), place.link, 0)
                    .await
                    .ok()
            };
            let relay = wait::soon("the relay listens again", start).await;
            cluster.links.push(relay);
        }
    };
    tokio::select! {
        written = load.try_collect::<()>() => written?,
        watched = watch => watched?,
    }
    caught_up(&large.client, &replica, NAME).await?;
    let verified = cluster.replicas[0].api().verify(NAME).await;
    anyhow::ensure!(verified.intact, "the replica's copy is damaged");
    Ok(())
}
