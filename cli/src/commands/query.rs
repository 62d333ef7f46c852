//! `tidemark query`: runs one SELECT on every database that matches a pattern, and prints all rows or none.

use std::cell::Cell;
use std::io::{self, BufWriter, Write as _};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use tidemark_client::{FailureKind, MatchedDatabase, RawResult};
use tidemark_convert::{RowFormat, RowWriter};
use tidemark_engine::{FileError, SqliteFile};
use tidemark_protocol::dump::{quoted, write_value};
use tidemark_protocol::pattern::NamePattern;
use tidemark_protocol::render::{AnswerLimit, ResultSink};
use tidemark_protocol::sql::{only_reads, statements};
use tidemark_protocol::{Value, ValueRef};

use super::matching::{Matching, MatchingArgs, Outcome, Outcomes};
use crate::access::NodeArgs;
use crate::output::{self, counted};
use crate::progress::Progress;
use crate::shell::render;
use crate::terminal::{self, note};

/// The first column of the rows. It has the name of the database that each came from.
const DATABASE_COLUMN: &str = "database";
/// The memory limit for rows, which are all buffered until the last database has answered.
const ROWS_BYTES_MAX: usize = 1 << 30;
/// The command stops querying once this many databases have failed. It would print no rows anyway.
const FAILURES_MAX: usize = 10;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// The databases, such as 'tenant-*'
    pattern: NamePattern,
    /// The SELECT that runs on each of them
    sql: String,
    /// A second SELECT, over the table `results` of all their rows; its column `database` has their names
    #[arg(long, value_name = "SQL")]
    combine: Option<String>,
    /// How rows look
    #[arg(long, value_enum, value_name = "MODE", default_value = "table")]
    mode: Mode,
    /// In the mode csv, put ' before texts that a spreadsheet would run as formulas
    #[arg(long)]
    escape_formulas: bool,
    /// How long one database may take, retries included
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = humantime::parse_duration)]
    deadline: Duration,
    #[command(flatten)]
    nodes: NodeArgs,
    #[command(flatten)]
    matching: MatchingArgs,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Mode {
    /// Boxes, for people
    Table,
    /// A header, and cells between commas
    Csv,
    /// A list of objects
    Json,
}

#[derive(Default)]
struct Rows {
    columns: Vec<String>,
    rows: Vec<Vec<Value>>,
    /// The double-quoted words of `--combine` that SQLite took for strings.
    strings: Vec<String>,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    check_select(&args.sql, "the SQL")?;
    if let Some(combine) = &args.combine {
        check_select(combine, "--combine")?;
    }
    let client = args.nodes.client(args.deadline)?;
    let matching = Matching::list(&client, args.pattern.clone(), &args.matching).await?;
    matching.refuse_unmarked_branches().await?;
    let held = Cell::new(0);
    let ask = async |database: &MatchedDatabase| {
        // Use no session, so that the leader answers. A replica would first have to fetch a copy of each database.
        let query = client
            .database(database.uuid.to_string())
            .prepare(&*args.sql);
        let result = match query.raw().await {
            // Make the timeout a permanent error: a retry would only repeat the slow query.
            Err(error) if error.kind() == Some(FailureKind::Deadline) => bail!(
                "the query did not end within {}: give it more time with --deadline, or add an index",
                humantime::format_duration(args.deadline)
            ),
            result => result?,
        };
        output::refuse_strings(&result.meta.double_quoted_strings)?;
        held.set(held.get() + result.rows.iter().flatten().map(bytes_of).sum::<usize>());
        ensure!(
            held.get() <= ROWS_BYTES_MAX,
            "the rows of all databases take more than 1 GiB: select fewer, or sum them up in each database"
        );
        Ok(result)
    };
    let outcomes = matching
        .each(&matching.databases, "asking", FAILURES_MAX, ask)
        .await;
    let mut rows = join(outcomes)?;
    if let Some(sql) = &args.combine {
        let _progress = Progress::spinner("combining");
        rows = combine(rows, sql).context("--combine")?;
    }
    if matches!(args.mode, Mode::Json) {
        check_json_keys(&rows.columns)?;
    }
    match print(&rows, &args) {
        // A closed pipe (as with `| head`) is not an error.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        printed => Ok(printed?),
    }
}

fn check_select(sql: &str, what: &str) -> anyhow::Result<()> {
    ensure!(
        statements(sql).count() == 1 && only_reads(sql),
        "{what} must be one complete SELECT. To write to many databases, use `tidemark migrations apply`"
    );
    Ok(())
}

/// Fails if two columns have the same name, because a JSON object would keep only one.
fn check_json_keys(columns: &[String]) -> anyhow::Result<()> {
    for (at, name) in columns.iter().enumerate() {
        ensure!(
            !columns[..at].contains(name),
            "two columns would be called {name}, and JSON would keep only one: give one another name with AS"
        );
    }
    Ok(())
}

fn bytes_of(value: &Value) -> usize {
    size_of::<Value>()
        + match value {
            Value::Text(text) => text.len(),
            Value::Blob(bytes) => bytes.len(),
            Value::Null | Value::Integer(_) | Value::Real(_) => 0,
        }
}

/// Concatenates the rows of all databases. Fails unless all have answered, with the same columns.
fn join(mut outcomes: Outcomes<RawResult>) -> anyhow::Result<Rows> {
    // SQLite ignores the case of a name.
    let key = |result: &RawResult| {
        Vec::from_iter(result.columns.iter().map(|it| it.to_ascii_lowercase()))
    };
    let mut all = Vec::from_iter(
        outcomes
            .done()
            .map(|(database, result)| (key(result), database, result)),
    );
    all.sort_by(|one, other| one.0.cmp(&other.0));
    let most = all
        .chunk_by(|one, other| one.0 == other.0)
        .max_by_key(|it| it.len());
    let usual = most.map(|it| &it[0]).map(|(key, database, result)| {
        (key.clone(), database.name.clone(), result.columns.clone())
    });
    let (usual_key, example, columns) = usual.unwrap_or_default();
    for (_, outcome) in outcomes.iter_mut() {
        if let Outcome::Done(result) = outcome
            && key(result) != usual_key
        {
            let (own, usual) = (result.columns.join(", "), columns.join(", "));
            *outcome = Outcome::Failed(format!(
                "its columns are ({own}), and those of {example} are ({usual})"
            ));
        }
    }
    let (answered, all) = (outcomes.done().count(), outcomes.len());
    if answered < all {
        note!("{}", outcomes.describe_unfinished().trim_end());
        let has_failed = outcomes
            .iter()
            .any(|(_, it)| matches!(it, Outcome::Failed(_)));
        let advice = if has_failed {
            "Mend the cause"
        } else {
            "Try again"
        };
        bail!(
            "no rows are printed, because only {answered} of {} gave theirs. {advice}, or leave some out with --except",
            counted(all as u64, "database")
        );
    }
    let mut rows = Vec::new();
    for (database, outcome) in outcomes.0 {
        if let Outcome::Done(result) = outcome {
            let name = || std::iter::once(Value::from(database.name.as_str()));
            rows.extend(
                result
                    .rows
                    .into_iter()
                    .map(|row| Vec::from_iter(name().chain(row))),
            );
        }
    }
    let columns = std::iter::once(DATABASE_COLUMN.to_owned()).chain(columns);
    let columns = Vec::from_iter(columns);
    for (at, name) in columns.iter().enumerate() {
        ensure!(
            !columns[..at].iter().any(|it| it.eq_ignore_ascii_case(name)),
            "two columns would be called {name}: give one another name with AS. The first column is always `{DATABASE_COLUMN}`"
        );
    }
    Ok(Rows {
        columns,
        rows,
        strings: Vec::new(),
    })
}

/// Runs a query on a temporary table of these rows. Its columns have no types, so each value stays as it is.
fn combine(Rows { columns, rows, .. }: Rows, sql: &str) -> anyhow::Result<Rows> {
    let columns = Vec::from_iter(columns.iter().map(|it| quoted(it))).join(", ");
    let mut script = format!("CREATE TABLE results({columns});\n").into_bytes();
    for row in rows {
        script.extend_from_slice(b"INSERT INTO results VALUES");
        for (at, value) in row.iter().enumerate() {
            script.push(if at == 0 { b'(' } else { b',' });
            write_value(&mut script, value.borrowed());
        }
        script.extend_from_slice(b");\n");
    }
    let folder = tempfile::tempdir().context("make a temporary folder")?;
    let (path, script) = (folder.path().join("results"), String::from_utf8(script)?);
    let mut file = SqliteFile::create(&path, &script, usize::MAX)?;
    drop(script);
    let mut combined = Rows::default();
    match file.read(sql, &mut combined) {
        // Omit the path of the temporary file, which is of no use to the user.
        Err(FileError::Sqlite { reason, .. }) => {
            bail!("{reason}. The table is results({columns})")
        }
        read => read?,
    }
    output::refuse_strings(&combined.strings)
        .map_err(|error| anyhow!("{error}. The table is results({columns})"))?;
    Ok(combined)
}

fn print(Rows { columns, rows, .. }: &Rows, args: &Args) -> io::Result<()> {
    let mut out = BufWriter::new(terminal::stdout());
    let format = match args.mode {
        Mode::Table => {
            writeln!(
                out,
                "{}",
                output::render_table(render::table(Some(columns), rows))
            )?;
            return out.flush();
        }
        Mode::Csv => RowFormat::Csv,
        Mode::Json => RowFormat::Json,
    };
    let mut writer = RowWriter::new(&mut out, format).escape_formulas(args.escape_formulas);
    writer.begin(columns.clone())?;
    rows.iter().try_for_each(|row| writer.row(row))?;
    let formulas = writer.formula_note();
    writer.finish()?;
    out.flush()?;
    if let Some(formulas) = formulas {
        note!("{formulas}");
    }
    Ok(())
}

impl ResultSink for Rows {
    fn double_quoted_string(&mut self, word: &str) {
        self.strings.push(word.to_owned());
    }

    fn columns(&mut self, names: &[&str]) -> Result<(), AnswerLimit> {
        self.columns = names.iter().map(|name| (*name).to_owned()).collect();
        Ok(())
    }

    fn begin_row(&mut self) {
        self.rows.push(Vec::new());
    }

    fn cell(&mut self, _: usize, value: ValueRef<'_>) {
        let row = self.rows.last_mut().expect("a row has begun");
        row.push(value.to_owned());
    }

    fn reset(&mut self) {
        *self = Self::default();
    }
}
