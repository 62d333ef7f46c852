//! `tidemark verify` checks that several nodes have identical copies of all databases.
//!
//! 1. Every node reports each database's position: its sequence number and content checksum. Two copies with the same sequence number
//!    but different checksums have diverged.
//! 2. Once all copies report the same position, every node recomputes the checksum from its pages, to detect damage.
//! 3. Concurrent writes change the positions, so these steps repeat until the copies agree or the deadline passes.
//! 4. One node runs SQLite's integrity check on each database, to detect corruption that all copies share.
//!
//! The leader of every cell (Raft group) is always compared too. The command fails if a leader cannot be checked.
//!
//! With `--data`, the command checks the files of a stopped node instead: see [`tidemark_recovery::verify`].

mod cells;
mod copies;
mod integrity;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use tidemark_client::{CellId, Client, NodeStatus, ReplicationMode, Role};
use tidemark_engine::Depth;
use tidemark_host::Deadline;
use tidemark_host::DiskPath;
use tidemark_protocol::cluster::ClusterNode;
use tidemark_protocol::{DatabaseId, NodeId};
use tidemark_recovery::IntegrityReport;
use tidemark_recovery::verify::{self as offline, CATALOGUE, request_name};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::copies::{Copy, Verdict, all_at_one_position, compare_copies};
use self::integrity::Checker;
use crate::access::{Access, Nodes, TokenArgs, UrlArgs, url_help};
use crate::output::{blank_table, render_table};
use crate::terminal;

/// The pause before databases that do not agree yet are compared again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The timeout for a node to verify one database, which is slow if it is large. The client's limit is two minutes.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(115);
/// How long one node may take to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// What to verify.
#[derive(clap::Args, Debug)]
#[command(mut_arg("urls", url_help("Base URL of a node to compare; repeat it for more")))]
pub(crate) struct Args {
    #[command(flatten)]
    urls: UrlArgs,

    /// Data directory of a node that does not run: look at its files instead
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,

    /// File of the key of that directory, if it is encrypted
    #[arg(long, env = "TIDEMARK_DATA_KEY_FILE", value_name = "FILE")]
    data_key_file: Option<PathBuf>,

    /// Only compare checksums, and leave out SQLite's integrity check, which finds corruption that all copies share
    #[arg(long, conflicts_with = "full")]
    checksums_only: bool,

    /// Have indexes compared with their tables, too. This is the default
    #[arg(long)]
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

/// Compares the nodes. An error if any copy differs, is not intact, or stays behind, if a database is corrupt, or if a leader or
/// an integrity check was left out.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let deadline = Deadline::after(args.deadline);
    if let Some(directory) = &args.data {
        let options = offline::Options {
            directory: &offline::unlock(
                &DiskPath::system(directory),
                args.data_key_file.as_deref(),
            )?,
            depth: if args.checksums_only {
                Depth::Checksums
            } else {
                Depth::Full
            },
            repair: args.repair,
            output: terminal::OUTPUT,
        };
        let access = args.token.access()?;
        return offline::run(options, &|url| access.client(url), report::print).await;
    }
    let Nodes { urls, access } = args.token.refresh_nodes(&args.urls).await?;
    let mut nodes = Vec::new();
    for url in &urls {
        nodes.push(Node::connect(url, &access).await?);
    }
    let map = cells::map(&nodes, &access).await;
    let mut left_out = Vec::new();
    match &map {
        Ok(map) if !map.cells.is_empty() => {
            left_out = cells::assign(&mut nodes, map, &access).await?;
        }
        Ok(map) => {
            if let Err(error) = add_leader(&mut nodes, &map.nodes, &access).await {
                left_out.push(format!(
                    "the leader: {error:#}. Name it with --url, or try again when there is one"
                ));
            }
        }
        Err(error) => left_out.push(format!("the other cells, if there are any: {error:#}")),
    }

    let mut databases = list(&nodes).await;
    loop {
        let open = databases
            .values_mut()
            .filter(|database| database.verdict == Verdict::Undecided);
        let is_last_round = deadline.has_passed();
        // A node that timed out is not asked again in this round.
        let mut timed_out = vec![false; nodes.len()];
        for database in open {
            database
                .inspect(&nodes, is_last_round, &mut timed_out)
                .await;
        }
        let all_judged = databases
            .values()
            .all(|database| database.verdict != Verdict::Undecided);
        if all_judged || is_last_round {
            break;
        }
        sleep(RETRY_PAUSE).await;
        for node in &mut nodes {
            node.refresh().await;
        }
        let fresh = list(&nodes).await;
        if nodes.iter().all(|node| node.status_error.is_none()) {
            // Forget the databases that were deleted meanwhile.
            databases.retain(|uuid, known| {
                known.verdict != Verdict::Undecided || fresh.contains_key(uuid)
            });
        }
        for (uuid, fresh) in fresh {
            match databases.get_mut(&uuid) {
                Some(known) if known.verdict == Verdict::Undecided => known.copies = fresh.copies,
                Some(_) => {}
                None => drop(databases.insert(uuid, fresh)),
            }
        }
    }
    let mut others = map.map(|map| map.nodes).unwrap_or_default();
    others.retain(|other| nodes.iter().all(|node| node.id() != other.node));
    print_copies(&nodes, &databases, &left_out, &others)?;
    let mut checked = IntegrityReport::default();
    if !args.checksums_only {
        let mut checker = Checker::new(&nodes);
        for database in databases.values() {
            if let Some(integrity) = checker.check(database).await {
                checked.add(&database.name, &integrity, terminal::OUTPUT)?;
            }
        }
    }
    match (judge_copies(&databases, &left_out), checked.summary()) {
        (Ok(()), None) => print_agreement(&nodes, databases.len(), args.checksums_only),
        (Ok(()), Some(summary)) => bail!("the copies are identical, but {summary}"),
        (Err(error), Some(summary)) => bail!("{error}. Also, {summary}"),
        (Err(error), None) => Err(error),
    }
}

/// A node under comparison.
struct Node {
    url: String,
    client: Client,
    status: NodeStatus,
    /// The reason why the last refresh of the status failed.
    status_error: Option<String>,
    /// The cell whose catalogue this node has, in a cluster of several cells.
    cell: Option<CellId>,
}

impl Node {
    async fn connect(url: &str, access: &Access) -> anyhow::Result<Self> {
        // The client's deadline must be longer than our own timeouts.
        let builder = access.client(url).deadline(VERIFY_TIMEOUT + STATUS_TIMEOUT);
        let client = builder.build()?;
        let status = fetch_status(&client)
            .await
            .with_context(|| format!("ask '{url}'"))?;
        Ok(Self {
            url: url.to_owned(),
            client,
            status,
            status_error: None,
            cell: None,
        })
    }

    async fn refresh(&mut self) {
        match fetch_status(&self.client).await {
            Ok(status) => {
                self.status = status;
                self.status_error = None;
            }
            Err(error) => self.status_error = Some(error.to_string()),
        }
    }

    fn id(&self) -> NodeId {
        self.status.node
    }

    fn is_voter(&self) -> bool {
        self.status.role == Role::Primary
    }

    fn lists(&self, database: DatabaseId) -> bool {
        self.status.databases.iter().any(|it| it.uuid == database)
    }

    /// Whether the node has a catalogue. A replica that only fetches copies on demand has none.
    fn has_catalogue(&self) -> bool {
        self.is_voter() || self.lists(DatabaseId::CATALOGUE)
    }

    /// Whether this is a replica whose catalogue is at its leader's position, as far as the token can see.
    fn is_current_replica(&self, nodes: &[Self]) -> bool {
        let catalogue = |node: &Self| {
            let mut all = node.status.databases.iter();
            Some(all.find(|it| it.uuid == DatabaseId::CATALOGUE)?.position)
        };
        let mut leaders = nodes
            .iter()
            .filter(|it| it.status.leading && it.cell == self.cell);
        !self.is_voter() && leaders.any(|it| catalogue(it) == catalogue(self))
    }

    fn title(&self) -> String {
        let part = match (self.status.role, self.status.leading) {
            (Role::Primary, true) => "leader",
            (Role::Primary, false) => "follower",
            (Role::Replica, _) => "replica",
        };
        format!("{} {part} {}", self.status.region, self.status.node)
    }
}

/// Fetches a node's status with a short timeout. The client alone would retry for as long as a verification may take.
async fn fetch_status(client: &Client) -> anyhow::Result<NodeStatus> {
    let status = timeout(STATUS_TIMEOUT, client.node_status()).await;
    Ok(status.context("no answer")??)
}

/// Adds a single-cell cluster's leader to `nodes`, trying the voters in `known`. Fails unless it or all voters are reached.
async fn add_leader(
    nodes: &mut Vec<Node>,
    known: &[ClusterNode],
    access: &Access,
) -> anyhow::Result<()> {
    let mut voters = Vec::from_iter(known.iter().filter(|it| it.role == Role::Primary));
    voters.sort_by_key(|it| !it.leading);
    let is_covered = |nodes: &[Node]| {
        let is_there = |voter: &&ClusterNode| nodes.iter().any(|it| it.id() == voter.node);
        nodes.iter().any(|it| it.status.leading)
            || voters.iter().any(|it| it.leading && is_there(it))
            || !voters.is_empty() && voters.iter().all(is_there)
    };
    let named = nodes.iter().filter_map(|it| it.status.primary_url.clone());
    let mut urls = Vec::from_iter(named.chain(voters.iter().filter_map(|it| it.url.clone())));
    let (mut asked, mut why) = (BTreeSet::new(), None);
    urls.retain(|url| asked.insert(url.clone()));
    for url in urls {
        if is_covered(nodes) {
            break;
        }
        match Node::connect(&url, access).await {
            Ok(node) => match nodes.iter_mut().find(|it| it.id() == node.id()) {
                // Update the status: the node may have become the leader since the first request.
                Some(same) => same.status = node.status,
                None => nodes.push(node),
            },
            Err(error) => why = why.or(Some(error)),
        }
    }
    if is_covered(nodes) {
        return Ok(());
    }
    Err(why.unwrap_or_else(|| anyhow!("no node knows one")))
}

/// Identifies a database: its UUID, plus the cell for a catalogue or a copy without a name.
type Key = (DatabaseId, Option<CellId>);

/// A database on all nodes.
struct Database {
    id: DatabaseId,
    /// The database's name in the report.
    name: String,
    /// One entry per node, in the order of the nodes.
    copies: Vec<Copy>,
    verdict: Verdict,
}

/// All databases that any node has, as the nodes' statuses show them.
async fn list(nodes: &[Node]) -> BTreeMap<Key, Database> {
    let mut databases = BTreeMap::new();
    for (index, node) in nodes.iter().enumerate() {
        for status in &node.status.databases {
            let cell = node.cell.filter(|_| status.name.is_empty());
            let database = databases
                .entry((status.uuid, cell))
                .or_insert_with(|| Database {
                    id: status.uuid,
                    name: match (status.uuid, cell) {
                        (DatabaseId::CATALOGUE, Some(cell)) => {
                            format!("{CATALOGUE} of cell {cell}")
                        }
                        (DatabaseId::CATALOGUE, None) => CATALOGUE.to_owned(),
                        _ => status.name.clone(),
                    },
                    copies: vec![Copy::Missing; nodes.len()],
                    verdict: Verdict::Undecided,
                });
            if database.name.is_empty() {
                database.name.clone_from(&status.name);
            }
            database.copies[index] = match (&status.damaged, &node.status_error) {
                (_, Some(reason)) => Copy::Unread(reason.clone()),
                (Some(reason), None) => Copy::Damaged(reason.clone()),
                (None, None) => Copy::Claimed(status.position),
            };
        }
    }
    let leader = |cell| {
        nodes
            .iter()
            .position(|it| it.status.leading && it.cell == cell)
    };
    databases.retain(|(_, cell), database| !database.is_deleted(leader(*cell)));
    // A token that is limited to certain databases sees no catalogue on any node.
    let sees_all = nodes.iter().any(|node| node.lists(DatabaseId::CATALOGUE));
    let holds_all = Vec::from_iter(nodes.iter().map(|node| !sees_all || node.has_catalogue()));
    for ((_, cell), database) in &mut databases {
        database.mark_not_required(*cell, nodes, &holds_all).await;
    }
    let of_home = |node: &Node| node.is_voter() && node.cell == Some(CellId::HOME);
    if sees_all && nodes.iter().any(of_home) {
        let copy = |node| {
            if of_home(node) {
                Copy::Missing
            } else {
                Copy::NotRequired
            }
        };
        let registry = Database {
            id: DatabaseId::REGISTRY,
            name: "registry of names".to_owned(),
            copies: nodes.iter().map(copy).collect(),
            verdict: Verdict::Undecided,
        };
        databases.insert((registry.id, None), registry);
    }
    databases
}

impl Database {
    /// Marks the copies that nodes need not have. Replicas are assumed to hold a database unless a voter says otherwise.
    async fn mark_not_required(
        &mut self,
        cell: Option<CellId>,
        nodes: &[Node],
        holds_all: &[bool],
    ) {
        let mut owner = cell;
        for (copy, node) in self.copies.iter_mut().zip(nodes) {
            if let Some(own) = node
                .cell
                .filter(|_| node.is_voter() && *copy != Copy::Missing)
            {
                let first = *owner.get_or_insert(own);
                if first != own {
                    // Two cells list the database. Their statuses may be from before and after a move, so retry.
                    *copy = Copy::Unread(format!("cell {first} has it too"));
                }
            }
        }
        let mut described = None;
        let voter = nodes.iter().find(|node| node.is_voter());
        for ((copy, node), holds_all) in self.copies.iter_mut().zip(nodes).zip(holds_all) {
            let is_foreign = |owner: Option<CellId>| owner.is_some() && owner != node.cell;
            if *copy != Copy::Missing {
                continue;
            }
            if !holds_all || is_foreign(owner) {
                *copy = Copy::NotRequired;
                continue;
            }
            if let Some(voter) = voter.filter(|_| described.is_none()) {
                described = Some(voter.client.describe_database(&self.id.to_string()).await);
            }
            let Some(Ok(info)) = &described else {
                continue;
            };
            let mode = info.read_replication.as_ref().map(|it| it.mode);
            if is_foreign(info.cell) {
                *copy = Copy::NotRequired;
            } else if !node.is_voter() && mode.is_some_and(|mode| mode != ReplicationMode::Auto) {
                *copy = Copy::NotReplicated;
            } else if info.jurisdiction.is_some() && node.is_current_replica(nodes) {
                // The replica is up to date but has no copy, so assume that it or its upstream is outside the database's jurisdiction.
                *copy = Copy::NotReplicated;
            }
        }
    }

    /// Whether the database was deleted: no node has a name for it, and the leader has no copy. A restarted follower may still list
    /// such a database, because replaying the Raft log recreates it temporarily.
    fn is_deleted(&self, leader: Option<usize>) -> bool {
        self.name.is_empty() && leader.is_some_and(|leader| self.copies[leader] == Copy::Missing)
    }

    /// Updates the verdict. If all positions agree, or in the last round, has the nodes recompute their checksums.
    async fn inspect(&mut self, nodes: &[Node], is_last_round: bool, timed_out: &mut [bool]) {
        self.verdict = compare_copies(&self.copies);
        // Node statuses do not list the registry, so there are no positions to wait for.
        let is_unlisted = self.id == DatabaseId::REGISTRY;
        let is_due = is_unlisted || all_at_one_position(&self.copies) || is_last_round;
        if self.verdict == Verdict::Undecided && is_due {
            let mut reading = JoinSet::new();
            for (index, node) in nodes.iter().enumerate() {
                let copy = &self.copies[index];
                if copy.position().is_none() && !(is_unlisted && *copy == Copy::Missing) {
                    continue;
                }
                if timed_out[index] {
                    self.copies[index] = Copy::Unread("no answer in time before".to_owned());
                    continue;
                }
                let (client, name) = (node.client.clone(), request_name(self.id));
                reading.spawn(async move {
                    let asked = timeout(VERIFY_TIMEOUT, client.verify_database(&name)).await;
                    (index, asked)
                });
            }
            while let Some(done) = reading.join_next().await {
                // A join error is not expected. If one occurs, the copy stays unverified.
                let Ok((index, found)) = done else { continue };
                self.copies[index] = match found {
                    Ok(Ok(verification)) => Copy::Verified(verification),
                    Ok(Err(error)) => Copy::Unread(error.to_string()),
                    Err(_elapsed) => {
                        timed_out[index] = true;
                        Copy::Unread("no answer in time".to_owned())
                    }
                };
            }
            self.verdict = compare_copies(&self.copies);
        }
    }
}

/// Prints all copies. `left_out` names the cells and leaders that were not checked, and `others` the nodes that were not compared.
fn print_copies(
    nodes: &[Node],
    databases: &BTreeMap<Key, Database>,
    left_out: &[String],
    others: &[ClusterNode],
) -> anyhow::Result<()> {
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
                Copy::NotReplicated => (String::new(), "not replicated".to_owned()),
                Copy::NotRequired => continue,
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
    writeln!(out, "{}", render_table(table))?;
    for part in left_out {
        writeln!(out, "NOT CHECKED: {part}")?;
    }
    if !others.is_empty() {
        let name = |it: &ClusterNode| {
            it.url
                .clone()
                .unwrap_or_else(|| format!("node {}", it.node))
        };
        let names = Vec::from_iter(others.iter().map(name)).join(", ");
        writeln!(
            out,
            "not compared: {names}. To compare them too, name all nodes in `tidemark login`, or with --url and a token"
        )?;
    }
    Ok(())
}

/// Fails unless all copies agree, and no part of the cluster was left out.
fn judge_copies(databases: &BTreeMap<Key, Database>, left_out: &[String]) -> anyhow::Result<()> {
    let named = |verdict: Verdict| -> Vec<&str> {
        let databases = databases
            .values()
            .filter(|database| database.verdict == verdict);
        databases.map(|database| database.name.as_str()).collect()
    };
    let (differ, open) = (named(Verdict::Differ), named(Verdict::Undecided));
    if !differ.is_empty() {
        bail!("copies differ or are not intact: {}", differ.join(", "));
    }
    if !open.is_empty() {
        bail!(
            "copies did not agree within the deadline: {}",
            open.join(", ")
        );
    }
    ensure!(
        left_out.is_empty(),
        "the check is incomplete: the copies above agree, but a part of the cluster was not checked"
    );
    Ok(())
}

fn print_agreement(nodes: &[Node], count: usize, checksums_only: bool) -> anyhow::Result<()> {
    let mut out = terminal::stdout();
    match checksums_only {
        true => writeln!(out, "SQLite's integrity check was left out")?,
        false => writeln!(out, "SQLite's integrity check found no problem")?,
    }
    let sees_all = nodes.iter().any(|node| node.lists(DatabaseId::CATALOGUE));
    let which = if sees_all {
        ""
    } else {
        " that the token may see"
    };
    let urls: Vec<&str> = nodes.iter().map(|node| node.url.as_str()).collect();
    writeln!(
        out,
        "all copies agree: {count} databases{which} on {}",
        tidemark_host::redact::secrets(&urls.join(", "))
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
            verdict: Verdict::Undecided,
        };
        assert!(named("").is_deleted(Some(0)));
        assert!(!named("").is_deleted(Some(1)));
        assert!(!named("").is_deleted(None));
        assert!(!named("shop").is_deleted(Some(0)));
    }
}
