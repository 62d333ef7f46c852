//! Warns of changes that break clients which were built for the previously released statements, or that admit more calls.

use tidemark_apps::{Definition, ValueType};

use super::columns::Column;
use super::compile::compile;
use super::read_installed;
use crate::commands::migrations::LocalSchema;
use crate::terminal::note;

/// A named statement, with the columns that it returned in the schema of its release.
pub(crate) struct Released {
    pub(super) definition: Definition,
    columns: Vec<Column>,
}

impl Released {
    /// Returns the statements that the schema has now.
    pub(crate) fn all(schema: &mut LocalSchema) -> Vec<Self> {
        let installed = read_installed(schema).unwrap_or_default();
        Vec::from_iter(installed.into_iter().map(|definition| {
            let compiled = compile(schema, &definition);
            let columns = compiled.map(|it| it.columns).unwrap_or_default();
            Self {
                definition,
                columns,
            }
        }))
    }
}

/// `compiled` has the columns of those `definitions` that compile.
pub(super) fn warn(
    released: &[Released],
    definitions: &[Definition],
    compiled: &[(&Definition, Vec<Column>)],
) {
    for Released {
        definition: old,
        columns,
    } in released
    {
        let name = &old.name;
        let Some(new) = definitions.iter().find(|it| it.name == *name) else {
            note!("warning: {name} is removed, and old clients may still call it");
            continue;
        };
        if !takes_calls_of(new, old) {
            note!(
                "warning: the calls of old clients no longer fit {name}. Give the new statement another name to keep both"
            );
        }
        if new.is_public && !old.is_public {
            note!("warning: {name} becomes public, so visitors may call it without signing in");
        }
        if new.is_read() && !old.is_read() {
            note!(
                "warning: {name} becomes a read, so a replica may check its `require` in a state that is a moment old"
            );
        }
        let Some((_, returned)) = compiled.iter().find(|it| it.0.name == *name) else {
            continue;
        };
        for column in columns {
            let change = match returned.iter().find(|it| it.name == column.name) {
                None => "no longer returns",
                Some(it) if it.kind.zip(column.kind).is_some_and(differ) => "changes the type of",
                Some(it) if it.may_be_null && !column.may_be_null => "may now return NULL in",
                Some(it) if gains_choice(it, column) => "may now return other values in",
                Some(_) => continue,
            };
            note!(
                "warning: {name} {change} the column {}, which old clients may still read. Give the new statement another name to keep both",
                column.name
            );
        }
    }
}

fn takes_calls_of(new: &Definition, old: &Definition) -> bool {
    let takes_old = old
        .arguments
        .iter()
        .all(|given| new.arguments.iter().any(|it| it.accepts(given)));
    let needs_more = new
        .arguments
        .iter()
        .any(|it| !it.is_optional && old.arguments.iter().all(|given| given.name != it.name));
    takes_old
        && !needs_more
        && (new.is_read() || !old.is_read())
        && (new.is_public || !old.is_public)
}

fn gains_choice(new: &Column, old: &Column) -> bool {
    let is_new = |choice| !old.choices.contains(choice);
    !old.choices.is_empty() && (new.choices.is_empty() || new.choices.iter().any(is_new))
}

/// Whether a client sees two types as different. It reads all numbers alike.
fn differ((one, other): (ValueType, ValueType)) -> bool {
    let is_number = |it: ValueType| it.is_integer() || it == ValueType::Real;
    one != other && !(is_number(one) && is_number(other))
}
