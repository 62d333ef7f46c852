//! `tidemark migrations`: numbered SQL files that each run once. Compatible with wrangler, Cloudflare's CLI for D1.

mod apply;
mod baseline;
mod changed_files;
mod checksums;
mod ledger;
mod local;
mod many;
mod missing_files;
mod other_tools;
mod plan;
mod rebuilds;
mod trial;
mod undo;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::json;
use tidemark_migrations::dotenv;
use tidemark_migrations::folder::Folder;
use tidemark_migrations::wrangler::{self, Binding};
use tidemark_protocol::pattern::NamePattern;

use self::ledger::Ledger;
pub(crate) use self::local::{LocalSchema, mentions_statements, read_schema, without_rows};
use self::many::{BulkMigrator, ManyArgs, RolloutArgs};
use self::plan::Plan;
pub(crate) use self::rebuilds::{RebuildCheck, UnsafeRebuild};
use super::db::find_database;
use super::sizes;
use super::statements::{self, Review};
use super::transfer::Target;
use crate::terminal::note;
use crate::{output, progress, terminal};

const TABLE_DEFAULT: &str = "d1_migrations";
/// The timeout of a request. Running a migration has an import's timeout instead.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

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
    List {
        #[command(flatten)]
        args: DatabaseArgs,
        #[command(flatten)]
        many: ManyArgs,
    },
    /// Apply the pending migrations, each as one transaction
    Apply {
        /// Only show what would change, by applying them to a temporary branch
        #[arg(long = "try", conflicts_with = "canary")]
        is_trial: bool,
        #[command(flatten)]
        checks: Checks,
        #[command(flatten)]
        args: DatabaseArgs,
        #[command(flatten)]
        rollout: RolloutArgs,
        #[command(flatten)]
        many: ManyArgs,
    },
    /// Restore the state before a migration, where nothing was written after it
    Undo {
        /// The migration, as `list` shows it
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        migration: String,
        #[command(flatten)]
        args: DatabaseArgs,
        #[command(flatten)]
        many: ManyArgs,
    },
    /// Record migrations as applied without running them, because another tool has
    Baseline {
        #[command(flatten)]
        choice: baseline::BaselineArgs,
        #[command(flatten)]
        args: DatabaseArgs,
        #[command(flatten)]
        many: ManyArgs,
    },
    /// Run another tool's migrator, such as drizzle-kit or Alembic, for each database of a pattern
    Run(many::program::Args),
}

#[derive(clap::Args, Debug)]
struct Checks {
    /// Commit this migration even if dropping a table costs or doubles rows of another, loses a trigger or a unique index, or leaves a search index stale
    #[arg(long, value_name = "MIGRATION")]
    skip_row_check: Vec<String>,
    /// Apply a migration even if another tool's table lists it as failed, or may list it under an earlier name
    #[arg(long)]
    run_doubtful: bool,
    /// Apply a migration even if it has the number or description of a recorded one whose file is missing, or if a seed
    /// has the name of a migration
    #[arg(long)]
    ignore_missing: bool,
    /// Leave out this baseline of Flyway, even if files up to its version seem to be missing
    #[arg(long, value_name = "MIGRATION")]
    skip_baseline: Vec<String>,
    /// Apply the migrations even if a named statement does not compile against the schema that they make, or has a
    /// `require` that cannot fail
    #[arg(long)]
    skip_statements_check: bool,
    /// Accept that this file has changed since it was applied. It does not run again
    #[arg(long, value_name = "MIGRATION")]
    accept_changed: Vec<String>,
    /// What the check of the named statements has found. Whether it stops the command depends on the database.
    #[arg(skip)]
    review: Review,
}

#[derive(clap::Args, Debug)]
struct NewArgs {
    /// What the migration does, such as "add orders"
    description: String,
    /// Make the migration replace the named statements with those of this file
    #[arg(long, value_name = "FILE")]
    statements: Option<PathBuf>,
    /// Database or binding, if wrangler's configuration has several
    #[arg(long, short, env = "TIDEMARK_DATABASE", value_name = "NAME")]
    database: Option<String>,
    #[command(flatten)]
    project: ProjectArgs,
}

#[derive(clap::Args, Debug)]
struct DatabaseArgs {
    /// Database, its binding in wrangler's configuration, or a pattern such as 'tenant-*' [default: the only one]
    #[arg(value_name = "DATABASE")]
    name: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Table of applied migrations [default: wrangler's migrations_table, or d1_migrations]
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// Do not heed another tool's table, because it is about other files
    #[arg(long)]
    ignore_other_tools: bool,
    #[command(flatten)]
    project: ProjectArgs,
    #[command(flatten)]
    target: Target,
}

#[derive(clap::Args, Debug)]
pub(crate) struct ProjectArgs {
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
    /// File that may set CLOUDFLARE_ENV [default: .env and .env.local]
    #[arg(long, value_name = "FILE", help_heading = "wrangler")]
    env_file: Vec<PathBuf>,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    match args.command {
        Command::New(args) => {
            let (folder, _) = args.project.find(args.database.as_deref())?;
            let sql = args
                .statements
                .map(|file| statements::migration(&file, LocalSchema::of(&folder).ok()));
            let path = folder.create(&args.description, &sql.transpose()?.unwrap_or_default())?;
            Ok(writeln!(terminal::stdout(), "{}", path.display())?)
        }
        Command::List { args, many } => match args.pattern(many.needs_pattern())? {
            Some(pattern) => {
                let many = BulkMigrator::begin(pattern, &args, &many, None).await?;
                many.list().await
            }
            None => args.run(async |plan, _| list(&args, plan)).await,
        },
        Command::Apply {
            is_trial,
            mut checks,
            args,
            rollout,
            many,
        } => {
            // An error in finding the folder is ignored here, and reported below.
            if !checks.skip_statements_check
                && let Ok((folder, _)) = args.project.find(args.named())
                && let Some(newest) = local::newest_statements(&folder)
            {
                checks.review = Review::of(LocalSchema::of(&folder), &newest).map_err(|error| {
                    anyhow::anyhow!(
                        "nothing was applied, because the migrations leave a named statement that cannot run: {error:#}. Add a migration that \
                         mends it, or give --skip-statements-check"
                    )
                })?;
            }
            if let Some(pattern) = args.pattern(many.needs_pattern() || rollout.canary.is_some())? {
                let many = BulkMigrator::begin(pattern, &args, &many, Some(&checks)).await?;
                return match is_trial {
                    true => many.try_on_branches(&checks).await,
                    false => many.apply(&rollout, &checks).await,
                };
            }
            let apply = async |plan: &Plan, ledger: &Ledger| {
                let migrations = apply::pending(plan, ledger, &checks).await?;
                match is_trial {
                    true => {
                        changed_files::check(plan, &checks)?;
                        trial::run(&args, &migrations, plan.recorded(), ledger).await
                    }
                    false => {
                        let has_work = !migrations.is_empty();
                        apply::run(&args, &checks, migrations, plan, ledger).await?;
                        if has_work
                            && let Ok(it) = ledger.client.describe_database(&ledger.uuid).await
                        {
                            sizes::warn_of(&[it]);
                        }
                        Ok(())
                    }
                }
            };
            args.run(apply).await
        }
        Command::Undo {
            migration,
            args,
            many,
        } => match args.pattern(many.needs_pattern())? {
            Some(pattern) => {
                let many = BulkMigrator::begin(pattern, &args, &many, None).await?;
                many.undo(&migration).await
            }
            None => {
                args.run(async |plan, ledger| {
                    undo::run(&plan.folder, ledger, &migration, args.json).await
                })
                .await
            }
        },
        Command::Baseline { choice, args, many } => match args.pattern(many.needs_pattern())? {
            Some(pattern) => {
                let many = BulkMigrator::begin(pattern, &args, &many, None).await?;
                many.baseline(&choice).await
            }
            None => {
                args.run(async |plan, ledger| baseline::run(&args, &choice, plan, ledger).await)
                    .await
            }
        },
        Command::Run(args) => many::program::run(args).await,
    }
}

impl ProjectArgs {
    /// Returns wrangler's environment. An empty `--env` means the top level; an empty `CLOUDFLARE_ENV` defers to `.env` files.
    fn environment(&self) -> Option<&str> {
        let is_variable_empty = std::env::var_os(dotenv::VARIABLE).is_some_and(|it| it.is_empty());
        let environment = self.env.as_deref();
        environment.filter(|name| !(name.is_empty() && is_variable_empty))
    }

    /// Applies the project's migrations to an empty database on this machine.
    pub(crate) fn local_schema(&self, database: Option<&str>) -> anyhow::Result<LocalSchema> {
        let (folder, _) = self.find(database)?;
        folder.require()?;
        LocalSchema::of(&folder)
            .map_err(|error| anyhow::anyhow!("{error:#}. {}", statements::SKIPPED_CHECKS))
    }

    fn find(&self, database: Option<&str>) -> anyhow::Result<(Folder, Binding)> {
        let (config, environment) = (self.config.as_deref(), self.environment());
        let binding = wrangler::binding(config, environment, &self.env_file, database)?;
        let mut folder = match &self.dir {
            Some(path) => Folder::new(path.clone(), None)?,
            None => binding.folder()?,
        };
        folder.uses_wrangler = binding.is_configured();
        Ok((folder, binding))
    }
}

impl DatabaseArgs {
    fn named(&self) -> Option<&str> {
        self.name.as_deref().or(self.target.database())
    }

    fn is_named_by_variable(&self) -> bool {
        let variable = std::env::var("TIDEMARK_DATABASE").ok();
        self.name.is_none() && self.named() == variable.as_deref()
    }

    /// Returns the database argument if it is a pattern. `is_needed` means that a given flag requires a pattern.
    fn pattern(&self, is_needed: bool) -> anyhow::Result<Option<NamePattern>> {
        let Some(text) = self.named().filter(|it| it.contains('*')) else {
            ensure!(
                !is_needed,
                "--canary, --except and --template need a pattern of databases, such as 'tenant-*'"
            );
            return Ok(None);
        };
        text.parse().map(Some).with_context(|| format!("'{text}'"))
    }

    /// Returns the arguments that choose the same database, table and folder in another command.
    fn to_arguments(&self, database: Option<&str>) -> Vec<String> {
        let project = &self.project;
        let files = [("--dir", &project.dir), ("--config", &project.config)].into_iter();
        let files = files.filter_map(|(flag, file)| Some((flag, file.as_ref()?)));
        let files = files.chain(project.env_file.iter().map(|file| ("--env-file", file)));
        let names = [
            ("--table", self.table.as_deref()),
            ("--env", project.environment()),
        ];
        let mut words = Vec::from_iter(database.map(str::to_owned));
        words.extend(files.flat_map(|(flag, file)| [flag.to_owned(), file.display().to_string()]));
        for (flag, name) in names {
            match name {
                Some(name) if name.starts_with('-') => words.push(format!("{flag}={name}")),
                Some(name) => words.extend([flag, name].map(str::to_owned)),
                None => {}
            }
        }
        words
    }

    /// Finds the database and runs `command` on it. The database's name is printed first, and added to any error.
    async fn run(
        &self,
        command: impl AsyncFnOnce(&Plan, &Ledger) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let named = self.named();
        let (folder, binding) = self.project.find(named)?;
        let environment = binding.check_environment(named, self.is_named_by_variable())?;
        let describe = |name: &str| format!("database {name}{environment}");
        let client = self.target.client(RESPONSE_TIMEOUT)?;
        let wanted = binding.database(named);
        let found = progress::with_spinner("connecting", find_database(&client, wanted)).await;
        let database = found.map_err(|error| match wanted {
            Some(name) => error.context(describe(name)),
            None => error,
        })?;
        let described = describe(&database.name);
        if !self.json {
            note!("{described}, migrations in '{}'", folder.path.display());
        }
        let table = self.table.clone().or(binding.migrations_table);
        let ledger = Ledger {
            client,
            name: database.name,
            uuid: database.uuid,
            sends_scripts: false,
            table: table.unwrap_or_else(|| TABLE_DEFAULT.to_owned()),
            ignores_other_tools: self.ignore_other_tools,
            nodes: self.target.nodes().clone(),
            arguments: self.to_arguments(named),
        };
        let outcome = async { command(&Plan::read(folder, &ledger).await?, &ledger).await };
        outcome.await.context(described)
    }
}

fn list(args: &DatabaseArgs, plan: &Plan) -> anyhow::Result<()> {
    let entries = plan.entries.iter().flatten();
    let applied = entries.map(|it| {
        (
            it.name.clone(),
            Some(&it.applied_at),
            plan.has_file(&it.name),
        )
    });
    let pending = plan.pending().map(|it| (it.file.path.clone(), None, true));
    let rows: Vec<_> = applied.chain(pending).collect();
    let has_changed = |name: &str| plan.changed.iter().any(|it| it.recorded_as == name);

    let mut out = terminal::stdout();
    if args.json {
        let rows = rows.iter().map(|(name, applied_at, has_file)| {
            let mut row = json!({ "name": name, "applied_at": applied_at, "has_file": has_file });
            if has_changed(name) {
                row["has_changed"] = true.into();
            }
            row
        });
        return Ok(writeln!(out, "{}", serde_json::Value::from_iter(rows))?);
    }
    let mut table = output::blank_table();
    table.set_header(["migration", "state"]);
    for (name, applied_at, has_file) in rows {
        let state = match applied_at {
            None => "pending".to_owned(),
            Some(time) if has_changed(&name) => format!("applied {time} UTC; the file has changed"),
            Some(time) if has_file => format!("applied {time} UTC"),
            Some(time) => format!("applied {time} UTC; the file is missing"),
        };
        table.add_row([name, state].map(|text| terminal::escape(&text)));
    }
    Ok(writeln!(out, "{}", output::render_table(table))?)
}
