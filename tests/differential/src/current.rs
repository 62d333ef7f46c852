//! Compares a node with the current release of SQLite, which shows the faults of libSQL itself.
//!
//! `answers` runs scripts whose answers are written down. `random` runs the programs of the `generator`.

mod answers;
mod generator;
mod random;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::json;
use serde_json::value::RawValue;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::Mutex;

use crate::paths::{self, Database, Stream};
use crate::program::{Value, literal, shortened};

/// The longest wait for an answer of the node or of SQLite.
const ANSWER_WAIT: Duration = Duration::from_secs(120);

/// The rows of a statement, or its error. Each value is an SQL literal, so values of different types are never equal.
type Answer = Result<Vec<Vec<String>>, String>;

/// A node, and the current SQLite in a child process.
#[derive(Debug)]
pub struct Comparison {
    database: Database,
    python: PathBuf,
    /// The process starts when it is needed, and again after a failure.
    sqlite: Mutex<Option<Child>>,
}

impl Comparison {
    /// Takes the `tidemark` program, the URL of a node, and a Python with the packages of `requirements.txt`.
    pub fn new(program: &Path, node: String, python: PathBuf) -> anyhow::Result<Self> {
        crate::install_crypto_provider();
        let database = Database {
            http: reqwest::Client::builder().timeout(ANSWER_WAIT).build()?,
            program: program.to_owned(),
            node,
            name: "compared".to_owned(),
        };
        Ok(Self {
            database,
            python,
            sqlite: Mutex::new(None),
        })
    }

    /// Runs statements on a new database of the node, with `per_request` of them in each request.
    async fn on_node(
        &self,
        statements: &[&str],
        per_request: usize,
    ) -> anyhow::Result<Vec<Answer>> {
        let run = async {
            let mut stream = Stream::new(paths::Path::Http, self.database.clone());
            let mut answers = Vec::new();
            for request in statements.chunks(per_request) {
                for answer in stream.run_each(request).await? {
                    let literals = |row: &Vec<Value>| row.iter().map(literal).collect();
                    answers.push(answer.map(|answer| answer.rows.iter().map(literals).collect()));
                }
            }
            stream.close().await?;
            Ok(answers)
        };
        self.database.exist_during(run).await
    }

    /// Runs statements on a new database of the current SQLite.
    async fn on_sqlite(&self, statements: &[&str]) -> anyhow::Result<Vec<Answer>> {
        let mut idle = self.sqlite.lock().await;
        let mut child = match idle.take() {
            Some(child) => child,
            None => Command::new(&self.python)
                .args(["-c", include_str!("current/sqlite.py")])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .kill_on_drop(true)
                .spawn()?,
        };
        let (input, output) = child
            .stdin
            .as_mut()
            .zip(child.stdout.as_mut())
            .context("open the pipes")?;
        let exchange = async {
            input
                .write_all(format!("{}\n", json!(statements)).as_bytes())
                .await?;
            BufReader::new(output).lines().next_line().await
        };
        let line = tokio::time::timeout(ANSWER_WAIT, exchange)
            .await
            .context("wait for SQLite")??;
        let answers: Vec<String> =
            serde_json::from_str(&line.context("SQLite's process has ended")?)?;
        ensure!(answers.len() == statements.len(), "SQLite left out answers");
        *idle = Some(child);
        answers.iter().map(|text| parse(text)).collect()
    }
}

/// Reads an answer in the notation of the scripts.
fn parse(text: &str) -> anyhow::Result<Answer> {
    if let Some(message) = text.strip_prefix("error:") {
        return Ok(Err(message.trim().to_owned()));
    }
    let rows: Vec<Vec<&RawValue>> =
        serde_json::from_str(text).with_context(|| format!("parse {text}"))?;
    let rows = rows
        .iter()
        .map(|row| row.iter().map(|json| parse_value(json.get())).collect());
    rows.collect::<anyhow::Result<_>>().map(Ok)
}

fn parse_value(json: &str) -> anyhow::Result<String> {
    let value = if json == "null" {
        Value::Null
    } else if let Ok(integer) = json.parse() {
        Value::Integer(integer)
    } else if let Ok(real) = json.parse() {
        Value::Real(real)
    } else if let Ok(text) = serde_json::from_str(json) {
        Value::Text(text)
    } else if let Some(hex) = serde_json::from_str::<HashMap<&str, &str>>(json)?.get("blob") {
        return Ok(format!("x'{hex}'"));
    } else {
        bail!("expected a value, got {json}");
    };
    Ok(literal(&value))
}

fn show(answer: &Answer) -> String {
    match answer {
        Ok(rows) if rows.is_empty() => "no rows".to_owned(),
        Ok(rows) => {
            let rows: Vec<_> = rows.iter().map(|row| row.join(", ")).collect();
            shortened(&format!("({})", rows.join("), (")))
        }
        Err(message) => format!("error: {message}"),
    }
}
