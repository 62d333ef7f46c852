//! Finds SQL that compiles, but probably does not do what its author expects.

use tidemark_apps::syntax::{Item, parse, position, split, split_ctes};
use tidemark_apps::{Definition, Step};
use tidemark_protocol::sql::tokens;

use super::compile::{Diagnostic, views_read};
use crate::commands::migrations::LocalSchema;

const CLOCKS: [&str; 3] = ["CURRENT_DATE", "CURRENT_TIME", "CURRENT_TIMESTAMP"];
/// These functions read the clock if their time is missing or `'now'`.
const TIME_FUNCTIONS: [&str; 7] = [
    "date",
    "datetime",
    "julianday",
    "strftime",
    "time",
    "timediff",
    "unixepoch",
];

/// `is_volatile` is the engine's verdict on the statements. It leaves out the clock, which the engine notices only when they run.
pub(super) fn find(
    schema: &LocalSchema,
    definition: &Definition,
    is_volatile: bool,
) -> Vec<Diagnostic> {
    let (steps, mut found) = (&definition.steps, Vec::new());
    for (at, step) in steps.iter().enumerate() {
        if may_get_wrong_rowid(step, &steps[..at]) {
            let text = "may get the wrong row from last_insert_rowid(), which changes with every inserted row, and not with a skipped \
                one. Put `-- let: parent` above the earlier INSERT, end that with `RETURNING id`, and use :parent here";
            found.push((step.line, text.to_owned()));
        }
    }
    let reads_clock = |step: &Step| {
        let mut texts = views_read(&step.sql, &schema.views)
            .into_iter()
            .chain([&*step.sql]);
        texts.any(|sql| reads_clock(&parse(sql).unwrap_or_default()))
    };
    if definition.is_read()
        && definition.every.is_none()
        && (is_volatile || steps.iter().any(reads_clock))
    {
        let text = "uses the time or a random value, so it cannot be watched without an interval, such as `-- every: 5s`";
        found.push((definition.line, text.to_owned()));
    }
    found
}

fn may_get_wrong_rowid(step: &Step, earlier: &[Step]) -> bool {
    let has = |step: &Step, words: &[&str]| tokens(&step.sql).any(|it| it.is_any(words));
    let statement = parse(&step.sql).unwrap_or_default();
    let insert = split(split_ctes(&statement).1, &["CONFLICT", "RETURNING"])[0];
    let has_many_rows = position(insert, &["FROM", "UNION"]).is_some()
        || position(insert, &["VALUES"]).is_some_and(|at| insert.len() > at + 3);
    // The previous INSERT may have added no row, or a child of the row that is meant.
    let is_uncertain = |it: &Step| {
        has(it, &["last_insert_rowid", "UPDATE"])
            || (it.require.is_none() && has(it, &["IGNORE", "NOTHING", "WHERE"]))
    };
    let previous = earlier.iter().rfind(|it| has(it, &["INSERT"]));
    has(step, &["last_insert_rowid"])
        && ((has(step, &["INSERT"]) && has_many_rows) || previous.is_none_or(is_uncertain))
}

/// Whether the SQL itself uses the current time.
fn reads_clock(items: &[Item<'_>]) -> bool {
    (0..items.len()).any(|at| match &items[at..] {
        [Item::Group(inner), ..] => reads_clock(inner),
        [name, Item::Group(arguments), ..] if name.is_any(&TIME_FUNCTIONS) => {
            let time = split(arguments, &[","])
                .into_iter()
                .nth(name.is("strftime").into());
            let time = time.and_then(<[_]>::first);
            has_now(arguments) || time.is_none_or(|it| it.is_any(&["'subsec'", "'subsecond'"]))
        }
        [word, ..] => word.is_any(&CLOCKS),
        [] => false,
    })
}

fn has_now(items: &[Item<'_>]) -> bool {
    items
        .iter()
        .any(|it| it.is_any(&["'now'", "\"now\""]) || it.group().is_some_and(has_now))
}
