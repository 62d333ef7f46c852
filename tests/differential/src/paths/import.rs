//! `tidemark import` of files of SQL. A file reports no rows, and one error undoes all of it.

use std::mem::{replace, take};

use anyhow::ensure;

use super::{Database, Outcome, Path, script};
use crate::oracle::Oracle;
use crate::program::{Program, Statement, Step};
use crate::programs::OTHER_TABLE;
use crate::table::Table;

/// Steps of a program that go into one file.
const STEPS_OF_A_FILE: usize = 60;

/// Imports the statements as one file.
pub(super) async fn run(database: &Database, statements: &[Statement]) -> anyhow::Result<Outcome> {
    let file = tempfile::Builder::new().suffix(".sql").tempfile()?;
    std::fs::write(&file, script(statements))?;
    let output = database.command("import").arg(file.path()).output().await?;
    if output.status.success() {
        return Ok(Ok(Vec::new()));
    }
    let message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    let status = output.status;
    ensure!(status.code() == Some(1), "{status}: {message}");
    Ok(Err(message))
}

/// Joins the steps of a program into files.
///
/// A dry run on libSQL finds the steps that fail. If the steps are independent (`is_survey`), each of them gets a file of its own, as
/// does each step that the table of differences names. Otherwise the first one ends an extra file, which must leave no trace. Queries
/// store their rows in tables, so that the final content has them.
pub(super) fn files(program: &Program, table: &Table) -> anyhow::Result<Vec<Step>> {
    let mut rehearsal = Oracle::new()?;
    rehearsal.rows(OTHER_TABLE)?;
    let (mut files, mut queries) = (Vec::new(), 0);
    for steps in program.steps.chunks(STEPS_OF_A_FILE) {
        let (mut file, mut other, mut has_failed) = (Vec::new(), None, false);
        for step in steps {
            let Step::Own(statements) = step else {
                other = Some(step.clone());
                continue;
            };
            if file.is_empty() {
                rehearsal.reconnect()?;
            }
            let mut statements = statements.clone();
            let is_listed = !table.about(Path::Import, &statements).is_empty();
            if let [query] = &mut statements[..]
                && query.begins_with(&["SELECT"])
                && !is_listed
            {
                queries += 1;
                query.sql = format!("CREATE TABLE answer_{queries} AS {}", query.sql);
            }
            if !is_listed && rehearsal.run(&statements, true).is_ok() {
                file.extend(statements);
            } else if is_listed || program.is_survey {
                files.extend([Step::Own(take(&mut file)), Step::Own(statements)]);
            } else if !replace(&mut has_failed, true) {
                files.push(Step::Own([&file[..], &statements].concat()));
            }
        }
        files.push(Step::Own(file));
        files.extend(other);
    }
    files.retain(|step| *step != Step::Own(Vec::new()));
    Ok(files)
}
