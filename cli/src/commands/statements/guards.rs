//! Checks the guards (`-- require:` access checks) of named statements. A guard that can never fail admits every user, so it blocks
//! the migration, unless the database already has it.

use tidemark_apps::{Definition, GuardFlaw, Step, parse_stored};
use tidemark_protocol::sql::{tokens, unquoted};

use crate::commands::migrations::LocalSchema;
use crate::terminal::note;

/// A `-- require:` access check of a named statement that may not work as intended.
#[derive(Debug, derive_more::Display)]
#[display("{name}: `-- require: {word}` {flaw}")]
pub(crate) struct FlawedGuard {
    /// The name and the source text of the named statement that has the guard.
    pub(super) name: String,
    pub(super) source: String,
    pub(super) line: usize,
    word: String,
    /// Whether a `let` or the result takes the columns of the guard's SELECT.
    has_used_columns: bool,
    flaw: GuardFlaw,
}

impl FlawedGuard {
    /// Checks all guards of these definitions. Without a schema it takes each view for a table.
    pub(super) fn find(definitions: &[Definition], schema: Option<&LocalSchema>) -> Vec<Self> {
        let views = schema.map_or(&[][..], |it| &it.views);
        let mut found = Vec::new();
        for definition in definitions {
            found.extend(definition.steps.iter().filter_map(|step| {
                let word = step.require.clone()?;
                Some(Self {
                    flaw: step.guard_flaw(views)?,
                    word,
                    has_used_columns: step.keeps > 0
                        || std::ptr::eq(step, definition.result_step()),
                    line: step.line,
                    name: definition.name.clone(),
                    source: definition.source.clone(),
                })
            }));
        }
        found
    }

    /// Checks the guards in the SQL of a migration, where each definition is a string.
    pub(crate) fn in_migration(sql: &str) -> Vec<Self> {
        let parsed = tokens(sql).filter_map(|it| parse_stored(&unquoted(it.text)).ok());
        Self::find(&Vec::from_iter(parsed.flatten()), None)
    }

    /// Whether the guard may admit everybody. Other flaws may be intentional, so they only get a warning.
    pub(crate) fn is_error(&self) -> bool {
        matches!(self.flaw, GuardFlaw::AlwaysReturnsRow)
            || (matches!(self.flaw, GuardFlaw::SelectsCondition) && !self.has_used_columns)
    }

    /// Whether the guard has its flaw with these views too. Each has a name and its SQL.
    pub(super) fn is_flawed_with(&self, views: &[(String, String)]) -> bool {
        let definitions = parse_stored(&self.source).unwrap_or_default();
        let mut steps = definitions.iter().flat_map(|it| &it.steps);
        let is_open = |step: &Step| step.guard_flaw(views) == Some(self.flaw);
        steps.any(|step| step.require.as_ref() == Some(&self.word) && is_open(step))
    }

    pub(crate) fn warn(&self) {
        note!("warning: {self}");
    }
}
