//! `tidemark import` and `tidemark export`: files in the forms that people have, in and out of a database.
//!
//! Everything travels as SQL, by the API that D1's tools use: an import is one transaction, an export one state.
//!
//! ```text
//! file → text::decoded → csv, json, a SQLite file, SQL → Script (SQL in a file) → Remote::import
//! Remote::export → SQL in a file → as it is, or a SQLite file → CSV, JSON
//! ```
//!
//! [`Script`] knows from which line of the source each line of SQL came, so that a refusal names a place there.

pub(crate) mod convert;
mod csv;
mod export;
mod import;
mod json;
mod remote;
mod script;
mod source;
mod table;
#[cfg(test)]
mod tests;
mod text;
mod write;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::ValueEnum;
use indicatif::{ProgressBar, ProgressStyle};
use tidemark_client::Client;

pub(crate) use self::export::{Args as ExportArgs, Destination, dump, out_of, run as export};
pub(crate) use self::import::{Args as ImportArgs, into, run as import, sql_into};
pub(crate) use self::remote::Refused;
use self::remote::Remote;
pub(crate) use self::source::Source;
pub(crate) use self::write::{Form, Rows};
use crate::databases::named;
use crate::token::TokenArgs;

/// How long questions about the schema may take.
const QUESTION_WAIT: Duration = Duration::from_secs(30);

/// Which database of which node.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Target {
    /// Base URL of a node; more than one are tried in order
    #[arg(
        long = "url",
        env = "TIDEMARK_URL",
        value_name = "URL",
        value_delimiter = ','
    )]
    #[arg(default_value = "http://127.0.0.1:8787")]
    urls: Vec<String>,

    #[command(flatten)]
    token: TokenArgs,

    /// Database, by name or UUID [default: the only one there is]
    #[arg(long, short, env = "TIDEMARK_DATABASE", value_name = "NAME")]
    database: Option<String>,
}

impl Target {
    /// A client of these nodes.
    pub(crate) fn client(&self, deadline: Duration) -> anyhow::Result<Client> {
        let mut urls = self.urls.iter();
        let first = urls.next().context("no --url was given")?;
        let access = self.token.access()?;
        let mut builder = access.client(first).deadline(deadline);
        for url in urls {
            builder = builder.url(url);
        }
        Ok(builder.build()?)
    }

    /// The database that was named.
    pub(crate) fn database(&self) -> Option<&str> {
        self.database.as_deref()
    }

    /// A database that is there.
    pub(crate) fn endpoint(&self, client: &Client, database: &str) -> anyhow::Result<Endpoint> {
        let access = self.token.access()?;
        Ok(Endpoint {
            client: client.clone(),
            database: database.to_owned(),
            remote: Remote::new(self.token.http()?, &self.urls, access.token(), database)?,
            is_new: false,
        })
    }

    /// Finds the database that is meant, or makes it.
    async fn connect(&self, create: bool) -> anyhow::Result<Endpoint> {
        let client = self.client(QUESTION_WAIT)?;
        let databases = client.list_databases().await.context("list databases")?;
        let known = |name: &str| {
            let mut databases = databases.iter();
            databases.any(|database| database.name == name || database.uuid == name)
        };
        let mut is_new = false;
        let database = match (&self.database, databases.as_slice()) {
            (Some(name), _) => {
                if !known(name) && create {
                    let made = client.create_database(name.as_str()).await;
                    made.with_context(|| format!("create the database {name}"))?;
                    is_new = true;
                } else if !known(name) {
                    let known = match databases.as_slice() {
                        [] => "nor any other".to_owned(),
                        some => format!("but {}", named(some)),
                    };
                    bail!("there is no database {name}, {known}; import --create makes one");
                }
                name.clone()
            }
            (None, [only]) => only.name.clone(),
            (None, []) => {
                bail!("there is no database yet: import --database NAME --create makes one")
            }
            (None, several) => bail!("say which database with --database: {}", named(several)),
        };
        Ok(Endpoint {
            is_new,
            ..self.endpoint(&client, &database)?
        })
    }

    #[cfg(test)]
    pub(crate) fn at(url: &str) -> Self {
        Self {
            urls: vec![url.to_owned()],
            token: TokenArgs::default(),
            database: None,
        }
    }
}

/// A database that was found.
pub(crate) struct Endpoint {
    client: Client,
    database: String,
    remote: Remote,
    /// It was made for this import.
    is_new: bool,
}

/// What a file holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Format {
    /// SQL, such as a `.dump` of sqlite3
    Sql,
    /// A SQLite database file
    Sqlite,
    /// A table with a header, its cells between commas, semicolons or tabs
    Csv,
    /// JSON objects: a list of them, or one after another
    Json,
}

impl Format {
    /// By the end of the file's name, if that says it.
    fn of_name(path: &Path) -> Option<Self> {
        let end = path.extension()?.to_str()?.to_ascii_lowercase();
        match end.as_str() {
            "sql" | "dump" => Some(Self::Sql),
            "db" | "db3" | "sqlite" | "sqlite3" => Some(Self::Sqlite),
            "csv" | "tsv" | "tab" => Some(Self::Csv),
            "json" | "jsonl" | "ndjson" => Some(Self::Json),
            _ => None,
        }
    }
}

/// Shown on a terminal, nowhere else.
fn bytes_bar(doing: &'static str, bytes: u64) -> ProgressBar {
    let style = "{msg} {bar:30} {bytes}/{total_bytes}, {bytes_per_sec}";
    let style = ProgressStyle::with_template(style).expect("a template that is tested");
    ProgressBar::new(bytes)
        .with_style(style)
        .with_message(doing)
}

fn spinner(doing: impl Into<String>) -> ProgressBar {
    let style = ProgressStyle::with_template("{spinner} {msg} {elapsed}")
        .expect("a template that is tested");
    let bar = ProgressBar::new_spinner()
        .with_style(style)
        .with_message(doing.into());
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}
