//! Programs that are written out, in the folder `scripts`.
//!
//! A line is a step of one statement. A line that begins with `+ ` adds a statement to the step before it.

use fastrand::Rng;

use super::other_client;
use crate::program::{Statement, Step};

/// A script line that makes the other client write at that point.
const OTHER_CLIENT: &str = "-- Another client writes.";
/// A line prefix that makes the other client run the rest of the line, and a write.
const OTHER_RUNS: &str = "-- Another client runs: ";
/// A line that restricts a script to the interfaces on which the client controls transactions.
const NEEDS_STREAM: &str = "-- Only on streams.";

/// One file.
#[derive(Clone)]
pub(crate) struct Script {
    pub(super) name: String,
    text: String,
}

impl Script {
    /// Reads all scripts, in the order of their names.
    pub(crate) fn all() -> anyhow::Result<Vec<Self>> {
        let mut scripts = Vec::new();
        for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts"))? {
            let file = entry?.path();
            let name = file.file_stem().unwrap_or_default().display().to_string();
            let text = std::fs::read_to_string(file)?;
            scripts.push(Self { name, text });
        }
        scripts.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(scripts)
    }

    pub(super) fn needs_stream(&self) -> bool {
        self.text.lines().any(|line| line == NEEDS_STREAM)
    }

    pub(super) fn steps(&self, rng: &mut Rng) -> Vec<Step> {
        let mut steps: Vec<Step> = Vec::new();
        for line in self.text.lines() {
            if let Some((sql, step)) = line.strip_prefix("+ ").zip(steps.last_mut()) {
                step.statements_mut().push(Statement::new(sql));
            } else if line == OTHER_CLIENT {
                steps.push(other_client(rng));
            } else if let Some(sql) = line.strip_prefix(OTHER_RUNS) {
                let write = Statement::new("INSERT INTO others (note) VALUES ('other')");
                steps.push(Step::Other(vec![Statement::new(sql), write]));
            } else if !line.is_empty() && !line.starts_with("--") {
                steps.push(Step::one(line));
            }
        }
        steps
    }
}
