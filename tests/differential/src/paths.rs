//! The paths by which SQL reaches a node, each behind the same [`Client`].

mod d1;
mod hrana;
mod import;
mod shell;

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::Context;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde_json::{Value as Json, json};
use tokio::process::Command;

use self::d1::D1;
pub(crate) use self::hrana::Stream;
use self::shell::Shell;
use crate::oracle::Answer;
use crate::program::{Program, Statement, Step, Value};
use crate::table::Table;

/// A way to send SQL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Path {
    /// `query` of D1's REST API.
    Query,
    /// `raw` of D1's REST API.
    Raw,
    /// The protocol of a Worker's binding.
    Binding,
    /// A Hrana stream over HTTP.
    Http,
    /// A Hrana stream over a WebSocket.
    Socket,
    /// A Hrana stream over HTTP that runs every step in a transaction that stays open.
    Transaction,
    /// `tidemark import` of files of SQL.
    Import,
    /// `tidemark shell`, reading from a pipe.
    Shell,
}

/// The node that both clients talk to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Site {
    Leader,
    Replica,
}

/// A way to send SQL, and the node to send it to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    pub(crate) path: Path,
    pub(crate) site: Site,
}

/// A database at a node, and the means to reach it.
#[derive(Clone, Debug)]
pub(crate) struct Database {
    pub(crate) http: reqwest::Client,
    pub(crate) program: PathBuf,
    /// The URL of the node.
    pub(crate) node: String,
    pub(crate) name: String,
}

/// The answers to all statements of a step, or the text of the first error with its codes.
pub(crate) type Outcome = Result<Vec<Answer>, String>;

/// A client of one database on one path.
pub(crate) enum Client {
    D1(D1),
    Stream(Box<Stream>),
    Import(Database),
    Shell(Box<Shell>),
}

impl Path {
    pub(crate) const ALL: [Self; 8] = [
        Self::Query,
        Self::Raw,
        Self::Binding,
        Self::Http,
        Self::Socket,
        Self::Transaction,
        Self::Import,
        Self::Shell,
    ];

    /// Whether all steps run on one connection. Otherwise each step is a new connection and one transaction.
    pub(crate) fn keeps_connection(self) -> bool {
        match self {
            Self::Http | Self::Socket | Self::Transaction | Self::Shell => true,
            Self::Query | Self::Raw | Self::Binding | Self::Import => false,
        }
    }

    /// Rewrites a program into what this path can carry. The oracle runs the rewritten program too.
    pub(crate) fn adapt(self, mut program: Program, table: &Table) -> anyhow::Result<Program> {
        if matches!(self, Self::Import | Self::Shell) {
            for statement in program.steps.iter_mut().flat_map(Step::statements_mut) {
                *statement = statement.inlined();
            }
        }
        if self == Self::Import {
            program.steps = import::files(&program, table)?;
        } else if self == Self::Transaction {
            program.steps = in_transactions(&program.steps);
        }
        Ok(program)
    }
}

/// Puts the steps between two writes of the other client into one transaction.
fn in_transactions(steps: &[Step]) -> Vec<Step> {
    let is_own = |step: &Step| matches!(step, Step::Own(_));
    let mut begins = ["BEGIN IMMEDIATE", "BEGIN"].into_iter().cycle();
    let mut all = Vec::new();
    for run in steps.chunk_by(|a, b| is_own(a) && is_own(b)) {
        if is_own(&run[0]) {
            all.extend(begins.next().map(Step::one));
            all.extend_from_slice(run);
            all.push(Step::one("COMMIT"));
        } else {
            all.extend_from_slice(run);
        }
    }
    all
}

impl Database {
    /// Returns the URL of all databases in D1's REST API.
    pub(crate) fn collection_url(&self) -> String {
        format!("{}/client/v4/accounts/test/d1/database", self.node)
    }

    /// Creates the database, does the work, and deletes the database even if the work has failed.
    pub(crate) async fn exist_during<T>(
        &self,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let create = self.http.post(self.collection_url());
        let create = create.body(json!({ "name": self.name }).to_string());
        create.send().await?.error_for_status()?;
        // libSQL has no drop protection.
        let url = format!("{}/{}", self.collection_url(), self.name);
        let edit = self
            .http
            .patch(&url)
            .body(json!({ "drop_protection": false }).to_string());
        edit.send().await?.error_for_status()?;
        let result = work.await;
        let deleted = self.http.delete(url).send().await;
        let result = result?;
        deleted?.error_for_status()?;
        Ok(result)
    }

    /// Prepares a command of the `tidemark` program for this database.
    fn command(&self, name: &str) -> Command {
        let mut command = Command::new(&self.program);
        command
            .args([name, "--url", &self.node, "--database", &self.name])
            .env_clear()
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    }
}

impl Client {
    pub(crate) fn new(path: Path, database: &Database) -> Self {
        let database = database.clone();
        match path {
            Path::Query | Path::Raw | Path::Binding => Self::D1(D1::new(path, database)),
            Path::Http | Path::Socket | Path::Transaction => {
                Self::Stream(Box::new(Stream::new(path, database)))
            }
            Path::Import => Self::Import(database),
            Path::Shell => Self::Shell(Box::new(Shell::new(database))),
        }
    }

    /// Opens a stream that sees every write so far, by whichever path it came.
    pub(crate) async fn reader(database: &Database) -> anyhow::Result<Self> {
        let stream = Stream::at_newest_state(database.clone()).await?;
        Ok(Self::Stream(Box::new(stream)))
    }

    /// Runs statements up to the first error. With `atomic` they are a transaction of their own.
    ///
    /// The outer error means that the path itself has failed.
    pub(crate) async fn run(
        &mut self,
        statements: &[Statement],
        atomic: bool,
    ) -> anyhow::Result<Outcome> {
        match self {
            Self::D1(d1) => d1.run(statements).await,
            Self::Stream(stream) => stream.run(statements, atomic).await,
            Self::Import(database) => import::run(database, statements).await,
            Self::Shell(shell) => shell.run(statements, atomic).await,
        }
    }

    /// Whether no transaction was open after the last step, if the interface reports it.
    pub(crate) fn is_autocommit(&self) -> Option<bool> {
        match self {
            Self::Stream(stream) => stream.is_autocommit,
            Self::D1(_) | Self::Import(_) | Self::Shell(_) => None,
        }
    }

    /// Ends the connection, which rolls an open transaction back.
    pub(crate) async fn close(self) -> anyhow::Result<()> {
        match self {
            Self::Stream(stream) => stream.close().await,
            Self::Shell(shell) => shell.close().await,
            Self::D1(_) | Self::Import(_) => Ok(()),
        }
    }
}

fn list(json: &Json) -> anyhow::Result<&Vec<Json>> {
    let list = json.as_array();
    list.with_context(|| format!("expected a list, got {json}"))
}

fn text(json: &Json) -> anyhow::Result<&str> {
    let text = json.as_str();
    text.with_context(|| format!("expected a text, got {json}"))
}

fn blob(base64: &Json) -> anyhow::Result<Value> {
    let bytes = STANDARD_NO_PAD.decode(text(base64)?.trim_end_matches('='))?;
    Ok(Value::Blob(bytes))
}

/// Reads rows that are JSON objects. The columns are sorted by name, and there are none without rows.
fn objects(rows: &Json, value: fn(&Json) -> anyhow::Result<Value>) -> anyhow::Result<Answer> {
    let mut answer = Answer::default();
    for row in list(rows)? {
        let object = row.as_object().context("a row is not an object")?;
        let mut members: Vec<_> = object.iter().collect();
        members.sort_by_key(|(name, _)| *name);
        answer.columns = members.iter().map(|(name, _)| (*name).clone()).collect();
        let values = members.iter().map(|(_, json)| value(json));
        answer.rows.push(values.collect::<anyhow::Result<_>>()?);
    }
    Ok(answer)
}

/// Reads rows that are JSON lists.
fn lists(
    rows: &Json,
    value: fn(&Json) -> anyhow::Result<Value>,
) -> anyhow::Result<Vec<Vec<Value>>> {
    let rows = list(rows)?.iter();
    rows.map(|row| list(row)?.iter().map(value).collect())
        .collect()
}

/// Formats statements as a SQL script.
fn script(statements: &[Statement]) -> String {
    let parts = statements.iter().flat_map(|each| [&each.sql, ";\n"]);
    parts.collect()
}
