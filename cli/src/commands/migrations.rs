//! `tidemark migrations`: numbered SQL files that each run once. The folder and the table are those of wrangler.

mod apply;
mod folder;
mod ledger;
mod script;
mod trial;
mod wrangler;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;

use self::folder::Folder;
use self::ledger::Ledger;
use self::wrangler::Binding;
use super::db::find_database;
use super::transfer::Target;
use crate::{output, progress, terminal};

const TABLE_DEFAULT: &str = "d1_migrations";
/// How long a request may take. A migration has the time of an import instead.
const ANSWER_WAIT: Duration = Duration::from_secs(30);

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Create an empty migration file with the next number
    New(NewArgs),
    /// Show which migrations are applied and which are pending
    List(DatabaseArgs),
    /// Apply the pending migrations, each as one transaction
    Apply {
        /// Only show what would change, by applying them to a temporary branch
        #[arg(long = "try")]
        is_trial: bool,
        #[command(flatten)]
        args: DatabaseArgs,
    },
}

#[derive(clap::Args, Debug)]
struct NewArgs {
    /// What the migration does, such as "add orders"
    description: String,
    /// Database or binding, if wrangler's configuration has several
    #[arg(long, short, env = "TIDEMARK_DATABASE", value_name = "NAME")]
    database: Option<String>,
    #[command(flatten)]
    project: ProjectArgs,
}

#[derive(clap::Args, Debug)]
struct DatabaseArgs {
    /// Database, or its binding in wrangler's configuration [default: the only one]
    #[arg(value_name = "DATABASE")]
    name: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Table of applied migrations [default: wrangler's migrations_table, or d1_migrations]
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    #[command(flatten)]
    project: ProjectArgs,
    #[command(flatten)]
    target: Target,
}

#[derive(clap::Args, Debug)]
struct ProjectArgs {
    /// Folder of the files [default: wrangler's migrations_dir, or migrations]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Configuration file [default: wrangler.json, .jsonc or .toml, here or above]
    #[arg(long, value_name = "FILE", help_heading = "wrangler")]
    config: Option<PathBuf>,
    /// Environment in that file
    #[arg(long, env = "CLOUDFLARE_ENV", value_name = "NAME")]
    #[arg(help_heading = "wrangler")]
    env: Option<String>,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    match args.command {
        Command::New(args) => {
            let (folder, _) = args.project.find(args.database.as_deref())?;
            let path = folder.create(&args.description)?;
            Ok(writeln!(terminal::stdout(), "{}", path.display())?)
        }
        Command::List(args) => list(&args).await,
        Command::Apply { is_trial, args } if is_trial => trial::run(&args).await,
        Command::Apply { args, .. } => apply::run(&args).await,
    }
}

impl ProjectArgs {
    fn find(&self, database: Option<&str>) -> anyhow::Result<(Folder, Binding)> {
        let binding = wrangler::binding(self.config.as_deref(), self.env.as_deref(), database)?;
        let folder = match &self.dir {
            Some(path) => Folder::new(path.clone(), None)?,
            None => binding.folder()?,
        };
        Ok((folder, binding))
    }
}

impl DatabaseArgs {
    async fn open(&self) -> anyhow::Result<(Folder, Ledger)> {
        let named = self.name.as_deref().or(self.target.database());
        let (folder, binding) = self.project.find(named)?;
        let client = self.target.client(ANSWER_WAIT)?;
        let found = find_database(&client, binding.database(named));
        let database = progress::during("connecting", found).await?;
        let table = self.table.clone().or(binding.migrations_table);
        let ledger = Ledger {
            client,
            database,
            table: table.unwrap_or_else(|| TABLE_DEFAULT.to_owned()),
        };
        Ok((folder, ledger))
    }
}

async fn list(args: &DatabaseArgs) -> anyhow::Result<()> {
    let (folder, ledger) = args.open().await?;
    let mut files = folder.names()?;
    let mut rows = Vec::new();
    for entry in ledger.read().await?.unwrap_or_default() {
        let has_file = files.contains(&entry.name);
        files.retain(|name| *name != entry.name);
        rows.push((entry.name, Some(entry.applied_at), has_file));
    }
    rows.extend(files.into_iter().map(|name| (name, None, true)));

    let mut out = terminal::stdout();
    if args.json {
        let rows = rows.iter().map(|(name, applied_at, has_file)| {
            json!({ "name": name, "applied_at": applied_at, "has_file": has_file })
        });
        return Ok(writeln!(out, "{}", serde_json::Value::from_iter(rows))?);
    }
    let mut table = output::blank_table();
    table.set_header(["migration", "state"]);
    for (name, applied_at, has_file) in rows {
        let state = match applied_at {
            None => "pending".to_owned(),
            Some(time) if has_file => format!("applied {time} UTC"),
            Some(time) => format!("applied {time} UTC; the file is missing"),
        };
        table.add_row([name, state].map(|text| terminal::escape(&text)));
    }
    Ok(writeln!(out, "{}", output::fitted(table))?)
}
