//! `tidemark statements check` compiles an app's named statements against the schema that its migrations make. It needs no node.

mod columns;
mod compile;
mod constraints;
mod guards;
mod old_clients;
mod review;
mod traps;
mod types;

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, ensure};
use tidemark_apps::{Definition, VIEW, near_marks, parse_statements, view_sql};
use tidemark_migrations::folder::read_text;

use self::compile::compile;
pub(super) use self::guards::FlawedGuard;
pub(super) use self::old_clients::Released;
pub(super) use self::review::{Installed, Review};
use super::migrations::{LocalSchema, ProjectArgs};
use crate::output::counted;
use crate::terminal::{self, note};

/// The note that is shown if the migrations fail on an empty database.
pub(super) const SKIPPED_CHECKS: &str = "Without the schema, `migrations apply` does not check that the named statements compile, and \
    checks each `require` without looking into views. For all checks, make the migrations work on an empty database too";

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Compile every statement against the schema that the migrations make
    Check {
        /// File of named statements
        #[arg(default_value = "statements.sql")]
        file: PathBuf,
        /// Write their TypeScript types to this file
        #[arg(long, value_name = "FILE")]
        types: Option<PathBuf>,
        /// Database or binding, if wrangler's configuration has several
        #[arg(long, short, env = "TIDEMARK_DATABASE", value_name = "NAME")]
        database: Option<String>,
        #[command(flatten)]
        project: ProjectArgs,
    },
}

pub(crate) fn run(args: Args) -> anyhow::Result<()> {
    let Command::Check {
        file,
        types,
        database,
        project,
    } = args.command;
    let (definitions, mut schema) = (read(&file)?, project.local_schema(database.as_deref())?);
    let (mut compiled, mut mistakes) = (Vec::new(), 0);
    // A rule is compiled with each definition that requires it, but warned of once.
    let mut warned = BTreeSet::new();
    for definition in &definitions {
        let place = |line| format!("{}, line {line}: {}", file.display(), definition.name);
        match compile(&mut schema, definition) {
            Ok(it) => {
                it.warnings
                    .iter()
                    .filter(|&warning| warned.insert(warning.clone()))
                    .for_each(|(line, text)| note!("warning: {} {text}", place(*line)));
                compiled.push((definition, it.columns));
            }
            Err((line, reason)) => {
                note!("{}: {reason}", place(line));
                mistakes += 1;
            }
        }
    }
    let guards = FlawedGuard::find(&definitions, Some(&schema));
    for guard in &guards {
        let level = if guard.is_error() { "" } else { "warning: " };
        note!("{level}{}, line {}: {guard}", file.display(), guard.line);
    }
    ensure!(
        mistakes == 0,
        "{} cannot run",
        counted(mistakes, "statement")
    );
    let open = guards.iter().filter(|it| it.is_error()).count();
    ensure!(
        open == 0,
        "{} may admit everybody",
        counted(open as u64, "guard")
    );
    old_clients::warn(&schema.released, &definitions, &compiled);
    let released = BTreeSet::from_iter(schema.released.iter().map(|it| &it.definition.source));
    if released != BTreeSet::from_iter(definitions.iter().map(|it| &it.source)) {
        note!(
            "the migrations have other statements. To release these: tidemark migrations new statements --statements {}",
            file.display()
        );
    }
    if let Some(path) = types {
        let written = std::fs::create_dir_all(path.parent().unwrap_or(&path))
            .and_then(|()| std::fs::write(&path, types::of(&compiled)));
        written.with_context(|| format!("write '{}'", path.display()))?;
    }
    // Print the token claims that the statements use, so that the user can spot a typo. They cannot be checked offline.
    let claims = BTreeSet::from_iter(definitions.iter().flat_map(Definition::claims));
    Ok(writeln!(
        terminal::stdout(),
        "checked {}{}",
        counted(definitions.len() as u64, "statement"),
        String::from_iter(claims.iter().enumerate().map(|(index, name)| match index {
            0 => format!(", with the claims ${name}"),
            _ => format!(", ${name}"),
        }))
    )?)
}

/// Returns the SQL of a migration that installs a file's named statements. `before` is the schema of the earlier migrations.
pub(super) fn migration(file: &Path, mut before: Option<LocalSchema>) -> anyhow::Result<String> {
    let definitions = read(file)?;
    if let Some(schema) = &mut before {
        // A failure is no mistake yet, because the new migration may also change the schema.
        let compiled = definitions
            .iter()
            .filter_map(|it| Some((it, compile(schema, it).ok()?.columns)));
        let compiled = Vec::from_iter(compiled);
        old_clients::warn(&schema.released, &definitions, &compiled);
    }
    FlawedGuard::find(&definitions, before.as_ref())
        .iter()
        .for_each(FlawedGuard::warn);
    Ok(format!(
        "-- Changes of the schema that these statements need may stand here too.\n\n{}",
        view_sql(&definitions)
    ))
}

fn read(file: &Path) -> anyhow::Result<Vec<Definition>> {
    let (text, file) = (read_text(file)?, file.display());
    for (line, mark) in near_marks(&text) {
        note!(
            "warning: {file}, line {line}: this comment has no effect. If you mean the mark `{mark}`, write exactly that word after `--`, on a line of its own"
        );
    }
    parse_statements(&text).map_err(|error| anyhow!("{file}, {error}"))
}

/// Returns the named statements that the migrations have installed in their view.
fn read_installed(schema: &mut LocalSchema) -> anyhow::Result<Vec<Definition>> {
    let kind = schema.query_strings(&format!(
        "SELECT type FROM sqlite_schema WHERE name = '{VIEW}' COLLATE NOCASE"
    ));
    let kind = kind.map_err(anyhow::Error::msg)?.concat().concat();
    if kind.is_empty() {
        return Ok(Vec::new());
    }
    ensure!(
        kind == "view",
        "{VIEW} must be a view, because any token that may write could change a table"
    );
    let rows = schema
        .query_strings(&format!("SELECT name, source FROM {VIEW}"))
        .map_err(anyhow::Error::msg)?;
    let parse = |row: &Vec<String>| {
        Definition::of_source(&row[0], &row[1]).map_err(|reason| anyhow!("{}: {reason}", row[0]))
    };
    rows.iter().map(parse).collect()
}
