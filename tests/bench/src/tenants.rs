//! Many tenants are written and read by nodes whose memory the kernel bounds.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use tidemark_client::Client;
use tidemark_tests::{Bound, Cell, Confined, Layout, Node};

use crate::server::{node_program, peak_mib};
use crate::table::Table;

const AT_ONCE: usize = 16;
const ROW_BYTES: u64 = 1000;
/// The client repeats a refused request for this long.
const PATIENCE: Duration = Duration::from_secs(120);

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Databases.
    #[arg(long, default_value = "2000")]
    tenants: usize,
    /// Rows of 1,000 random bytes in each.
    #[arg(long, default_value = "3000")]
    rows: u64,
    /// Memory of each node. Bounding it needs root.
    #[arg(long, default_value = "512")]
    mib: u64,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let confined = Confined::new(&node_program()?, Bound::Memory(args.mib << 20));
    let confined = confined.context("bound the memory of a process")?;
    let layout = Layout {
        voters: 1,
        ..Layout::default()
    };
    let mut cell = Cell::of(&confined.program(), layout).await;
    let (voter, replica) = (&cell.voters[0], &cell.replicas[0]);
    let mut table = Table::begin("what | databases/s | most memory so far, MiB: voter | replica");
    let measure = async |work: &dyn Fn(usize) -> Work| {
        let began = Instant::now();
        let all = stream::iter(0..args.tenants).map(work);
        all.buffer_unordered(AT_ONCE).try_collect::<()>().await?;
        let rate = args.tenants as f64 / began.elapsed().as_secs_f64();
        Ok(format!(
            "{rate:.0} | {:.0} | {:.0}",
            peak_mib(voter.pid())?,
            peak_mib(replica.pid())?
        ))
    };
    let client = |node: &Node| Client::builder(node.url()).deadline(PATIENCE).build();
    let writer = client(voter)?;
    let write = |tenant| -> Work { Box::pin(fill(writer.clone(), tenant, args.rows)) };
    table.line("created and filled", measure(&write)).await;
    for (line, node) in [
        ("read at the voter", voter),
        ("read at the replica", replica),
    ] {
        let reader = client(node)?;
        let read = |tenant| -> Work { Box::pin(read(reader.clone(), tenant, args.rows)) };
        table.line(line, measure(&read)).await;
    }
    for node in cell.nodes_mut() {
        ensure!(node.ended().is_none(), "{} has ended", node.name());
    }
    table.end()
}

type Work = futures_util::future::LocalBoxFuture<'static, anyhow::Result<()>>;

async fn fill(client: Client, tenant: usize, rows: u64) -> anyhow::Result<()> {
    let name = format!("tenant-{tenant}");
    client.create_database(&name).await?;
    let sql = format!(
        "CREATE TABLE t AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) \
         SELECT randomblob({ROW_BYTES}) AS v FROM n"
    );
    client.database(name).exec(sql).await?;
    Ok(())
}

/// Reads every row from the node's own copy, once the node has it.
async fn read(client: Client, tenant: usize, rows: u64) -> anyhow::Result<()> {
    let database = client.database(format!("tenant-{tenant}"));
    let session = database.session(tidemark_client::SessionStart::Primary);
    session.prepare("SELECT 1").run().await?;
    let sum = session.prepare("SELECT sum(length(hex(v))) / 2 FROM t");
    let bytes = sum
        .on_miss(tidemark_client::OnMiss::Error)
        .first::<u64>()
        .await?;
    ensure!(
        bytes == Some(rows * ROW_BYTES),
        "tenant {tenant} has {bytes:?} bytes"
    );
    Ok(())
}
