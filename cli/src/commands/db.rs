//! `tidemark db` manages databases. Results go to standard output, and prompts to standard error.

mod backups;
mod diff;
mod display;
mod double_quotes;
mod edit;
mod erase;
mod follow;
mod history;
mod moves;
mod reads;
mod restore;
pub(crate) mod revert;
pub(crate) mod slow_queries;

use std::fmt::Display;
use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde::Serialize;
use tidemark_client::{
    CellId, Client, DatabaseInfo, FailureKind, Moment, NewDatabase, Past, Reads,
};
use tidemark_protocol::node::SizeLimit;

pub(crate) use self::display::{INDEX_DIFFERS, preview_text, row_cells};
pub(crate) use self::history::{gaps_text, history_text, lacks_table, other_tables};
use super::sizes;
use crate::access::NodeArgs;
use crate::output::named;
use crate::progress::with_spinner;
use crate::terminal::note;
use crate::{moment, terminal};

/// The timeout of a request, except for those that process a whole database.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(clap::Args, Debug)]
#[command(mut_args = |flag| flag.global(true))]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,

    /// Print JSON
    #[arg(long, display_order = 100)]
    json: bool,

    #[command(flatten)]
    nodes: NodeArgs,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Create a database, empty or from a template
    Create(CreateArgs),
    /// List the databases, and show which are suspended or near their size limit
    List {
        /// List those that can be undeleted instead
        #[arg(long)]
        deleted: bool,
    },
    /// Show a database's size, settings and current bookmark
    Info(OptionalDatabase),
    /// Change the size limit or other settings of a database or of a pattern, or suspend it
    Edit(edit::Args),
    /// Show or set whether a database takes "misspelt" columns for strings
    DoubleQuotes(double_quotes::Args),
    /// Move a database to another region while it is in use
    Move(moves::Args),
    /// Move databases to the region from which their writes come
    Follow(follow::Args),
    /// Delete a database
    Delete {
        /// Name or UUID
        database: String,
        /// Do not ask at a terminal
        #[arg(long, short)]
        yes: bool,
    },
    /// Delete a database for good, with its history and its backups
    Erase(erase::Args),
    /// Bring back a deleted database
    Undelete {
        /// Name or UUID. A name means the database that was deleted last
        database: String,
        /// Give it another name
        #[arg(long = "as", value_name = "NAME")]
        new_name: Option<String>,
    },
    /// Create a database from the present or a past state of another one
    Branch {
        /// Name or UUID of the database to copy
        database: String,
        /// Name of the new database
        name: String,
        /// State to copy: '5m ago', '2026-12-26 09:46', a bookmark or its short form [default: now]
        #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
        at: Option<Moment>,
    },
    /// List transactions and the rows that they changed, to find the moment before a mistake
    History(history::Args),
    /// Show what differs between two states, or between a branch and its parent
    Diff(diff::Args),
    /// List the queries that cost most at all nodes, and the indexes that would help them
    SlowQueries(slow_queries::Args),
    /// Bring a database back to a past state
    Restore(restore::Args),
    /// Undo one transaction, or a range, and keep the later ones
    Revert(revert::Args),
}

#[derive(clap::Args, Debug)]
struct CreateArgs {
    /// Letters, digits, '-' and '_'
    name: String,
    /// Begin it as a copy of this database, with its jurisdiction and size limit
    #[arg(long, value_name = "DATABASE")]
    template: Option<String>,
    /// Keep the data in the regions of this jurisdiction, such as eu
    #[arg(long, value_name = "NAME")]
    jurisdiction: Option<String>,
    /// Take its writes in this region, such as weur, if that has a cell [default: the node's region]
    #[arg(long, value_name = "REGION")]
    location: Option<String>,
    /// Create it in the cell of this number
    #[arg(long, value_name = "NUMBER", conflicts_with = "location")]
    cell: Option<CellId>,
    /// Keep no copies on replicas
    #[arg(long)]
    no_replicas: bool,
    /// Refuse writes that make it larger than this, such as 1GiB [default: the voters' --database-size]
    #[arg(long, value_name = "SIZE", value_parser = edit::parse_size_limit)]
    size_limit: Option<SizeLimit>,
    /// Where reads without a bookmark run: 'session' at any node, 'fresh' at the leader, or 'global' at replicas that writes wait for. Only 'session' can miss a write [default: the template's, or the voters' --database-reads]
    #[arg(long)]
    reads: Option<Reads>,
}

#[derive(clap::Args, Debug)]
struct OptionalDatabase {
    /// Name or UUID; wins over --database
    #[arg(value_name = "DATABASE")]
    name: Option<String>,
    /// Database, by name or UUID [default: the only one there is]
    #[arg(long, short, env = "TIDEMARK_DATABASE", value_name = "NAME")]
    database: Option<String>,
}

impl OptionalDatabase {
    fn name(&self) -> Option<&str> {
        self.name.as_deref().or(self.database.as_deref())
    }
}

/// The client and options that all `db` subcommands share.
struct Databases {
    client: Client,
    nodes: NodeArgs,
    json: bool,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let databases = Databases {
        client: args.nodes.client(RESPONSE_TIMEOUT)?,
        nodes: args.nodes,
        json: args.json,
    };
    match args.command {
        Command::Create(args) => databases.create(args).await,
        Command::List { deleted } => databases.list(deleted).await,
        Command::Info(database) => databases.info(database.name()).await,
        Command::Edit(args) => databases.edit(args).await,
        Command::DoubleQuotes(args) => databases.double_quotes(args).await,
        Command::Move(args) => databases.move_database(args).await,
        Command::Follow(args) => databases.follow(args).await,
        Command::Erase(args) => databases.erase(args).await,
        Command::Delete { database, yes } => databases.delete(&database, yes).await,
        Command::Undelete { database, new_name } => {
            databases.undelete(&database, new_name.as_deref()).await
        }
        Command::Branch { database, name, at } => databases.branch(&database, &name, at).await,
        Command::History(args) => databases.history(args).await,
        Command::Diff(args) => databases.diff(args).await,
        Command::SlowQueries(args) => databases.slow_queries(args).await,
        Command::Restore(args) => databases.restore(args).await,
        Command::Revert(args) => databases.revert(args).await,
    }
}

impl Databases {
    async fn create(&self, args: CreateArgs) -> anyhow::Result<()> {
        let mut new = NewDatabase::named(&args.name);
        if let Some(template) = args.template {
            new = new.template(template);
        }
        if args.no_replicas {
            new = new.replicated(false);
        }
        if let Some(jurisdiction) = args.jurisdiction {
            new = new.jurisdiction(jurisdiction);
        }
        if let Some(location) = &args.location {
            new = new.location_hint(location);
        }
        if let Some(SizeLimit(Some(bytes))) = args.size_limit {
            new = new.size_limit(bytes);
        }
        if let Some(reads) = args.reads {
            new = new.reads(reads);
        }
        if let Some(cell) = args.cell {
            new = new.cell(cell);
        }
        let made = with_spinner("creating", self.client.create_database(new)).await?;
        if let (Some(wanted), Some(region)) = (&args.location, &made.running_in_region)
            && !wanted.eq_ignore_ascii_case(region)
        {
            terminal::note!(
                "{} takes its writes in {region}, not in {wanted}",
                made.name
            );
        }
        self.warn_without_backup(&made.name, made.cell).await;
        self.warn_of_old_copies(&made).await;
        let place = display::place(&made).map(|place| format!(" in {place}"));
        let place = place.unwrap_or_default();
        self.print(
            &made,
            format!("created {} ({}){place}", made.name, made.uuid),
        )
    }

    async fn list(&self, deleted: bool) -> anyhow::Result<()> {
        let databases = match deleted {
            true => with_spinner("listing", self.client.list_deleted_databases()).await?,
            false => {
                let mut all = with_spinner("listing", self.client.list_databases()).await?;
                sizes::measure(&self.client, &mut all).await;
                all
            }
        };
        self.print(&databases, display::list_text(&databases, deleted))
    }

    async fn info(&self, database: Option<&str>) -> anyhow::Result<()> {
        let uuid = find_database(&self.client, database).await?.uuid;
        let both = async {
            tokio::try_join!(
                self.client.describe_database(&uuid),
                self.client.current_bookmark(&uuid)
            )
        };
        let (info, bookmark) = with_spinner("asking the leader", both).await?;
        let mut document = serde_json::to_value(&info)?;
        document["bookmark"] = bookmark.to_string().into();
        let backup = self.has_backup(info.cell).await;
        if let Some(backup) = backup {
            document["backup"] = backup.into();
        }
        self.print(&document, display::info_text(&info, bookmark, backup))
    }

    async fn delete(&self, database: &str, yes: bool) -> anyhow::Result<()> {
        let info = find_database(&self.client, Some(database)).await?;
        let name = &info.name;
        if !yes {
            self.confirm(&format!("Delete {name}")).await?;
        }
        let deleting = self.client.delete_database_with_warnings(&info.uuid);
        let warnings = with_spinner("deleting", deleting).await?;
        if !warnings.is_empty() {
            note!("warning: {}", warnings.join("; "));
            return self.print(&info, format!("deleted {name}"));
        }
        let undo = self.nodes.command_line(&["db", "undelete", &info.uuid]);
        self.print(
            &info,
            format!("deleted {name}\nto undo this while its history is kept: {undo}"),
        )
    }

    async fn undelete(&self, database: &str, new_name: Option<&str>) -> anyhow::Result<()> {
        let living = self.client.describe_database(database).await.ok();
        let undeleting = self
            .client
            .undelete_database_with_warnings(database, new_name);
        let (made, warnings) = match with_spinner("undeleting", undeleting).await {
            Err(error) if error.kind() == Some(FailureKind::DatabaseExists) => {
                bail!("{error}: choose another name with --as NAME")
            }
            Err(error) if error.kind() == Some(FailureKind::NoDatabase) => {
                bail!(
                    "the leader finds no deleted database {database}: see `tidemark db list --deleted`. Without a history it finds none"
                )
            }
            made => made?,
        };
        if living.is_some_and(|it| it.uuid == made.uuid) {
            let text = format!("{} is not deleted, so nothing was changed", made.name);
            return self.print(&made, text);
        }
        for warning in warnings {
            note!("warning: {warning}");
        }
        self.warn_without_backup(&made.name, made.cell).await;
        self.warn_of_old_copies(&made).await;
        self.print(
            &made,
            format!("undeleted {}; its UUID is now {}", made.name, made.uuid),
        )
    }

    async fn branch(&self, database: &str, name: &str, at: Option<Moment>) -> anyhow::Result<()> {
        let source = find_database(&self.client, Some(database)).await?;
        let branch = async {
            let at = match at {
                Some(at) => Some(self.client.find_bookmark(&source.uuid, at).await?),
                None => None,
            };
            self.client
                .branch_database(&source.uuid, name, at.map(Past::Bookmark))
                .await
        };
        let made = with_spinner("branching", branch).await?;
        self.warn_without_backup(name, made.cell).await;
        self.warn_of_old_copies(&made).await;
        self.print(
            &made,
            format!("created {name} ({}) from {}", made.uuid, source.name),
        )
    }

    /// Prompts for confirmation, and fails unless the answer is yes. Skipped if standard input is not a terminal.
    async fn confirm(&self, action: &str) -> anyhow::Result<()> {
        if !io::stdin().is_terminal() {
            return Ok(());
        }
        let question = format!("{action} at {}?", self.nodes.resolve()?.urls[0]);
        write!(io::stderr(), "{} [y/N] ", terminal::escape_line(&question))?;
        let answer = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await?;
        require_yes(&answer.transpose()?.unwrap_or_default())
    }

    fn print(&self, document: &impl Serialize, text: impl Display) -> anyhow::Result<()> {
        let mut out = terminal::stdout();
        let written = match self.json {
            true => writeln!(out, "{}", serde_json::to_string_pretty(document)?),
            false => writeln!(out, "{text}"),
        };
        match written {
            // A closed pipe (as with `| head`) is not an error.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            written => Ok(written?),
        }
    }
}

/// Fails unless the answer to a question is yes.
pub(crate) fn require_yes(answer: &str) -> anyhow::Result<()> {
    let answer = answer.trim().trim_end_matches(';').to_lowercase();
    ensure!(
        answer == "y" || answer == "yes",
        "not confirmed: nothing was changed"
    );
    Ok(())
}

/// Finds the database with this name or UUID, or else the only one there is.
pub(crate) async fn find_database(
    client: &Client,
    name: Option<&str>,
) -> anyhow::Result<DatabaseInfo> {
    let _progress = crate::progress::Progress::spinner("connecting");
    let Some(name) = name else {
        return match client
            .list_databases()
            .await
            .context("list databases")?
            .as_slice()
        {
            [only] => Ok(only.clone()),
            [] => bail!(display::NO_DATABASE),
            several => bail!("say which database: {}", named(several)),
        };
    };
    // Fall back to the list of databases, which also works for a token with only the `administer` permission.
    let error = match client.describe_database(name).await {
        Err(error)
            if matches!(
                error.kind(),
                Some(FailureKind::NoDatabase | FailureKind::Forbidden | FailureKind::Damaged)
            ) =>
        {
            error
        }
        described => return Ok(described?),
    };
    let all = client.list_databases().await.context("list databases")?;
    match all.iter().find(|it| it.name == name || it.uuid == name) {
        Some(found) => Ok(found.clone()),
        None if error.kind() != Some(FailureKind::NoDatabase) => Err(error.into()),
        None if all.is_empty() => bail!("there is no database {name}, nor any other"),
        None => bail!("there is no database {name}, but {}", named(&all)),
    }
}
