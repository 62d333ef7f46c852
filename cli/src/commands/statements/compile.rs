//! Compiles a named statement with SQLite, to find its errors, its result columns and its full table scans.

use tidemark_apps::Definition;
use tidemark_protocol::ValueRef;
use tidemark_protocol::render::{AnswerLimit, Description, Interest, ResultSink};
use tidemark_protocol::sql::{tokens, unquoted};

use super::columns::{Column, narrow, type_of};
use super::{constraints, traps};
use crate::commands::migrations::LocalSchema;
use crate::output::refuse_strings;

/// A line of the file, and what is wrong there.
pub(super) type Diagnostic = (usize, String);

pub(super) struct Compiled {
    /// The columns of the last statement.
    pub(super) columns: Vec<Column>,
    pub(super) warnings: Vec<Diagnostic>,
}

#[derive(Default)]
struct Described {
    columns: Vec<Column>,
    double_quoted_strings: Vec<String>,
    is_volatile: bool,
}

/// Compiles each step of a named statement.
pub(super) fn compile(
    schema: &mut LocalSchema,
    definition: &Definition,
) -> Result<Compiled, Diagnostic> {
    let mut described = Described::default();
    let mut warnings = Vec::new();
    let (mut columns, mut is_volatile) = (Vec::new(), false);
    for step in &definition.steps {
        let failed = |message: String| (step.line, without_codes(&message).to_owned());
        schema.run(&step.sql, &mut described).map_err(failed)?;
        is_volatile |= described.is_volatile;
        let (keeps, returned) = (usize::from(step.keeps), described.columns.len());
        if keeps > 0 && keeps != returned {
            return Err(failed(format!(
                "its `-- let:` needs one column of SELECT or RETURNING for each name: it names {keeps}, and the statement returns {returned}"
            )));
        }
        if step == definition.result_step() {
            columns = std::mem::take(&mut described.columns);
        }
        // Such a word can make a guard admit everybody, so not even the database's setting allows it.
        refuse_strings(&described.double_quoted_strings).map_err(|it| failed(it.to_string()))?;
        let names = |table: &str| has_name(&step.sql, table);
        if let Some(table) = schema.tables.iter().find(|it| {
            !step.only_reads && has_words(&it.sql, "CONFLICT", "REPLACE") && names(&it.name)
        }) {
            return Err(failed(format!(
                "the table {} has ON CONFLICT REPLACE, which may delete another user's row",
                table.name
            )));
        }
        for trigger in schema
            .triggers
            .iter()
            .filter(|it| !step.only_reads && names(&it.table))
        {
            let (has, name) = (
                |one, next| has_words(&trigger.sql, one, next),
                &trigger.name,
            );
            if has("OR", "REPLACE") || has("REPLACE", "INTO") {
                warnings.push((step.line, format!("may run the trigger {name}, whose REPLACE deletes whichever row is in the way")));
            }
            if has("INSTEAD", "OF") && step.require.is_some() {
                warnings.push((step.line, format!("always fails its require if it runs the trigger {name}, because a view changes no row")));
            }
        }
        let plan = schema
            .query_strings(&format!("EXPLAIN QUERY PLAN {}", step.sql))
            .map_err(failed)?;
        let details = Vec::from_iter(plan.iter().filter_map(|row| row.last()));
        for scan in details.iter().filter_map(|it| it.strip_prefix("SCAN ")) {
            let is_computed = ["CONSTANT ROW", "VIRTUAL TABLE", "(", "-ROW VALUES"]
                .iter()
                .any(|it| scan.contains(it))
                || details.iter().any(|it| {
                    it.strip_prefix("CO-ROUTINE ")
                        .or(it.strip_prefix("MATERIALIZE "))
                        == Some(scan)
                });
            if !is_computed {
                warnings.push((
                    step.line,
                    format!(
                        "may read all rows of a table (SCAN {scan}): add an index if that grows"
                    ),
                ));
            }
        }
    }
    warnings.extend(traps::find(schema, definition, is_volatile));
    check_conflicts(schema, definition)?;
    let line = definition.line;
    narrow(schema, &definition.result_step().sql, &mut columns);
    for (index, column) in columns.iter().enumerate() {
        if columns[..index].iter().any(|it| it.name == column.name) {
            return Err((
                line,
                format!("two columns are called {}: rename one with AS", column.name),
            ));
        }
    }
    for declared in &definition.returns {
        let column = columns.iter_mut().find(|it| it.name == declared.name);
        let column = column.ok_or_else(|| {
            (
                line,
                format!(
                    "`-- returns:` names {}, which is not among its columns",
                    declared.name
                ),
            )
        })?;
        (column.kind, column.may_be_null) = (Some(declared.kind), declared.is_optional);
        column.choices.clone_from(&declared.choices);
    }
    Ok(Compiled { columns, warnings })
}

/// Fails if a `-- conflict:` names no constraint, so that its word could never arrive.
fn check_conflicts(schema: &mut LocalSchema, definition: &Definition) -> Result<(), Diagnostic> {
    if definition.conflicts.is_empty() {
        return Ok(());
    }
    let all = constraints::all(schema).map_err(|it| (definition.line, it))?;
    let mut conflicts = definition.conflicts.iter();
    let Some(unknown) = conflicts.find(|it| !all.iter().any(|known| it.names(&known.1))) else {
        return Ok(());
    };
    let mut text = format!(
        "`{}` is no unique key, no CHECK and no text of a RAISE",
        unknown.constraint
    );
    let is_named = |table: &str| has_name(&definition.source, table);
    let known = Vec::from_iter(all.iter().filter(|it| is_named(&it.0)).map(|it| &*it.1));
    if !known.is_empty() {
        text = format!(
            "{text}. Behind `{} =` write one of `{}`",
            unknown.word,
            known.join("`, `")
        );
    }
    Err((unknown.line, text))
}

pub(super) fn has_name(sql: &str, name: &str) -> bool {
    tokens(sql).any(|it| unquoted(it.text).eq_ignore_ascii_case(name))
}

/// Returns the SQL of each view that `sql` names, directly or through other views.
pub(super) fn views_read<'s>(sql: &'s str, views: &'s [(String, String)]) -> Vec<&'s str> {
    let (mut pending, mut others, mut read) = (vec![sql], Vec::from_iter(views), Vec::new());
    while let Some(sql) = pending.pop() {
        for (_, view) in others.extract_if(.., |(name, _)| has_name(sql, name)) {
            pending.push(view);
            read.push(&**view);
        }
    }
    read
}

pub(super) fn has_words(definition: &str, one: &str, next: &str) -> bool {
    tokens(definition)
        .zip(tokens(definition).skip(1))
        .any(|(first, second)| first.is(one) && second.is(next))
}

/// Strips the error code, the advice on settings and the offset from SQLite's message. The offset is not relative to the file.
fn without_codes(message: &str) -> &str {
    // No setting lets a named statement have a double-quoted string.
    let message = message
        .split_once(tidemark_protocol::failure_texts::DOUBLE_QUOTES_ADVICE)
        .map_or(message, |it| it.0);
    let message = message.split_once(": SQLITE_").map_or(message, |it| it.0);
    message
        .rsplit_once(" at offset ")
        .map_or(message, |it| it.0)
}

impl ResultSink for Described {
    fn interest(&self) -> Interest {
        Interest::Description
    }

    fn describe(&mut self, description: &Description<'_>) -> Result<(), AnswerLimit> {
        let column = |at: usize| Column {
            name: description.columns[at].to_owned(),
            kind: description.types[at].and_then(type_of),
            choices: Vec::new(),
            may_be_null: true,
            origin: description.origins[at]
                .map(|(table, name)| (table.to_owned(), name.to_owned())),
        };
        self.columns = (0..description.columns.len()).map(column).collect();
        self.is_volatile = description.is_volatile;
        Ok(())
    }

    fn double_quoted_string(&mut self, word: &str) {
        self.double_quoted_strings.push(word.to_owned());
    }

    fn cell(&mut self, _: usize, _: ValueRef<'_>) {}

    fn reset(&mut self) {
        *self = Self::default();
    }
}
