//! The scripts in `answers/`, which test the patches of libSQL, and in `answers/remaining/`, which show its other faults.
//!
//! | a line that begins with | is |
//! |---|---|
//! | SQL | a statement, which must succeed without rows unless an answer follows |
//! | two spaces | more of that statement |
//! | `--> ` | its answer: `[[1, 2.0, "a", null, {"blob": "00ff"}]]`, or `error: ` and a part of the message |
//! | `--sqlite> ` | the answer of the current SQLite, if that is another |
//! | `-- libSQL only` | a mark that keeps the script from running on SQLite |
//! | `-- Fault: `, `-- Way round: ` | a cell of the manual's table of the faults that remain |

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;

use super::{Answer, Comparison, parse, show};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const PATCHES: &str = "crates/libsql/patches";
const MENDED: &str = "tests/differential/answers";
const REMAINING: &str = "tests/differential/answers/remaining";
const MANUAL: &str = "docs/reference/sqlite.md";

/// A statement and the answers that it must get.
struct Step {
    sql: String,
    of_node: Answer,
    of_sqlite: Answer,
}

impl Comparison {
    /// Runs all scripts, and checks them against the patches and the manual. Returns everything that is wrong.
    pub async fn check_answers(&self) -> anyhow::Result<Vec<String>> {
        let (mended, remaining) = (files(MENDED, ".sql")?, files(REMAINING, ".sql")?);
        let mut failures = check_manual(&remaining)?;
        for name in files(PATCHES, ".patch")?.keys() {
            if !mended.contains_key(name) {
                failures.push(format!("the patch {name} has no script in {MENDED}"));
            }
        }
        for (folder, scripts) in [(MENDED, mended), (REMAINING, remaining)] {
            for (name, script) in scripts {
                let found = self.check_script(&script, folder == REMAINING).await;
                let found = found.unwrap_or_else(|error| vec![format!("{error:#}")]);
                failures.extend(
                    found
                        .iter()
                        .map(|text| format!("{folder}/{name}.sql: {text}")),
                );
            }
        }
        Ok(failures)
    }

    async fn check_script(&self, script: &str, must_differ: bool) -> anyhow::Result<Vec<String>> {
        let steps = steps(script)?;
        let statements: Vec<_> = steps.iter().map(|step| step.sql.as_str()).collect();
        let mut failures = Vec::new();
        if must_differ && steps.iter().all(|step| step.of_node == step.of_sqlite) {
            failures.push("no answer differs from SQLite's".to_owned());
        }
        for (step, got) in steps.iter().zip(self.on_node(&statements, 1).await?) {
            failures.extend(mismatch(&step.sql, "the node", &got, &step.of_node));
        }
        if !script
            .lines()
            .any(|line| line.starts_with("-- libSQL only"))
        {
            for (step, got) in steps.iter().zip(self.on_sqlite(&statements).await?) {
                failures.extend(mismatch(&step.sql, "SQLite", &got, &step.of_sqlite));
            }
        }
        Ok(failures)
    }
}

fn mismatch(sql: &str, who: &str, got: &Answer, expected: &Answer) -> Option<String> {
    let fits = match (got, expected) {
        (Err(message), Err(part)) => message.contains(part),
        _ => got == expected,
    };
    (!fits).then(|| {
        format!(
            "{sql}\n  {who}: {}\n  expected: {}",
            show(got),
            show(expected)
        )
    })
}

fn steps(script: &str) -> anyhow::Result<Vec<Step>> {
    let mut steps: Vec<Step> = Vec::new();
    for line in script.lines() {
        let last = steps.last_mut();
        let last = || last.with_context(|| format!("no statement comes before {line}"));
        if let Some(answer) = line.strip_prefix("--> ") {
            let step = last()?;
            (step.of_node, step.of_sqlite) = (parse(answer)?, parse(answer)?);
        } else if let Some(answer) = line.strip_prefix("--sqlite> ") {
            last()?.of_sqlite = parse(answer)?;
        } else if line.starts_with("  ") {
            last()?.sql.extend(["\n", line]);
        } else if !line.is_empty() && !line.starts_with("--") {
            steps.push(Step {
                sql: line.to_owned(),
                of_node: Ok(Vec::new()),
                of_sqlite: Ok(Vec::new()),
            });
        }
    }
    Ok(steps)
}

/// Checks that the manual's table has one row for each script, in any order, and no others.
fn check_manual(remaining: &BTreeMap<String, String>) -> anyhow::Result<Vec<String>> {
    let page = std::fs::read_to_string(Path::new(ROOT).join(MANUAL))?;
    let (_, section) = page
        .split_once("\n## What remains\n")
        .context("find the manual's table")?;
    let section = section.lines().take_while(|line| !line.starts_with("## "));
    let mut rows: Vec<_> = section
        .filter(|line| line.starts_with('|'))
        .skip(2)
        .collect();
    let mut failures = Vec::new();
    for (name, script) in remaining {
        let cell = |prefix| script.lines().find_map(|line| line.strip_prefix(prefix));
        let Some((fault, way_round)) = cell("-- Fault: ").zip(cell("-- Way round: ")) else {
            failures.push(format!(
                "{REMAINING}/{name}.sql lacks its fault or its way round"
            ));
            continue;
        };
        let row = format!("| {fault} | {way_round} |");
        if let Some(at) = rows.iter().position(|listed| *listed == row) {
            rows.remove(at);
        } else {
            failures.push(format!("{MANUAL} lacks the row {row}"));
        }
    }
    failures.extend(
        rows.iter()
            .map(|row| format!("{MANUAL} has a row without a script: {row}")),
    );
    Ok(failures)
}

/// Returns the text of each file that has the ending, by its name without the ending.
fn files(folder: &str, ending: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let mut files = BTreeMap::new();
    for entry in Path::new(ROOT)
        .join(folder)
        .read_dir()
        .with_context(|| format!("read {folder}"))?
    {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_string_lossy().strip_suffix(ending) {
            files.insert(name.to_owned(), std::fs::read_to_string(entry.path())?);
        }
    }
    Ok(files)
}
