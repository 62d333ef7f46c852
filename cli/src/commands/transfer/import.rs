//! `tidemark import`: a file goes in as one transaction, or not at all.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use tidemark_convert::{Source, Table, to_sql};
use tidemark_protocol::FailureKind;
use tidemark_protocol::convert::{Allowed, COLUMNS, ColumnRow};
use tokio::task::spawn_blocking;

use super::remote::{OutcomeUnknown, Refused};
use super::{Endpoint, Target};
use crate::progress::Progress;
use crate::terminal::note;

/// A query that returns a row if the table `?1` is STRICT.
const STRICT: &str = "SELECT 1 FROM pragma_table_list(?1) WHERE \"strict\"";

/// What to import, and where to.
#[derive(clap::Args, Debug)]
#[command(override_usage = "tidemark import [OPTIONS] [DATABASE] <FILE>")]
pub(crate) struct Args {
    #[command(flatten)]
    source: Source,

    /// With two words, this is the file, and the first one is the database. clap's own optional first argument would fail if a
    /// flag stood between the two.
    #[arg(hide = true, value_name = "FILE")]
    second: Option<PathBuf>,

    #[command(flatten)]
    target: Target,

    /// Make the database if there is none of this name
    #[arg(long)]
    create: bool,
}

/// Imports the file.
pub(crate) async fn run(mut args: Args) -> anyhow::Result<()> {
    if let Some(file) = args.second {
        let first = std::mem::replace(&mut args.source.file, file);
        let name = first.to_string_lossy().into_owned();
        ensure!(
            !name.contains(['.', '/']),
            "'{name}' is not the name of a database. An import takes one file: tidemark import DATABASE FILE"
        );
        args.target.override_database(Some(name));
    }
    ensure!(
        !args.create || args.target.database().is_some(),
        "--create needs the name of the database: tidemark import DATABASE FILE --create"
    );
    let endpoint = args.target.connect(args.create).await?;
    let outcome = import_file(&args.source, &endpoint).await;
    if let Err(error) = &outcome
        && endpoint.is_new
        && !error.is::<OutcomeUnknown>()
    {
        // An import is atomic, so the new database is still empty.
        let gone = endpoint.client.delete_database(&endpoint.database).await;
        if let Err(error) = gone {
            note!(
                "warning: nothing was imported, and the new, empty database {} may remain: {error}",
                endpoint.database
            );
        }
    }
    outcome.map(drop)
}

/// Imports a file into an existing database. Returns the bookmark after the import.
pub(crate) async fn import_file(
    args: &Source,
    endpoint: &Endpoint,
) -> anyhow::Result<Option<String>> {
    import_as(args, &args.file.display().to_string(), endpoint).await
}

/// Like [`import_file`] for a temporary file of SQL, which messages call `name`.
pub(crate) async fn import_sql(
    path: &Path,
    name: &str,
    endpoint: &Endpoint,
) -> anyhow::Result<Option<String>> {
    let mut source =
        Source::parse_words(&["--format=sql", "--encoding=utf-8", name].map(str::to_owned))?;
    source.file = path.to_owned();
    import_as(&source, name, endpoint).await
}

/// Imports a file that messages call `source`.
async fn import_as(
    args: &Source,
    source: &str,
    endpoint: &Endpoint,
) -> anyhow::Result<Option<String>> {
    let database = endpoint.client.database(&endpoint.database);
    let columns = database
        .prepare(COLUMNS)
        .bind(args.table())
        .all::<ColumnRow>();
    let mut known = match columns.await {
        // The table name belongs to a broken view. Ignore that here: an import that needs the table fails later.
        Err(error) if error.kind() == Some(FailureKind::Sql) => None,
        columns => Table::of(columns.context("read the schema")?.rows),
    };
    if let Some(table) = &mut known {
        let found = database.prepare(STRICT).bind(args.table()).raw().await;
        table.is_strict = !found.context("read the schema")?.rows.is_empty();
    }
    let file = args.clone();
    let reading = || Progress::spinner("reading");
    let script = spawn_blocking(move || {
        to_sql(
            &file,
            &file.file,
            known.as_ref(),
            Allowed::ALL,
            usize::MAX,
            reading,
        )
    });
    let script = script.await?.with_context(|| source.to_owned())?;
    for note in &script.converted.notes {
        note!("{note}");
    }
    let request = endpoint.client.new_request_id();
    let mut done = endpoint.remote.import(source, &script, request).await;
    let refused = done.as_ref().err().and_then(|error| error.downcast_ref());
    if matches!(refused, Some(Refused(text)) if text.contains("foreign key mismatch"))
        && let Some(again) = script.with_keys_checked_last()?
    {
        note!(
            "a foreign key lacks its unique index: trying again, with the keys checked at the end"
        );
        let request = endpoint.client.new_request_id();
        done = endpoint.remote.import(source, &again, request).await;
    }
    let bookmark = done.map_err(|error| match error.downcast::<Refused>() {
        Ok(Refused(text)) => Refused(script.converted.locate(source, &text)).into(),
        Err(unsettled) => unsettled,
    })?;
    note!("imported {source} into {}", endpoint.database);
    Ok(bookmark)
}
