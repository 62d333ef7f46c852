//! `tidemark cells` lists, drains, removes and rejoins the cells of a cluster. It asks any voter, with the cluster secret.

use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use serde::de::DeserializeOwned;
use tidemark_cells::{CellSummary, Drain, DrainProgress, OPERATIONS_PATH, Operation};
use tidemark_client::{NodeClient, NodeError};
use tidemark_host::Deadline;
use tidemark_protocol::Region;
use tidemark_protocol::placement::{CellId, CellState};
use tokio::time::sleep;

use super::voters::{MembersArgs, SecretArgs};
use crate::access::Nodes;
use crate::output::{blank_table, render_table};
use crate::progress::{Progress, with_spinner};
use crate::terminal;

/// The delay between retries, and between the rounds of a drain.
const PAUSE: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request is retried after its first failure. This is longer than an election.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// What to do with the cells.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Show each cell with its state, its voters and the number of its databases
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        access: AccessArgs,
    },
    /// Close a cell to new databases, and move its databases away
    Drain {
        /// The number of the cell
        cell: CellId,
        /// Move them to this region [default: that of each one's location hint, else of this cell, else of the lowest cell]
        #[arg(long, value_name = "REGION")]
        to: Option<Region>,
        /// Open the cell again, and cancel the moves from it
        #[arg(long, conflicts_with = "to")]
        undo: bool,
        #[command(flatten)]
        access: AccessArgs,
    },
    /// Take a drained cell out of the cluster; its number is never used again
    Remove {
        /// The number of the cell
        cell: CellId,
        /// Give up its history of the databases that have left it or were deleted there
        #[arg(long)]
        forget_history: bool,
        /// DANGEROUS: give up a cell that cannot be recovered, with its databases
        #[arg(long)]
        lost: bool,
        #[command(flatten)]
        access: AccessArgs,
    },
    /// Let a recovered cell serve again; --url names its voter
    Rejoin {
        /// A voter of another cell whose URLs have changed since the backup, such as 0=http://10.0.0.1:8787 (repeat it)
        #[arg(long, value_name = "CELL=URL", value_parser = peer)]
        peer: Vec<(CellId, String)>,
        #[command(flatten)]
        access: AccessArgs,
    },
}

#[derive(clap::Args, Debug)]
struct AccessArgs {
    #[command(flatten)]
    members: MembersArgs,
    #[command(flatten)]
    secret: SecretArgs,
    /// How long it may take; for a drain, how long no database may leave
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = humantime::parse_duration)]
    deadline: Duration,
}

fn peer(text: &str) -> anyhow::Result<(CellId, String)> {
    let parts = text
        .split_once('=')
        .filter(|(_, url)| url.starts_with("http://") || url.starts_with("https://"));
    let peer = parts.and_then(|(cell, url)| Some((cell.parse().ok()?, url.to_owned())));
    peer.context("expected a cell's number and a URL, such as 0=http://10.0.0.1:8787")
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let (access, operation, done) = match args.command {
        Command::List { json, access } => return list(&Voters::new(&access)?, json).await,
        Command::Drain {
            cell,
            to,
            undo: false,
            access,
        } => {
            return drain(
                &Voters::new(&access)?,
                Drain {
                    cell,
                    to,
                    after: None,
                },
            )
            .await;
        }
        Command::Drain { cell, access, .. } => (
            access,
            Operation::Reopen { cell },
            format!("cell {cell} is open"),
        ),
        Command::Remove {
            cell,
            forget_history,
            lost,
            access,
        } => {
            let operation = match lost {
                true => Operation::RemoveLost { cell },
                false => Operation::Remove {
                    cell,
                    forget_history,
                },
            };
            let mut done = format!(
                "cell {cell} is removed: stop its voters, and the replicas whose --upstream they are. `tidemark db erase` no longer reaches its voters' disks or its backup, so delete those when you no longer need them"
            );
            if lost {
                done += ". Erase the disks of all replicas that followed it: its list of them is lost, so `tidemark db erase` and `tidemark usage collect` fail until you confirm that";
            }
            (access, operation, done)
        }
        Command::Rejoin { peer, access } => {
            let peers = peer.into_iter().collect();
            (
                access,
                Operation::Rejoin { peers },
                "the cell has rejoined, and serves".to_owned(),
            )
        }
    };
    let voters = Voters::new(&access)?;
    let report: Option<Vec<String>> =
        with_spinner("waiting for the cells", voters.request(&operation)).await?;
    for line in report.into_iter().flatten().chain([done]) {
        writeln!(terminal::stdout(), "{line}")?;
    }
    Ok(())
}

async fn list(voters: &Voters, json: bool) -> anyhow::Result<()> {
    let cells: Vec<CellSummary> =
        with_spinner("waiting for the cells", voters.request(&Operation::List)).await?;
    let mut out = terminal::stdout();
    if json {
        return Ok(writeln!(out, "{}", serde_json::to_string_pretty(&cells)?)?);
    }
    let mut table = blank_table();
    table.set_header([
        "cell",
        "region",
        "state",
        "databases",
        "moves",
        "backup",
        "voters",
    ]);
    for CellSummary {
        entry,
        databases,
        moves,
        ..
    } in &cells
    {
        let state = match entry.state {
            CellState::Open => "open",
            CellState::Draining if (*databases, *moves) == (Some(0), Some(0)) => "drained",
            CellState::Draining => "draining",
            CellState::Removed => "removed",
        };
        let count = |count: Option<usize>| count.map_or("-".to_owned(), |it| it.to_string());
        let backup = entry.backup.map_or("-", |it| if it { "yes" } else { "no" });
        let urls: Vec<_> = entry.voters.iter().map(|it| it.url.as_str()).collect();
        table.add_row([
            entry.id.to_string(),
            entry.region.to_string(),
            state.to_owned(),
            count(*databases),
            count(*moves),
            backup.to_owned(),
            urls.join("\n"),
        ]);
    }
    writeln!(out, "{}", render_table(table))?;
    for problem in cells.iter().filter_map(|it| it.problem.as_ref()) {
        writeln!(out, "{problem}")?;
    }
    Ok(())
}

async fn drain(voters: &Voters, mut round: Drain) -> anyhow::Result<()> {
    let cell = round.cell;
    warn_without_backup(voters, &round).await?;
    let indicator = Progress::spinner(format!("draining cell {cell}"));
    let (mut fewest, mut deadline) = (usize::MAX, Deadline::after(voters.limit));
    let end = loop {
        let progress: DrainProgress = voters.request(&Operation::Drain(round.clone())).await?;
        if progress.databases < fewest {
            (fewest, deadline) = (progress.databases, Deadline::after(voters.limit));
            indicator.set_message(format!("draining cell {cell}: {fewest} left"));
        }
        if !progress.continues || deadline.has_passed() {
            break progress;
        }
        round.after = Some(progress.after);
        sleep(PAUSE).await;
    };
    drop(indicator);
    let mut out = terminal::stdout();
    for (name, problem) in &end.problems {
        writeln!(out, "{name}: {problem}")?;
    }
    ensure!(
        end.databases == 0 && !end.continues,
        "cell {cell} is not drained (databases left: {}). It stays closed to new ones: repeat the command, or open it with --undo",
        end.databases
    );
    Ok(writeln!(
        out,
        "cell {cell} is drained, and takes no databases"
    )?)
}

/// Warns if a drain may move databases to a cell without a backup, unless no cell has a backup.
async fn warn_without_backup(voters: &Voters, drain: &Drain) -> anyhow::Result<()> {
    let cells: Vec<CellSummary> =
        with_spinner("waiting for the cells", voters.request(&Operation::List)).await?;
    let cells = cells.iter().map(|it| &it.entry);
    let cells = cells.filter(|it| it.state != CellState::Removed);
    if !cells.clone().any(|it| it.backup == Some(true)) {
        return Ok(());
    }
    for cell in cells.filter(|it| it.id != drain.cell && it.state == CellState::Open) {
        if cell.backup == Some(false) && drain.to.as_ref().is_none_or(|to| cell.region == *to) {
            terminal::note!(
                "warning: cell {} has no backup, so the writes to databases that move there are in none. Start one of its voters \
                 with --backup URL",
                cell.id
            );
        }
    }
    Ok(())
}

/// The voters that the operator named.
struct Voters {
    clients: Vec<NodeClient>,
    limit: Duration,
}

impl Voters {
    fn new(args: &AccessArgs) -> anyhow::Result<Self> {
        let (Nodes { urls, access }, limit) = (args.secret.nodes(&args.members)?, args.deadline);
        let clients = urls.iter().map(|url| {
            access
                .client(url)
                .connect_wait(CONNECT_TIMEOUT)
                .build_for_node(limit)
        });
        Ok(Self {
            clients: clients.collect::<Result<_, _>>()?,
            limit,
        })
    }

    async fn request<A: DeserializeOwned>(&self, operation: &Operation) -> anyhow::Result<A> {
        let (deadline, mut retries) = (Deadline::after(self.limit), None);
        for voter in self.clients.iter().cycle() {
            let url = voter.url();
            let error = match voter.post_json(OPERATIONS_PATH, operation).await {
                Ok(answer) => return Ok(answer),
                Err(NodeError::Rejected(answer)) => match answer.status() {
                    401 => bail!("{url} wants the cluster secret: check --cluster-secret-file"),
                    404 | 405 => {
                        bail!("{url} is a replica, or runs an older version: name a voter")
                    }
                    429 | 500.. => anyhow!("{}", answer.text()),
                    _ => bail!("{}", answer.text()),
                },
                Err(error) if deadline.has_passed() => anyhow!(error).context(format!(
                    "--deadline has passed. {url} may be waiting for a cell: `tidemark cells list` shows which do not answer"
                )),
                Err(error) => anyhow!(error).context(format!("{url} does not answer")),
            };
            if deadline.has_passed()
                || retries
                    .get_or_insert(Deadline::after(RETRY_TIMEOUT))
                    .has_passed()
            {
                return Err(error.context("the command did not finish, and is safe to repeat"));
            }
            sleep(PAUSE).await;
        }
        bail!("name a voter with --url")
    }
}
