//! Maps the names in a CSV header to the table's columns.

use std::collections::HashSet;

use anyhow::{Context as _, bail};

use super::column_stats::ColumnStats;
use crate::options::RowOptions;
use crate::script::Script;
use crate::table::{Column, Table, tidy_name};

/// Returns the column for each name, or `None` where the cells are left out. Missing and repeated names are made up.
pub(super) fn columns(
    names: &[&str],
    surveys: &[ColumnStats],
    known: Option<&Table>,
    options: &RowOptions,
    script: &mut Script,
) -> anyhow::Result<Vec<Option<Column>>> {
    let lookup = |name: &str| known.and_then(|table| table.column(name));
    let names: Vec<_> = names
        .iter()
        .map(|name| lookup(name).map_or_else(|| tidy_name(name), |column| column.name.clone()))
        .collect();
    let mut taken: HashSet<_> = names.iter().map(|name| name.to_ascii_lowercase()).collect();
    let mut seen = HashSet::new();
    let mut columns = Vec::new();
    for (place, (given, survey)) in (1_usize..).zip(names.iter().zip(surveys)) {
        let mut unused = |stem: &str, from: usize| {
            let mut names = (from..).map(|number| format!("{stem}_{number}"));
            names
                .find(|name| taken.insert(name.to_ascii_lowercase()))
                .context("no name is left")
        };
        let mut name = given.clone();
        if given.is_empty() && lookup(given).is_none() {
            name = unused("column", place)?;
            if survey.is_empty() {
                columns.push(None);
                continue;
            }
            let has_no_place = known.is_some() && lookup(&name).is_none();
            if place == 1 && has_no_place && survey.has_only_integers() {
                script.note(
                    "column 1 has no name, like the row numbers of pandas and R, and is left out"
                        .to_owned(),
                );
                columns.push(None);
                continue;
            }
            script.note(format!(
                "column {place} has no name in the header, and is called {name}"
            ));
        } else if !seen.insert(given.to_ascii_lowercase()) {
            name = unused(given, 2)?;
            if known.is_some() && lookup(&name).is_none() {
                bail!(
                    "the header has two columns named \"{given}\": rename one, or add a column {name} to the table"
                );
            }
            script.note(format!(
                "column {place} repeats the name {given}, and is called {name}"
            ));
        }
        columns.push(match known {
            Some(table) => table.writable_column(&name, script)?.cloned(),
            None => Some(Column::new(name, survey.affinity(options))),
        });
    }
    Ok(columns)
}
