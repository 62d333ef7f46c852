//! Refuses a table whose names a later transaction has changed in a way that its two schemas leave open.
//!
//! The history has no statements. A renamed column looks like one that was dropped and another that was added, and a table that
//! took another's name looks like its rebuild. But each statement raises the schema version by one. So a change of columns is
//! trusted only if the visible changes account for all statements.

use tidemark_engine::table_layout;
use tidemark_protocol::Failure;
use tidemark_protocol::dump::quoted;

use crate::plan::{Fate, TablePlan};
use crate::refusal;
use crate::schema::{Object, Reference};

/// Checks a transaction that has led from the schema `old` to `new`. Returns the tables in which it has certainly renamed columns.
pub(crate) fn check(
    tables: &[TablePlan],
    [old, new]: [&[Object]; 2],
    statements: usize,
) -> Result<Vec<usize>, Failure> {
    let altered = |name: &str| {
        let before = old
            .iter()
            .find(|it| it.is_table() && it.name.eq_ignore_ascii_case(name))?;
        Some([before, before.same_table_in(new)?])
    };
    let mut renamed = Vec::new();
    for (at, table) in tables.iter().enumerate().filter(|it| !it.1.is_gone) {
        if let Fate::Dropped { needs, .. } = &table.fate {
            let is_lost = |need: &&Reference| {
                altered(&need.table).is_some_and(|[before, after]| {
                    let [olds, news] = [before, after].map(columns);
                    // A column that moves back was added anew.
                    let is_kept = |name| {
                        [&news, &olds]
                            .map(|all| all.iter().position(|it| it == name).unwrap_or(usize::MAX))
                            .is_sorted()
                    };
                    before.name != after.name || !need.columns.iter().all(is_kept)
                })
            };
            needs
                .iter()
                .find(is_lost)
                .map_or(Ok(()), |it| Err(lacks(table, it)))?;
            continue;
        }
        let Some([before, after]) = altered(&table.now.name) else {
            continue;
        };
        let name = &before.name;
        if new.iter().any(|it| {
            it.is_table() && it.name.eq_ignore_ascii_case(name) && it.place != after.place
        }) {
            return Err(refusal(
                name,
                "one later transaction has renamed it, and given its name to another table",
            ));
        }
        let [olds, news] = [before, after].map(columns);
        let kept = olds
            .iter()
            .zip(&news)
            .take_while(|(old, new)| old == new)
            .count();
        if kept == olds.len() {
            continue;
        }
        let is_needed = |(then, now): (usize, usize)| {
            now >= kept && (table.updated[then] || table.has_deleted_rows)
        };
        let mut rest = olds.iter();
        let has_only_drops = news.iter().all(|new| rest.any(|old| old == new));
        let has_only_new_names = news.len() >= olds.len()
            && (news.iter().enumerate())
                .all(|(at, new)| olds.get(at) == Some(new) || !olds.contains(new));
        let is_plain =
            (has_only_drops || has_only_new_names) && visible_statements(old, new) >= statements;
        if !is_plain && table.writable().any(is_needed) {
            let problem = format!(
                "one later transaction has renamed or dropped its column {} among other changes, so the columns cannot be matched",
                quoted(&olds[kept])
            );
            return Err(refusal(name, &problem));
        } else if is_plain && has_only_new_names && *name == after.name {
            // Under another name it might be a new table that has got the place of a dropped one.
            renamed.push(at);
        }
    }
    Ok(renamed)
}

/// Returns the refusal of a dropped table whose definitions would not work any more.
pub(crate) fn lacks(table: &TablePlan, need: &Reference) -> Failure {
    let problem = format!(
        "its foreign keys or triggers use {}, and that table or a column of it was dropped or renamed",
        quoted(&need.table)
    );
    refusal(&table.then.name, &problem)
}

/// Returns how many statements the differences between two schemas need.
pub(crate) fn visible_statements(old: &[Object], new: &[Object]) -> usize {
    let has = |all: &[Object], name: &str| all.iter().any(|it| it.name == name);
    let made = new.iter().map(|after| match after.same_table_in(old) {
        Some(before) if before.sql == after.sql => 0,
        Some(before) => {
            let [olds, news] = [before, after].map(columns);
            let renamed = olds
                .iter()
                .zip(&news)
                .filter(|(old, new)| old != new && !olds.contains(new));
            usize::from(before.name != after.name)
                + renamed.count()
                + olds.len().abs_diff(news.len())
        }
        None => usize::from(!has(old, &after.name)),
    });
    let dropped = old.iter().filter(|it| {
        !has(new, &it.name)
            && it.same_table_in(new).is_none()
            && (it.belongs_to(&it.name) || has(new, &it.table))
    });
    made.sum::<usize>() + dropped.count()
}

/// Returns how many statements it took to make objects anew under their names, which gives them other places in the schema.
pub(crate) fn remaking_statements(old: &[Object], new: &[Object]) -> usize {
    let is_remade = |name: &str| {
        let place = |all: &[Object]| all.iter().find(|it| it.name == name).map(|it| it.place.0);
        place(old)
            .zip(place(new))
            .is_some_and(|(old, new)| old != new)
    };
    let remade = new.iter().filter(|it| is_remade(&it.name));
    let statements = remade.map(|it| match it.belongs_to(&it.name) {
        // A rebuild ends with a rename, which puts the name in quotes.
        true if it.sql.starts_with("CREATE TABLE \"") => 3,
        false if is_remade(&it.table) => 1,
        true | false => 2,
    });
    statements.sum()
}

/// Returns the names of a table's stored columns, in lower case.
pub(crate) fn columns(table: &Object) -> Vec<String> {
    let columns = table_layout(&table.name, &table.sql).map(|it| it.columns);
    Vec::from_iter(
        columns
            .iter()
            .flatten()
            .map(|it| it.name.to_ascii_lowercase()),
    )
}
