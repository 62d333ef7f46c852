//! `tidemark voters` shows a cell, removes a member, or transfers leadership.
//!
//! `status` needs a client token; `remove` and `transfer` need the cluster secret. `--url` may be any member, since a follower
//! redirects to the leader. A change is retried until the deadline, and repeating it does no harm.

mod leader;
mod regions;
mod table;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use tidemark_client::NodeStatus;
use tidemark_host::Deadline;
use tidemark_protocol::NodeId;
use tidemark_protocol::cell::{CellStatus, RemoveRequest, TransferRequest};
use tidemark_server::config::{HexNodeId, Secret};

use self::leader::Leader;
use self::table::show;
use crate::access::{Access, Nodes, TokenArgs, TrustArgs, UrlArgs, first_secret, url_help};
use crate::terminal;

/// What to do with a cell.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Show the members, who leads, how far each is, and which losses of a region the cell survives
    Status(StatusArgs),
    /// Have a member leave the cell; its id is never used again
    Remove(RemoveArgs),
    /// Have the leader hand over to another voter
    Transfer(TransferArgs),
}

#[derive(clap::Args, Debug)]
struct StatusArgs {
    #[command(flatten)]
    members: MembersArgs,

    #[command(flatten)]
    token: TokenArgs,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(clap::Args, Debug)]
struct RemoveArgs {
    /// The member, hexadecimal
    #[arg(value_name = "ID")]
    node: HexNodeId,

    /// DANGEROUS: even if fewer than half of those who stay are alive. The cell may then stop taking writes
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    members: MembersArgs,

    #[command(flatten)]
    access: AccessArgs,
}

#[derive(clap::Args, Debug)]
struct TransferArgs {
    /// To this voter, hexadecimal [default: to the first that is ready]
    #[arg(value_name = "ID")]
    to: Option<HexNodeId>,

    #[command(flatten)]
    members: MembersArgs,

    #[command(flatten)]
    access: AccessArgs,
}

#[derive(clap::Args, Debug)]
#[command(mut_arg(
    "urls",
    url_help("Base URL of a member of the cell; repeat it for more, in case one is down")
))]
pub(super) struct MembersArgs {
    #[command(flatten)]
    urls: UrlArgs,
}

#[derive(clap::Args, Debug)]
pub(super) struct SecretArgs {
    /// Secret that the nodes of the cluster share; prefer --cluster-secret-file
    #[arg(
        long,
        env = "TIDEMARK_CLUSTER_SECRET",
        hide_env_values = true,
        value_name = "SECRET"
    )]
    cluster_secret: Option<Secret>,

    /// File with the secret that the nodes of the cluster share
    #[arg(long, env = "TIDEMARK_CLUSTER_SECRET_FILE", value_name = "FILE")]
    cluster_secret_file: Option<PathBuf>,

    #[command(flatten)]
    trust: TrustArgs,
}

#[derive(clap::Args, Debug)]
struct AccessArgs {
    #[command(flatten)]
    secret: SecretArgs,

    /// How long it may take
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = humantime::parse_duration)]
    deadline: Duration,
}

impl SecretArgs {
    pub(super) fn nodes(&self, members: &MembersArgs) -> anyhow::Result<Nodes> {
        let secret = first_secret(
            self.cluster_secret_file.as_deref(),
            self.cluster_secret.as_ref(),
        )?;
        self.trust.nodes(&members.urls, secret)
    }
}

impl AccessArgs {
    fn leader(&self, members: &MembersArgs) -> anyhow::Result<Leader> {
        let Nodes { urls, access } = self.secret.nodes(members)?;
        Leader::new(access, urls, Deadline::after(self.deadline))
    }
}

/// Runs the command. An error if it was not done.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    match args.command {
        Command::Status(args) => status(args).await,
        Command::Remove(args) => remove(args).await,
        Command::Transfer(args) => transfer(args).await,
    }
}

async fn status(args: StatusArgs) -> anyhow::Result<()> {
    let Nodes { urls, access } = args.token.refresh_nodes(&args.members.urls).await?;
    let (status, cell) = find_status(&urls, &access).await?;
    let mut out = terminal::stdout();
    if args.json {
        writeln!(out, "{}", serde_json::to_string_pretty(&cell)?)?;
    } else {
        write!(out, "{}", show(&cell, status.node, status.leading))?;
    }
    Ok(())
}

/// Returns the leader's view of the cell, or another member's if the leader does not answer.
async fn find_status(urls: &[String], access: &Access) -> anyhow::Result<(NodeStatus, CellStatus)> {
    let mut found = None;
    let mut problems = Vec::new();
    for url in urls {
        match access.cell_status(url).await {
            Ok(status) => {
                found = Some(status);
                break;
            }
            Err(error) => problems.push(format!("{error:#}")),
        }
    }
    let Some((mut status, mut cell)) = found else {
        bail!("no member of a cell answers: {}", problems.join("; "));
    };
    if let (false, Some(url)) = (status.leading, &status.primary_url)
        && let Ok(leader) = access.cell_status(url).await
        && leader.0.leading
    {
        (status, cell) = leader;
    }
    Ok((status, cell))
}

async fn remove(args: RemoveArgs) -> anyhow::Result<()> {
    let HexNodeId(node) = args.node;
    let request = RemoveRequest {
        node,
        force: args.force,
    };
    let leader = args.access.leader(&args.members)?;
    let answer = leader
        .ask(async |node| node.remove_member(&request).await)
        .await?;
    let left = answer.members.iter().filter(|member| member.voter).count();
    let mut out = terminal::stdout();
    writeln!(
        out,
        "{} is no member any more; {left} voters are left",
        short(node)
    )?;
    Ok(())
}

async fn transfer(args: TransferArgs) -> anyhow::Result<()> {
    let request = TransferRequest {
        to: args.to.map(|HexNodeId(node)| node),
    };
    let leader = args.access.leader(&args.members)?;
    let answer = leader
        .ask(async |node| node.transfer_leadership(&request).await)
        .await?;
    writeln!(terminal::stdout(), "{} leads now", short(answer.leader))?;
    Ok(())
}

/// Formats a node id in hexadecimal, without leading zeros.
fn short(node: NodeId) -> String {
    format!("{:x}", node.0)
}
