//! `tidemark shell --json`, reading from a pipe.
//!
//! A query for a marker follows each step, so that the other client can write between two steps. The first error ends
//! the shell, and the next step starts a new one.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::Value as Json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout};

use super::{Database, Outcome, blob, objects, script, text};
use crate::program::{Statement, Value};

const MARKER: &str = "end_of_the_step";
/// The longest wait for the shell to end after its input has.
const EXIT_WAIT: Duration = Duration::from_secs(60);

/// A shell, which starts with its first step.
pub(crate) struct Shell {
    database: Database,
    process: Option<Process>,
}

struct Process {
    child: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl Shell {
    pub(super) fn new(database: Database) -> Self {
        let process = None;
        Self { database, process }
    }

    pub(super) async fn run(
        &mut self,
        statements: &[Statement],
        atomic: bool,
    ) -> anyhow::Result<Outcome> {
        let mut process = match self.process.take() {
            Some(process) => process,
            None => self.start()?,
        };
        let (begin, commit) = if atomic {
            ("BEGIN;\n", "COMMIT;\n")
        } else {
            ("", "")
        };
        let input = format!(
            "{begin}{}{commit}SELECT 1 AS {MARKER};\n",
            script(statements)
        );
        // After an error the shell stops reading, so the write may fail. Its output tells what happened.
        let (_, outcome) = tokio::join!(
            process.input.write_all(input.as_bytes()),
            read_step(&mut process.output)
        );
        match outcome? {
            Some(Ok(answers)) => {
                self.process = Some(process);
                Ok(Ok(answers))
            }
            failure => {
                drop(process.input);
                let output = process.child.wait_with_output().await?;
                let complaint = String::from_utf8_lossy(&output.stderr).trim().to_owned();
                let status = output.status;
                ensure!(status.code() == Some(1), "{status}: {complaint}");
                Ok(failure.unwrap_or(Err(complaint)))
            }
        }
    }

    pub(super) async fn close(self) -> anyhow::Result<()> {
        if let Some(mut process) = self.process {
            drop(process.input);
            tokio::time::timeout(EXIT_WAIT, process.child.wait()).await??;
        }
        Ok(())
    }

    fn start(&self) -> anyhow::Result<Process> {
        let mut command = self.database.command("shell");
        command.args(["--json", "--session", "primary", "--deadline", "2m"]);
        let mut child = command.stdin(Stdio::piped()).spawn()?;
        Ok(Process {
            input: child.stdin.take().context("the shell has no input")?,
            output: BufReader::new(child.stdout.take().context("the shell has no output")?).lines(),
            child,
        })
    }
}

/// Reads the results that have rows, up to the marker or an error. Returns `None` if the output ends first.
async fn read_step(output: &mut Lines<BufReader<ChildStdout>>) -> anyhow::Result<Option<Outcome>> {
    let mut answers = Vec::new();
    while let Some(line) = output.next_line().await? {
        let document: Json =
            serde_json::from_str(&line).with_context(|| format!("parse {line:.200}"))?;
        if let Some(error) = document["error"].as_object() {
            let texts: Vec<_> = error.values().filter_map(Json::as_str).collect();
            return Ok(Some(Err(texts.join(" "))));
        }
        let answer = objects(&document["results"], value)?;
        if answer.columns == [MARKER] {
            return Ok(Some(Ok(answers)));
        }
        answers.extend((!answer.rows.is_empty()).then_some(answer));
    }
    Ok(None)
}

pub(super) fn value(json: &Json) -> anyhow::Result<Value> {
    Ok(match json {
        Json::Null => Value::Null,
        Json::Number(number) => match number.as_i64() {
            Some(integer) => Value::Integer(integer),
            None => Value::Real(number.as_f64().context("a number is no double")?),
        },
        Json::String(text) => Value::Text(text.clone()),
        Json::Object(object) => match object.get("real") {
            Some(real) => Value::Real(text(real)?.parse()?),
            None => blob(&json["base64"])?,
        },
        Json::Bool(_) | Json::Array(_) => bail!("expected a value, got {json}"),
    })
}
