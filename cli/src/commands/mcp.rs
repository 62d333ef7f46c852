//! `tidemark mcp` serves tools to a coding agent, by the Model Context Protocol over standard input and output.
//!
//! It is a client of the cluster, with the rights of its token. `messages` speaks the protocol, and `tools` does the work.
//! `arguments` tidies what the agent sends, and `answer` bounds and marks what it gets. `read_only` decides which SQL is a query, and
//! `own_branches` which databases are the agent's.

mod answer;
mod arguments;
mod messages;
mod own_branches;
mod read_only;
mod tools;

use std::io::{self, BufRead as _, Read as _, Write as _};
use std::pin::pin;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::{StreamExt as _, stream};
use tidemark_protocol::pattern::NamePattern;
use tokio::sync::{broadcast, mpsc};

use self::own_branches::OwnBranches;
use self::tools::Tools;
use crate::access::NodeArgs;

/// The longest message from the agent's program.
const MESSAGE_BYTES_MAX: u64 = 16 << 20;
/// So many messages may wait for their replies. Further ones wait unread.
const UNANSWERED_MAX: usize = 256;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Let the agent change and restore these databases too, such as shop or 'dev-*' [default: only its own branches]
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    allow_writes: Vec<NamePattern>,

    /// How long a query or a migration may take, at most 2m
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = humantime::parse_duration)]
    deadline: Duration,

    #[command(flatten)]
    nodes: NodeArgs,
}

/// Answers requests until the input ends.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let client = args.nodes.client(args.deadline)?;
    let branches = OwnBranches::read(&args.nodes)?;
    let tools = &Tools::new(client, args.nodes, args.allow_writes, branches);
    let cancelled = &broadcast::Sender::new(2 * UNANSWERED_MAX);
    let (sender, mut lines) = mpsc::channel(1);
    tokio::task::spawn_blocking(move || {
        let mut all = std::iter::from_fn(|| read_line().transpose());
        all.try_for_each(|line| sender.blocking_send(line))
    });
    let replies = stream::poll_fn(|context| lines.poll_recv(context))
        .map(|line| async move { anyhow::Ok(messages::reply(&line?, tools, cancelled).await) })
        .buffer_unordered(UNANSWERED_MAX);
    let mut replies = pin!(replies);
    while let Some(reply) = replies.next().await {
        if let Some(reply) = reply.context("read standard input")? {
            let mut out = io::stdout().lock();
            let written = writeln!(out, "{reply}").and_then(|()| out.flush());
            written.context("write to standard output")?;
        }
    }
    Ok(())
}

/// Returns the next message, or `None` at the end of the input. One that is too long is cut, and so cannot be parsed.
fn read_line() -> io::Result<Option<Vec<u8>>> {
    let (mut input, mut line) = (io::stdin().lock(), Vec::new());
    let count = input
        .by_ref()
        .take(MESSAGE_BYTES_MAX)
        .read_until(b'\n', &mut line)?;
    if count as u64 == MESSAGE_BYTES_MAX && !line.ends_with(b"\n") {
        input.skip_until(b'\n')?;
    }
    Ok((count > 0).then_some(line))
}
