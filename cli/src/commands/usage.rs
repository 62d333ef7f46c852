//! `tidemark usage collect` copies every node's usage counters into an ordinary database.
//!
//! Daily counters only grow, and each upsert keeps the larger value. So it is safe to repeat, interrupt or overlap runs.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use jiff::civil::Date;
use serde::Deserialize;
use serde_json::{Value, json};
use tidemark_client::{Client, Database, FailureKind, MatchedDatabase, NodeClient, UsageOfDay};
use tidemark_host::{SystemClock, timestamp};
use tidemark_protocol::env::Clock as _;
use tidemark_server::config::HexNodeId;

use super::every_node::{EveryNode, Node};
use super::matching::{Matching, MatchingArgs};
use crate::access::NodeArgs;
use crate::output::counted;
use crate::progress::with_spinner;
use crate::terminal::{self, note};

pub(crate) const DATABASE_DEFAULT: &str = "usage";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of rows inserted per request.
const ROWS_PER_BATCH: usize = 2000;

const SCHEMA: &str = "\
CREATE TABLE IF NOT EXISTS usage(
  day TEXT NOT NULL, uuid TEXT NOT NULL, node TEXT NOT NULL, region TEXT NOT NULL, name TEXT NOT NULL,
  reads INTEGER NOT NULL, writes INTEGER NOT NULL, failures INTEGER NOT NULL,
  rows_read INTEGER NOT NULL, rows_written INTEGER NOT NULL, bytes_sent INTEGER NOT NULL, sql_us INTEGER NOT NULL,
  PRIMARY KEY(day, uuid, node, region)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS usage_by_uuid ON usage(uuid, day);
CREATE TABLE IF NOT EXISTS sizes(
  day TEXT NOT NULL, uuid TEXT NOT NULL, name TEXT NOT NULL, bytes INTEGER NOT NULL,
  PRIMARY KEY(day, uuid)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS nodes(node TEXT PRIMARY KEY NOT NULL, region TEXT NOT NULL, url TEXT, collected_at TEXT NOT NULL)";
const ADD_USAGE: &str = "\
INSERT INTO usage SELECT value ->> 0, value ->> 1, value ->> 2, value ->> 3, value ->> 4, value ->> 5, value ->> 6, value ->> 7,
  value ->> 8, value ->> 9, value ->> 10, value ->> 11 FROM json_each(?) WHERE true
ON CONFLICT DO UPDATE SET reads = max(reads, excluded.reads), writes = max(writes, excluded.writes),
  failures = max(failures, excluded.failures), rows_read = max(rows_read, excluded.rows_read),
  rows_written = max(rows_written, excluded.rows_written), bytes_sent = max(bytes_sent, excluded.bytes_sent),
  sql_us = max(sql_us, excluded.sql_us)";
const LAST_DAY: &str =
    "SELECT day FROM usage WHERE node = ? AND day <= ? ORDER BY day DESC LIMIT 1";
const ADD_SIZES: &str = "INSERT OR REPLACE INTO sizes SELECT value ->> 0, value ->> 1, value ->> 2, value ->> 3 FROM json_each(?)";

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Copy every node's counts, and the size of every database, into a database
    Collect(CollectArgs),
}

#[derive(clap::Args, Debug)]
struct CollectArgs {
    /// The database to fill. It is created if it does not exist
    #[arg(long, value_name = "DATABASE", default_value = DATABASE_DEFAULT)]
    into: String,
    /// Leave out the sizes. Measuring them opens every database
    #[arg(long)]
    no_sizes: bool,
    /// Stop asking this node, which has left for good and whose disk is erased; may be given several times
    #[arg(long, value_name = "NODE")]
    forget: Vec<HexNodeId>,
    #[command(flatten)]
    nodes: NodeArgs,
    #[command(flatten)]
    matching: MatchingArgs,
}

/// A row of the table `nodes`.
#[derive(Deserialize)]
struct KnownNode {
    node: String,
    region: String,
    url: Option<String>,
    collected_at: String,
}

#[derive(Deserialize)]
struct LastDay {
    day: String,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let Command::Collect(args) = args.command;
    let client = args.nodes.client(RESPONSE_TIMEOUT)?;
    let all = with_spinner("listing the nodes", EveryNode::find(&args.nodes)).await?;
    let database = with_spinner("connecting", prepare(&client, &all, &args)).await?;
    let known = database
        .prepare("SELECT * FROM nodes")
        .all::<KnownNode>()
        .await?
        .rows;

    // Include the nodes of earlier runs: a disconnected replica is not in the cluster map, but may still have counts.
    let earlier = known.iter().map(|it| Node {
        id: it.node.clone(),
        region: it.region.clone(),
        url: it.url.clone(),
    });
    // Pass `false` to ignore replicas of releases before 0.3.0, which count no usage.
    let ((absent, mut problems), mut collected) = (all.offline_replicas(false).await, 0);
    let nodes = earlier.chain(absent).chain(all.nodes());
    let nodes = BTreeMap::from_iter(nodes.map(|it| (it.id.clone(), it)));
    for node in nodes.values() {
        let last = known
            .iter()
            .find(|it| it.node == node.id)
            .map(|it| &*it.collected_at);
        match with_spinner("collecting", collect(&all, node, last, &database)).await {
            Ok(()) => collected += 1,
            Err(error) if all.is_on_map(&node.id) => problems.push(format!("{node}: {error:#}")),
            Err(error) => problems.push(format!(
                "{node} is not connected: {error:#}. If it has left for good, erase its disk, because `db erase` will no longer ask it, and add --forget {}",
                node.id
            )),
        }
    }
    let mut summary = format!(
        "{} has the usage of {}",
        args.into,
        counted(collected, "node")
    );
    if !args.no_sizes {
        let (measured, missed) = add_sizes(&client, &args.matching, &database).await?;
        summary += &format!(" and the sizes of {}", counted(measured, "database"));
        problems.extend(missed);
    }
    writeln!(terminal::stdout(), "{summary}")?;
    problems.iter().for_each(|problem| note!("{problem}"));
    ensure!(
        problems.is_empty(),
        "the usage is not complete: run this again when all nodes answer"
    );
    Ok(())
}

/// Creates the usage database and its tables, and removes the nodes that `--forget` names.
async fn prepare(client: &Client, all: &EveryNode, args: &CollectArgs) -> anyhow::Result<Database> {
    let found = match client.describe_database(&args.into).await {
        Err(error) if error.kind() == Some(FailureKind::NoDatabase) => {
            client.create_database(&args.into).await
        }
        found => found,
    };
    let database = client.database(
        found
            .with_context(|| format!("find or create the database {}", args.into))?
            .uuid,
    );
    database
        .exec(SCHEMA)
        .unread()
        .await
        .with_context(|| format!("create the tables in {}", args.into))?;
    for &HexNodeId(node) in &args.forget {
        let was_known = all.forget(node).await?;
        let forgotten = database
            .prepare("DELETE FROM nodes WHERE node = ?")
            .bind(node.to_string())
            .run()
            .await?;
        if !was_known && forgotten.meta.changes == 0 {
            note!("warning: --forget {node} names no node that the cluster knows");
        }
    }
    Ok(database)
}

/// Copies a node's daily usage counters into `database`. `last` is the time of the previous complete run. To allow for clock skew,
/// copying resumes at the newest stored day that is earlier than the day of `last`.
async fn collect(
    all: &EveryNode,
    node: &Node,
    last: Option<&str>,
    database: &Database,
) -> anyhow::Result<()> {
    let began = timestamp(SystemClock.unix_ms());
    let day_before = last.and_then(|time| time.get(..10)?.parse::<Date>().ok()?.yesterday().ok());
    let last_day = database
        .prepare(LAST_DAY)
        .bind(&*node.id)
        .bind(day_before.map(|day| day.to_string()));
    let mut since = last_day.all::<LastDay>().await?.rows.pop().map(|it| it.day);
    loop {
        let request = async |client: &NodeClient| client.usage(since.as_deref()).await;
        let usage = all.ask(node, request, |it: &UsageOfDay| &it.node).await?;
        let rows = usage.databases.iter().flat_map(|of| {
            of.regions.iter().map(|(region, used)| {
                json!([
                    usage.day,
                    of.uuid,
                    usage.node,
                    region,
                    of.name,
                    used.reads,
                    used.writes,
                    used.failures,
                    used.rows_read,
                    used.rows_written,
                    used.bytes_sent,
                    used.sql_us
                ])
            })
        });
        insert(database, ADD_USAGE, &Vec::from_iter(rows)).await?;
        since = usage.next_day;
        if since.is_none() {
            break;
        }
    }
    let note = database.prepare("INSERT OR REPLACE INTO nodes VALUES (?, ?, ?, ?)");
    note.bind(&*node.id)
        .bind(&*node.region)
        .bind(node.url.clone())
        .bind(began)
        .run()
        .await?;
    Ok(())
}

/// Records today's size of every database. Returns how many were measured, and a message that lists the others.
async fn add_sizes(
    client: &Client,
    args: &MatchingArgs,
    database: &Database,
) -> anyhow::Result<(u64, Option<String>)> {
    let matching = Matching::list(client, "*".parse()?, args).await?;
    let measure = async |it: &MatchedDatabase| {
        Ok(client
            .describe_database(&it.uuid.to_string())
            .await?
            .file_size)
    };
    let outcomes = matching
        .each(&matching.databases, "measuring", usize::MAX, measure)
        .await;
    let now = timestamp(SystemClock.unix_ms());
    let rows = Vec::from_iter(
        outcomes
            .done()
            .map(|(it, bytes)| json!([now[..10], it.uuid, it.name, bytes])),
    );
    insert(database, ADD_SIZES, &rows).await?;
    let missed = (outcomes.count_left() > 0).then(|| {
        format!(
            "sizes are missing:\n{}",
            outcomes.describe_unfinished().trim_end()
        )
    });
    Ok((rows.len() as u64, missed))
}

async fn insert(database: &Database, sql: &str, rows: &[Value]) -> anyhow::Result<()> {
    for some in rows.chunks(ROWS_PER_BATCH) {
        database
            .prepare(sql)
            .bind(serde_json::to_string(some)?)
            .run()
            .await
            .context("store the usage")?;
    }
    Ok(())
}
