//! `tidemark db erase` removes a database with all its history, and reports any of its data left on nodes and in backups.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{bail, ensure};
use futures_util::future::join_all;
use serde_json::json;
use tidemark_client::{Branches, Erasure, NodeClient, Remains};
use tidemark_server::config::HexNodeId;
use tokio::time::{Instant, sleep, timeout};

use super::Databases;
use crate::commands::every_node::{EveryNode, Node};
use crate::output::{counted, first_few};
use crate::progress::with_spinner;
use crate::terminal::note;

/// The timeout for each node, so that one that hangs does not block polling the others.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The interval at which the nodes are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Name or UUID. If no database has the name, it means the one that was deleted last
    database: String,
    /// Erase its branches too
    #[arg(long)]
    with_branches: bool,
    /// Keep its branches, with all that they have copied. Deleted branches are erased in any case
    #[arg(long, conflicts_with = "with_branches")]
    keep_branches: bool,
    /// Only report what is left of a database that was erased
    #[arg(long, conflicts_with_all = ["with_branches", "keep_branches", "yes"])]
    status: bool,
    /// How long to wait until no node and no backup has anything left [default: 2m, or 0s with --status]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    wait: Option<Duration>,
    /// Stop asking this replica, which has left the cluster and whose disk is erased; may be given several times
    #[arg(long, value_name = "NODE")]
    forget: Vec<HexNodeId>,
    /// Do not ask at a terminal
    #[arg(long, short)]
    yes: bool,
}

impl Databases {
    pub(super) async fn erase(&self, args: Args) -> anyhow::Result<()> {
        let mut erasure =
            with_spinner("asking all cells", self.client.find_erasure(&args.database)).await?;
        let (name, uuid) = (
            erasure.database.name.clone(),
            erasure.database.uuid.to_string(),
        );
        let all = EveryNode::find(&self.nodes).await?;
        for &HexNodeId(node) in &args.forget {
            if !all.forget(node).await? {
                note!("warning: --forget {node} names no replica that the cluster knows");
            }
        }
        if !args.status {
            erasure = self.confirm_and_erase(&args, &erasure).await?;
        }
        ensure!(
            erasure.is_erased,
            "{name} ({uuid}) is not erased, or its erasure has not reached every cell"
        );
        let wait = args
            .wait
            .unwrap_or(Duration::from_secs(if args.status { 0 } else { 120 }));
        let (asked, left) = with_spinner(
            "waiting for nodes and backups",
            self.poll_until_erased(&erasure, all.nodes(), wait),
        )
        .await?;

        let mut lines = Vec::from_iter(
            erasure
                .erased
                .iter()
                .map(|it| format!("erased {} ({})", it.name, it.uuid)),
        );
        lines.extend(
            erasure
                .branches
                .iter()
                .map(|it| format!("kept the branch {} ({})", it.name, it.uuid)),
        );
        lines.extend(left.iter().map(|place| format!("left: {place}")));
        if left.is_empty() {
            lines.push(format!(
                "nothing is left on {} and in their backups",
                counted(asked as u64, "node")
            ));
        }
        let document = json!({
            "database": erasure.database,
            "erased": erasure.erased,
            "branches": erasure.branches,
            "namesakes": erasure.namesakes,
            "nodes": asked,
            "left": left,
        });
        self.print(&document, lines.join("\n"))?;
        for other in &erasure.namesakes {
            note!(
                "warning: another deleted database had the name {name}, and is not erased. Its UUID is {}",
                other.uuid
            );
        }
        let again = self.nodes.command_line(&["db", "erase", &uuid, "--status"]);
        ensure!(
            left.is_empty(),
            "{name} is gone for clients, but some of it is left in the places above. If a node is not connected, connect it. If a replica cannot connect any more, or the cell that it followed is removed, stop it, erase its disk, and add --forget with its id. To look again: {again}"
        );
        Ok(())
    }

    async fn confirm_and_erase(&self, args: &Args, found: &Erasure) -> anyhow::Result<Erasure> {
        let (name, uuid) = (&found.database.name, found.database.uuid.to_string());
        let names = first_few(&Vec::from_iter(found.branches.iter().map(|it| &it.name)));
        let branches = match (args.with_branches, args.keep_branches) {
            (true, _) => Some(Branches::Erase),
            (_, true) => Some(Branches::Keep),
            _ if found.branches.is_empty() => None,
            _ => bail!(
                "{name} has branches, or was undeleted as another database: {names}. Add --with-branches or --keep-branches"
            ),
        };
        if !args.yes {
            let too = (args.with_branches && !names.is_empty())
                .then(|| format!(" and its branches {names}"));
            self.confirm(&format!(
                "Erase {name}{} for good, with all history and backups,",
                too.unwrap_or_default()
            ))
            .await?;
        }
        let erased = with_spinner("erasing", self.client.erase_database(&uuid, branches)).await;
        if erased
            .as_ref()
            .is_err_and(|it| it.kind().is_none_or(|kind| kind.retryable()))
        {
            note!("to try again, name the database by its UUID, {uuid}");
        }
        Ok(erased?)
    }

    /// Polls the nodes until none has data of the erased database, or `wait` is over. Returns the node count and the data left. A
    /// node that drops out of the cluster map meanwhile is still polled until it reports no data.
    async fn poll_until_erased(
        &self,
        erasure: &Erasure,
        known: Vec<Node>,
        wait: Duration,
    ) -> anyhow::Result<(usize, Vec<String>)> {
        let began = Instant::now();
        let mut pending = known;
        let mut asked = BTreeSet::new();
        loop {
            let all = EveryNode::find(&self.nodes).await?;
            let (absent, caveats) = all.offline_replicas(true).await;
            let no_response = |node: &Node, mut text: String| {
                if absent.iter().any(|it| it.id == node.id) {
                    let id = &node.id;
                    text +=
                        &format!(". It is not connected; if its disk is erased, add --forget {id}");
                }
                vec![text]
            };
            let ask = async |node: &Node| {
                let request = async |client: &NodeClient| client.remove_remains(erasure).await;
                let answer = timeout(
                    RESPONSE_TIMEOUT,
                    all.ask(node, request, |it: &Remains| &it.node),
                );
                let text = match answer.await {
                    Ok(Ok(remains)) => return (remains.places, remains.backup),
                    Ok(Err(error)) => format!("It could not be asked: {error:#}"),
                    Err(_) => format!("It did not answer within {RESPONSE_TIMEOUT:?}"),
                };
                (no_response(node, text), None)
            };
            let mut nodes = [all.nodes(), absent.clone()].concat();
            pending.retain(|known| nodes.iter().all(|node| node.id != known.id));
            nodes.append(&mut pending);
            asked.extend(nodes.iter().map(|node| node.id.clone()));
            let (places, backups): (Vec<_>, Vec<_>) =
                join_all(nodes.iter().map(ask)).await.into_iter().unzip();
            // A voter that has answered reports on its own backup. Nobody must be told to remove that folder.
            let is_in_use = |place: &String| backups.iter().flatten().any(|it| place.contains(it));
            let mut left = Vec::new();
            for (node, mut places) in nodes.into_iter().zip(places) {
                places.retain(|place| !is_in_use(place));
                left.extend(places.iter().map(|place| format!("{node}: {place}")));
                pending.extend((!places.is_empty()).then_some(node));
            }
            left.extend(caveats);
            if left.is_empty() || began.elapsed() >= wait {
                return Ok((asked.len(), left));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
