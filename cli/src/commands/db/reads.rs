//! Asks every node whether it applies a database's new setting `reads`.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::join_all;
use serde::Deserialize;
use tidemark_client::{NodeClient, Reads};
use tidemark_protocol::NodeId;
use tokio::time::{Instant, sleep, timeout};

use super::Databases;
use crate::commands::every_node::{EveryNode, Node};

/// The timeout of one request to a node.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A part of a node's status.
#[derive(Deserialize)]
struct Status {
    node: NodeId,
    /// `None` if the node does not know the database, and so forwards its reads.
    #[serde(default = "reads_of_earlier_releases")]
    reads: Option<Reads>,
}

fn reads_of_earlier_releases() -> Option<Reads> {
    Some(Reads::Session)
}

impl Databases {
    /// Waits until all nodes apply `reads` to a database. After `wait`, it fails and names those that have not confirmed that.
    pub(super) async fn confirm_reads(
        &self,
        uuid: &str,
        reads: Reads,
        wait: Duration,
    ) -> anyhow::Result<()> {
        let all = EveryNode::find(&self.nodes).await;
        let all = all.context("the change is stored, but no node has confirmed it")?;
        let (absent, caveats) = all.offline_replicas(false).await;
        let nodes = [all.nodes(), absent].concat();
        let began = Instant::now();
        let poll = async |node: &Node| loop {
            match check(&all, node, uuid, reads).await {
                Ok(()) => break None,
                Err(error) if began.elapsed() >= wait => break Some(format!("{node}: {error:#}")),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        };
        let answers = join_all(nodes.iter().map(poll)).await;
        let unconfirmed = Vec::from_iter(answers.into_iter().flatten().chain(caveats));
        ensure!(
            unconfirmed.is_empty(),
            "the change is stored, but not every node has confirmed it. Repeat the command to ask again.\n{}",
            unconfirmed.join("\n")
        );
        Ok(())
    }
}

/// Fails if the node does not answer, or applies another value than `wanted`.
async fn check(all: &EveryNode, node: &Node, uuid: &str, wanted: Reads) -> anyhow::Result<()> {
    let path = format!("/tidemark/v1/status?reads_of={uuid}");
    let request = async |client: &NodeClient| {
        let status = client.get_result::<Status>(&path).await;
        status.map(|it| (it.node.to_string(), it.reads))
    };
    let asked = all.ask(node, request, |it: &(String, Option<Reads>)| &it.0);
    let answer = timeout(RESPONSE_TIMEOUT, asked).await;
    let (_, reads) = answer.context("it does not answer")??;
    ensure!(
        reads.is_none_or(|it| it == wanted),
        "it lags behind, or runs a version before 0.4.0"
    );
    Ok(())
}
