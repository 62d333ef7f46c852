//! A program: the steps of one client, and the writes of another client between them.

use std::fmt::{self, Write as _};

pub(crate) use rusqlite::types::Value;

/// Characters of a statement or an answer that a report shows.
const CHARACTERS_SHOWN: usize = 700;
/// Statements of one step that a report shows.
const STATEMENTS_SHOWN: usize = 12;

/// One statement. Its parameters are `?1`, `?2` and so on.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Statement {
    pub(crate) sql: String,
    pub(crate) values: Vec<Value>,
}

/// One step of a test program.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Step {
    /// The client runs one statement, or several as one transaction.
    Own(Vec<Statement>),
    /// Another client runs these on its own table. It skips them while the first client has a transaction open.
    Other(Vec<Statement>),
}

/// A sequence of steps that runs on a new database.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub(crate) steps: Vec<Step>,
    /// Whether the steps barely depend on each other, so that it is worth going on after a difference.
    pub(crate) is_survey: bool,
}

impl Statement {
    pub(crate) fn new(sql: impl Into<String>) -> Self {
        Self::with(sql, Vec::new())
    }

    pub(crate) fn with(sql: impl Into<String>, values: Vec<Value>) -> Self {
        let sql = sql.into();
        Self { sql, values }
    }

    /// Returns the statement with literals in place of its parameters.
    pub(crate) fn inlined(&self) -> Self {
        let numbered = self.values.iter().enumerate().rev();
        Self::new(numbered.fold(self.sql.clone(), |sql, (index, value)| {
            sql.replace(&format!("?{}", index + 1), &literal(value))
        }))
    }

    /// Whether its first word is one of these.
    pub(crate) fn begins_with(&self, words: &[&str]) -> bool {
        words.contains(&self.sql.split(' ').next().unwrap_or_default())
    }

    /// Whether it is marked as a text of several statements. Such a text reports no rows.
    pub(crate) fn is_several(&self) -> bool {
        self.sql.starts_with("/* several */")
    }

    /// The table and the column of an `ALTER COLUMN`.
    pub(crate) fn altered_column(&self) -> Option<(&str, &str)> {
        let (table, rest) = self
            .sql
            .strip_prefix("ALTER TABLE ")?
            .split_once(" ALTER COLUMN ")?;
        Some((table, rest.split_once(' ')?.0))
    }

    /// Whether it may change the schema.
    pub(crate) fn defines(&self) -> bool {
        self.is_several() || self.begins_with(&["CREATE", "ALTER", "DROP", "REINDEX", "VACUUM"])
    }

    /// Whether a libSQL with assertions may answer it differently: it has one more option, more PRAGMAs, and other bytecode.
    pub(crate) fn shows_assertions(&self) -> bool {
        let lists = ["compile_options", "compileoption_get", "pragma_list"];
        self.begins_with(&["EXPLAIN"]) || lists.iter().any(|name| self.sql.contains(name))
    }

    /// Whether SQLite counts the rows that it changes.
    pub(crate) fn changes_rows(&self) -> bool {
        self.begins_with(&["INSERT", "REPLACE", "UPDATE", "DELETE"])
    }
}

impl Step {
    /// Returns a step of one statement without parameters.
    pub(crate) fn one(sql: impl Into<String>) -> Self {
        Self::Own(vec![Statement::new(sql)])
    }

    pub(crate) fn statements_mut(&mut self) -> &mut Vec<Statement> {
        let (Self::Own(statements) | Self::Other(statements)) = self;
        statements
    }
}

impl fmt::Display for Statement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{};", shortened(&self.sql))?;
        if !self.values.is_empty() {
            let values: Vec<_> = self.values.iter().map(literal).collect();
            write!(f, " -- with {}", shortened(&values.join(", ")))?;
        }
        Ok(())
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Own(statements) | Self::Other(statements)) = self;
        let mut prefix = match self {
            Self::Own(_) => "  ",
            Self::Other(_) => "  another client: ",
        };
        let runs: Vec<_> = statements.chunk_by(|a, b| a.sql == b.sql).collect();
        for run in runs.iter().take(STATEMENTS_SHOWN) {
            writeln!(f, "{prefix}{}", run[0])?;
            if run.len() > 1 {
                writeln!(f, "  + the same text {} more times", run.len() - 1)?;
            }
            prefix = "  + ";
        }
        if runs.len() > STATEMENTS_SHOWN {
            writeln!(f, "  + {} more texts", runs.len() - STATEMENTS_SHOWN)?;
        }
        Ok(())
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let repeats = |a: &Step, b: &Step| match (a, b) {
            (Step::Own(a), Step::Own(b)) => a.len() == 1 && b.len() == 1 && a[0].sql == b[0].sql,
            _ => false,
        };
        for run in self.steps.chunk_by(repeats) {
            write!(f, "{}", run[0])?;
            if run.len() > 1 {
                writeln!(f, "  the same text {} more times", run.len() - 1)?;
            }
        }
        Ok(())
    }
}

/// Writes a value as SQL does.
pub(crate) fn literal(value: &Value) -> String {
    match value {
        Value::Null => "NULL".to_owned(),
        Value::Integer(integer) => integer.to_string(),
        Value::Real(real) => format!("{real:?}"),
        Value::Text(text) => format!("'{}'", text.replace('\'', "''")),
        Value::Blob(bytes) => {
            let hex = bytes.iter().fold(String::new(), |mut hex, byte| {
                let _ = write!(hex, "{byte:02x}"); // Writing to a String cannot fail.
                hex
            });
            format!("x'{hex}'")
        }
    }
}

/// Cuts a text to the length that a report shows.
pub(crate) fn shortened(text: &str) -> String {
    match text.char_indices().nth(CHARACTERS_SHOWN) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
