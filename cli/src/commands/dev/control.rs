//! `tidemark dev stop`, `start`, `cut` and `heal`, which control a running dev cluster through a Unix socket in its directory.
//!
//! A request is one line of JSON, and the reply is a `Result` in JSON.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use tidemark_protocol::Region;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use super::nodes::Nodes;
use super::{READY_TIMEOUT, RegionLink, Site};

const SOCKET: &str = "control";
const REQUEST_BYTES_MAX: u64 = 1024;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// What to do with one node of a running dev cluster.
#[derive(clap::Subcommand, Debug, Serialize, Deserialize)]
pub(super) enum Action {
    /// Stop one region's node in a running dev cluster
    Stop {
        /// The node's region, such as APAC
        region: Region,
    },
    /// Start that node again
    Start {
        /// The node's region, such as APAC
        region: Region,
    },
    /// Cut the links between one region's node and the others
    Cut {
        /// The node's region, such as APAC
        region: Region,
    },
    /// Connect that node again
    Heal {
        /// The node's region, such as APAC
        region: Region,
    },
}

/// Sends the action to the dev cluster that runs in `data`, and returns its reply.
pub(super) async fn send(data: &Path, action: &Action) -> anyhow::Result<String> {
    let mut stream = UnixStream::connect(data.join(SOCKET))
        .await
        .with_context(|| {
            format!(
                "reach a dev cluster in '{}' (--data names its directory)",
                data.display()
            )
        })?;
    let request = serde_json::to_string(action)? + "\n";
    stream.write_all(request.as_bytes()).await?;
    let mut reply = String::new();
    let read = timeout(2 * READY_TIMEOUT, stream.read_to_string(&mut reply)).await;
    read.context("wait for the dev cluster")??;
    let reply: Result<String, String> =
        serde_json::from_str(&reply).context("the dev cluster ended without an answer")?;
    reply.map_err(anyhow::Error::msg)
}

/// Binds the control socket, replacing an old one. Call this only after the nodes have locked their data directories, so that the old
/// socket cannot belong to a running cluster.
///
/// On failure, such as a path too long for a socket, prints a warning and returns `None`.
pub(super) fn listen(data: &Path) -> Option<UnixListener> {
    let path = data.join(SOCKET);
    // If the stale socket cannot be removed, `bind` reports the error.
    let _ = std::fs::remove_file(&path);
    let listener = UnixListener::bind(&path);
    if let Err(error) = &listener {
        println!(
            "`dev stop` will not work: listen on '{}': {error}",
            path.display()
        );
    }
    listener.ok()
}

/// Serves the requests of [`send`] one at a time, until a node fails.
pub(super) async fn serve(
    listener: Option<UnixListener>,
    sites: &[Site],
    relays: &[RegionLink],
    nodes: &mut Nodes,
) -> anyhow::Result<!> {
    let Some(listener) = listener else {
        return Err(nodes.wait_for_failure().await);
    };
    loop {
        let (mut stream, _) = tokio::select! {
            accepted = listener.accept() => accepted.context("accept a command")?,
            error = nodes.wait_for_failure() => return Err(error),
        };
        let reply = handle_request(&mut stream, sites, relays, nodes).await;
        let reply = serde_json::to_vec(&reply.map_err(|error| format!("{error:#}")))?;
        // Ignore a write error: the user may have interrupted the command.
        let _ = stream.write_all(&reply).await;
    }
}

async fn handle_request(
    stream: &mut UnixStream,
    sites: &[Site],
    relays: &[RegionLink],
    nodes: &mut Nodes,
) -> anyhow::Result<String> {
    let (mut reader, mut line) = (
        BufReader::new(stream.take(REQUEST_BYTES_MAX)),
        String::new(),
    );
    timeout(REQUEST_TIMEOUT, reader.read_line(&mut line)).await??;
    let action: Action = serde_json::from_str(&line)?;
    let (Action::Stop { region }
    | Action::Start { region }
    | Action::Cut { region }
    | Action::Heal { region }) = &action;
    let number = sites.iter().position(|site| site.region == *region);
    let number = number.with_context(|| {
        let regions: Vec<_> = sites.iter().map(|site| site.region.as_str()).collect();
        format!(
            "there is no node in {region}; the regions are {}",
            regions.join(", ")
        )
    })?;
    let site = &sites[number];
    let links = relays.iter().filter(|it| it.regions.contains(region));
    match action {
        Action::Stop { .. } => {
            nodes.stop(number).await?;
            return Ok(format!("The node in {region} is stopped."));
        }
        Action::Cut { .. } => {
            links.for_each(|it| it.relay.cut_both());
            return Ok(format!("The node in {region} is cut off."));
        }
        Action::Heal { .. } => {
            links.for_each(|it| it.relay.heal_both());
            return Ok(format!("The node in {region} is connected."));
        }
        Action::Start { .. } => {}
    }
    if !nodes.is_running(number) {
        nodes.start(number, tidemark_server::bind(site.address).await?);
    }
    let client = site.client()?;
    tokio::select! {
        status = client.node_status() => status.context("wait for the node")?,
        error = nodes.wait_for_failure() => return Err(error),
    };
    Ok(format!(
        "The node in {region} runs at http://{}.",
        site.address
    ))
}
