//! Asks every node whether it applies a database's new setting `reads`.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::join_all;
use serde::Deserialize;
use tidemark_client::{CellId, DatabaseInfo, NodeClient, Reads};
use tidemark_protocol::NodeId;
use tokio::time::{Instant, sleep, timeout};

use super::Databases;
use crate::commands::every_node::{EveryNode, Node};
use crate::progress::with_spinner;
use crate::terminal::note;

/// The timeout of one request to a node.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the creation of a database waits for nodes that may have a deleted one under its name.
const REUSE_WAIT: Duration = Duration::from_secs(10);
/// How long it waits for the list of deleted databases, which needs every cell.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// A part of a node's status.
#[derive(Deserialize)]
struct Status {
    node: NodeId,
    /// `None` if the node keeps no copy of the database, and so forwards its reads.
    reads: Option<Reads>,
    /// The node may still go through earlier values of the setting.
    #[serde(default)]
    lags: bool,
}

impl Databases {
    /// If a new database with `fresh` or `global` has the name of a deleted one, warns of the nodes that may still answer from that.
    pub(super) async fn warn_of_old_copies(&self, made: &DatabaseInfo) {
        let (Some(reads), name) = (made.reads, made.name.as_str()) else {
            return;
        };
        // The list may need a right or a cell that the creation did not need, so its failure is ignored.
        let earlier = timeout(LIST_TIMEOUT, self.client.list_deleted_databases_named(name)).await;
        if !matches!(earlier, Ok(Ok(all)) if !all.is_empty()) {
            return;
        }
        let confirmed = self.confirm_reads(made, reads, REUSE_WAIT);
        if let Err(error) = with_spinner("waiting for all nodes", confirmed).await {
            let again = ["db", "edit", name, "--reads", reads.name()];
            let again = self.nodes.command_line(&again);
            note!(
                "warning: if the deleted database named {name} had session reads, a node may still answer from it: {error:#}\nto ask again: {again}"
            );
        }
    }

    /// Waits until all nodes apply `reads` to a database. After `wait`, it fails and names those that have not confirmed that.
    pub(super) async fn confirm_reads(
        &self,
        database: &DatabaseInfo,
        reads: Reads,
        wait: Duration,
    ) -> anyhow::Result<()> {
        let all = EveryNode::find(&self.nodes).await?;
        ensure!(
            !all.lacks_right().await,
            "asking all nodes needs a token that may administer all databases"
        );
        let (absent, caveats) = all.offline_replicas(false).await;
        let nodes = [all.nodes(), absent].concat();
        let began = Instant::now();
        let poll = async |node: &Node| loop {
            match check(&all, node, database, reads).await {
                Ok(()) => break None,
                Err(error) if began.elapsed() >= wait => break Some(format!("{node}: {error:#}")),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        };
        let answers = join_all(nodes.iter().map(poll)).await;
        let unconfirmed = Vec::from_iter(answers.into_iter().flatten().chain(caveats));
        ensure!(
            unconfirmed.is_empty(),
            "not every node has confirmed the setting\n{}",
            unconfirmed.join("\n")
        );
        Ok(())
    }
}

/// Fails if the node does not answer, or applies another value than `wanted`.
async fn check(
    all: &EveryNode,
    node: &Node,
    database: &DatabaseInfo,
    wanted: Reads,
) -> anyhow::Result<()> {
    let DatabaseInfo { uuid, name, .. } = database;
    let cell = database.cell.unwrap_or(CellId::HOME);
    let path = format!("/tidemark/v1/status?reads_of={uuid}&name={name}&cell={cell}");
    let request = async |client: &NodeClient| {
        let status = client.get_result::<Status>(&path).await;
        status.map(|it| (it.node.to_string(), it))
    };
    let asked = all.ask(node, request, |it: &(String, Status)| &it.0);
    let answer = timeout(RESPONSE_TIMEOUT, asked).await;
    let (_, status) = answer.context("it does not answer")??;
    ensure!(
        !status.lags && status.reads.is_none_or(|it| it == wanted),
        "it is cut off, lags behind, or has not learned of it yet"
    );
    Ok(())
}
