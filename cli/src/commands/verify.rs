//! `tidemark verify` checks that several nodes have identical copies of all databases.
//!
//! 1. Every node reports the position of each of its databases. A position includes the checksum of the content, so two copies
//!    with the same sequence number and different checksums have diverged.
//! 2. Once all copies of a database claim one position, every node reads its pages and computes the checksum anew: a position is
//!    only what the node believes.
//! 3. A database that is written to moves meanwhile, so these steps repeat until the deadline.
//!
//! With `--data`, the command checks the files of a stopped node instead: see `offline`.
//!
//! The primary is included if the given nodes know it.

mod copies;
mod offline;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use tidemark_client::{Client, NodeStatus, ReplicationMode, Role};
use tidemark_engine::Depth;
use tidemark_host::Deadline;
use tidemark_protocol::{DatabaseId, NodeId};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::copies::{Copy, Verdict, all_at_one_position, judge};
pub(crate) use self::offline::Unread;
use crate::access::{Access, Nodes, TokenArgs};
use crate::output::{blank_table, fitted};
use crate::terminal::{self, note};

/// The pause before databases that do not agree yet are compared again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Time one node may take for one answer. Reading the pages of a large database takes long; a client waits for two minutes
/// at most.
const ANSWER_WAIT: Duration = Duration::from_secs(115);
/// How long one node may take to report its status.
const STATUS_WAIT: Duration = Duration::from_secs(5);
/// Name of the catalogue.
const CATALOGUE: &str = "catalogue";

/// What to verify.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Base URL of a node to compare; repeat it for more [default: the saved connection]
    #[arg(
        long = "url",
        env = "TIDEMARK_URL",
        value_name = "URL",
        value_delimiter = ',',
        help_heading = "Connection"
    )]
    urls: Vec<String>,

    /// Data directory of a node that does not run: look at its files instead
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,

    /// Have indexes compared with their tables, too (SQLite's integrity_check instead of quick_check)
    #[arg(long, requires = "data")]
    full: bool,

    /// Of a replica, set damaged copies aside; of a voter, mark them to be fetched, if another voter has them (the
    /// token is shown to that). Never touches a log
    #[arg(long, requires = "data")]
    repair: bool,

    #[command(flatten)]
    token: TokenArgs,

    /// How long copies that lag may take to catch up
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = humantime::parse_duration)]
    deadline: Duration,
}

/// Compares the nodes. An error if any copy differs, is not intact, or stays behind.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let deadline = Deadline::after(args.deadline);
    if let Some(directory) = &args.data {
        let options = offline::Options {
            directory,
            depth: if args.full { Depth::Full } else { Depth::Quick },
            repair: args.repair,
            access: args.token.access()?,
        };
        return offline::run(options).await;
    }
    let Nodes { urls, access } = args.token.nodes(&args.urls)?;
    let mut nodes = Vec::new();
    for url in &urls {
        nodes.push(Node::reach(url, &access).await?);
    }
    add_primary(&mut nodes, &access).await;

    let mut databases = list(&nodes).await;
    loop {
        let open = databases
            .values_mut()
            .filter(|database| database.verdict == Verdict::Open);
        let is_last_round = deadline.has_passed();
        // A node that timed out is not asked again in this round.
        let mut late = vec![false; nodes.len()];
        for database in open {
            database.inspect(&nodes, is_last_round, &mut late).await;
        }
        let all_judged = databases
            .values()
            .all(|database| database.verdict != Verdict::Open);
        if all_judged || is_last_round {
            break;
        }
        sleep(RETRY_PAUSE).await;
        for node in &mut nodes {
            node.refresh().await;
        }
        let fresh = list(&nodes).await;
        if nodes.iter().all(|node| node.silent.is_none()) {
            // Forget the databases that were deleted meanwhile.
            databases
                .retain(|uuid, known| known.verdict != Verdict::Open || fresh.contains_key(uuid));
        }
        for (uuid, fresh) in fresh {
            match databases.get_mut(&uuid) {
                Some(known) if known.verdict == Verdict::Open => known.copies = fresh.copies,
                Some(_) => {}
                None => drop(databases.insert(uuid, fresh)),
            }
        }
    }
    report(&nodes, &databases)
}

/// A node under comparison.
struct Node {
    url: String,
    client: Client,
    status: NodeStatus,
    /// Why the last refresh of the status failed.
    silent: Option<String>,
}

impl Node {
    async fn reach(url: &str, access: &Access) -> anyhow::Result<Self> {
        // The client must not be the first to give up.
        let builder = access.client(url).deadline(ANSWER_WAIT + STATUS_WAIT);
        let client = builder.build()?;
        let status = ask_status(&client)
            .await
            .with_context(|| format!("ask '{url}'"))?;
        Ok(Self {
            url: url.to_owned(),
            client,
            status,
            silent: None,
        })
    }

    async fn refresh(&mut self) {
        match ask_status(&self.client).await {
            Ok(status) => {
                self.status = status;
                self.silent = None;
            }
            Err(error) => self.silent = Some(error.to_string()),
        }
    }

    fn id(&self) -> NodeId {
        self.status.node
    }

    fn title(&self) -> String {
        let NodeStatus {
            node,
            region,
            leading,
            role,
            ..
        } = &self.status;
        let part = match (role, leading) {
            (Role::Primary, true) => "primary",
            (Role::Primary, false) => "follower",
            (Role::Replica, _) => "replica",
        };
        format!("{region} {part} {node}")
    }
}

/// Fails soon if a node is down. The client alone would retry for as long as a verification may take.
async fn ask_status(client: &Client) -> anyhow::Result<NodeStatus> {
    let status = timeout(STATUS_WAIT, client.node_status()).await;
    Ok(status.context("no answer")??)
}

/// Adds the primary that the nodes know of, unless it is among them or cannot be reached from here.
async fn add_primary(nodes: &mut Vec<Node>, access: &Access) {
    if nodes.iter().any(|node| node.status.leading) {
        return;
    }
    let Some(url) = nodes
        .iter()
        .find_map(|node| node.status.primary_url.clone())
    else {
        return;
    };
    match Node::reach(&url, access).await {
        Ok(primary) if nodes.iter().all(|node| node.id() != primary.id()) => nodes.push(primary),
        Ok(_) => {}
        Err(error) => note!("the primary is left out: {error:#}"),
    }
}

/// Returns the name by which nodes are asked for a database. That is its UUID, since a user's database may be called `catalogue`.
fn name_to_ask(id: DatabaseId) -> String {
    match id {
        DatabaseId::CATALOGUE => CATALOGUE.to_owned(),
        other => other.to_string(),
    }
}

/// A database on all nodes.
struct Database {
    id: DatabaseId,
    /// What to call it in the report.
    name: String,
    /// In the order of the nodes.
    copies: Vec<Copy>,
    verdict: Verdict,
}

/// All databases that any node has, as the nodes' statuses show them.
async fn list(nodes: &[Node]) -> BTreeMap<DatabaseId, Database> {
    let mut databases = BTreeMap::new();
    for (index, node) in nodes.iter().enumerate() {
        for status in &node.status.databases {
            let database = databases.entry(status.uuid).or_insert_with(|| Database {
                id: status.uuid,
                name: match status.uuid {
                    DatabaseId::CATALOGUE => CATALOGUE.to_owned(),
                    _ => status.name.clone(),
                },
                copies: vec![Copy::Missing; nodes.len()],
                verdict: Verdict::Open,
            });
            if database.name.is_empty() {
                database.name.clone_from(&status.name);
            }
            database.copies[index] = match (&status.damaged, &node.silent) {
                (_, Some(reason)) => Copy::Unread(reason.clone()),
                (Some(reason), None) => Copy::Damaged(reason.clone()),
                (None, None) => Copy::Claimed(status.position),
            };
        }
    }
    let leader = nodes.iter().position(|node| node.status.leading);
    databases.retain(|_, database| !database.is_deleted(leader));
    for (uuid, database) in &mut databases {
        if database.copies.contains(&Copy::Missing) && !replicated(nodes, *uuid).await {
            for (copy, node) in database.copies.iter_mut().zip(nodes) {
                if *copy == Copy::Missing && node.status.role == Role::Replica {
                    *copy = Copy::Elsewhere;
                }
            }
        }
    }
    databases
}

/// Whether replicas hold a database. This is assumed unless a voter says otherwise.
async fn replicated(nodes: &[Node], database: DatabaseId) -> bool {
    let Some(node) = nodes.iter().find(|node| node.status.role == Role::Primary) else {
        return true;
    };
    match node.client.describe_database(&database.to_string()).await {
        Ok(info) => info
            .read_replication
            .is_none_or(|replication| replication.mode == ReplicationMode::Auto),
        Err(_) => true,
    }
}

impl Database {
    /// Whether no node has a name for it, and the leader has no copy. A follower that replays its log after a restart makes
    /// the files of deleted databases again, until it reaches their deletion.
    fn is_deleted(&self, leader: Option<usize>) -> bool {
        self.name.is_empty() && leader.is_some_and(|leader| self.copies[leader] == Copy::Missing)
    }

    /// Makes the nodes read their pages, if that can decide the verdict or this is the last round.
    async fn inspect(&mut self, nodes: &[Node], is_last_round: bool, late: &mut [bool]) {
        self.verdict = judge(&self.copies);
        if self.verdict == Verdict::Open && (all_at_one_position(&self.copies) || is_last_round) {
            let mut reading = JoinSet::new();
            for (index, node) in nodes.iter().enumerate() {
                if self.copies[index].position().is_none() {
                    continue;
                }
                if late[index] {
                    self.copies[index] = Copy::Unread("no answer in time before".to_owned());
                    continue;
                }
                let (client, name) = (node.client.clone(), name_to_ask(self.id));
                reading.spawn(async move {
                    let asked = timeout(ANSWER_WAIT, client.verify_database(&name)).await;
                    (index, asked)
                });
            }
            while let Some(done) = reading.join_next().await {
                // Reading does not panic and is not cancelled; if it was, the copy stays unread.
                let Ok((index, found)) = done else { continue };
                self.copies[index] = match found {
                    Ok(Ok(verification)) => Copy::Verified(verification),
                    Ok(Err(error)) => Copy::Unread(error.to_string()),
                    Err(_elapsed) => {
                        late[index] = true;
                        Copy::Unread("no answer in time".to_owned())
                    }
                };
            }
            self.verdict = judge(&self.copies);
        }
    }
}

fn report(nodes: &[Node], databases: &BTreeMap<DatabaseId, Database>) -> anyhow::Result<()> {
    let mut table = blank_table();
    table.set_header(["database", "node", "position", "checksum", "intact"]);
    for database in databases.values() {
        for (node, copy) in nodes.iter().zip(&database.copies) {
            let (checksum, intact) = match copy {
                Copy::Verified(found) => (
                    found.computed.to_string(),
                    if found.intact { "yes" } else { "NO" }.to_owned(),
                ),
                Copy::Claimed(position) => {
                    (format!("{} (claimed)", position.checksum), String::new())
                }
                Copy::Missing => (String::new(), "missing".to_owned()),
                Copy::Elsewhere => (String::new(), "not replicated".to_owned()),
                Copy::Damaged(reason) => (String::new(), format!("damaged: {reason}")),
                Copy::Unread(reason) => (String::new(), reason.clone()),
            };
            let position = copy.position().map_or(String::new(), |position| {
                format!("{}.{}", position.epoch, position.seq)
            });
            table.add_row([
                database.name.clone(),
                node.title(),
                position,
                checksum,
                intact,
            ]);
        }
    }
    let mut out = terminal::stdout();
    writeln!(out, "{}", fitted(table))?;

    let named = |verdict: Verdict| -> Vec<&str> {
        let databases = databases
            .values()
            .filter(|database| database.verdict == verdict);
        databases.map(|database| database.name.as_str()).collect()
    };
    let (differ, open) = (named(Verdict::Differ), named(Verdict::Open));
    if !differ.is_empty() {
        bail!("copies differ or are not intact: {}", differ.join(", "));
    }
    if !open.is_empty() {
        bail!(
            "copies did not agree within the deadline: {}",
            open.join(", ")
        );
    }
    let urls: Vec<&str> = nodes.iter().map(|node| node.url.as_str()).collect();
    writeln!(
        out,
        "all copies agree: {} databases on {}",
        databases.len(),
        urls.join(", ")
    )?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_nameless_database_that_the_leader_lacks_is_deleted() {
        let named = |name: &str| Database {
            id: DatabaseId::CATALOGUE,
            name: name.to_owned(),
            copies: vec![Copy::Missing, Copy::Unread("not found".to_owned())],
            verdict: Verdict::Open,
        };
        assert!(named("").is_deleted(Some(0)));
        assert!(!named("").is_deleted(Some(1)));
        assert!(!named("").is_deleted(None));
        assert!(!named("shop").is_deleted(Some(0)));
    }
}
