//! Keeps the double-quoted strings of imported views and triggers working, in a database that
//! refuses all others. An import marks them, and an export leaves it no name to take for one.

use std::collections::HashSet;

use data_encoding::HEXLOWER;
use tidemark_protocol::dump::quote_text;
use tidemark_protocol::render::ResultSink;
use tidemark_protocol::sql::{tokens, unquoted};

use super::definitions::{Definition, quoted_definitions, strings_of};
use super::{DoubleQuotes, has_word, to_c_string, unknown_name};
use crate::error::EngineError;
use crate::ffi::{Code, Connection, Step, with_writable_schema};
use crate::sql::errors::failure;
use crate::sql::{RunError, Sql};

impl Sql {
    /// Returns the last rowid of `sqlite_schema`.
    pub(crate) fn last_object(&self) -> Result<i64, EngineError> {
        self.internal_integer("SELECT max(rowid) FROM main.sqlite_schema")
    }

    /// Marks the strings of the views and triggers that an import has made after `last_object`,
    /// and tells the sink of each. Fails unless the import has brought their tables too.
    /// SQLite compiles these anew for each statement that uses them, which would be refused.
    pub(crate) fn admit_imported_strings(
        &self,
        last_object: i64,
        sink: &mut impl ResultSink,
    ) -> Result<(), RunError> {
        if !self.is_import() || self.last_object().map_err(RunError::Storage)? <= last_object {
            return Ok(());
        }
        let setting = self.double_quotes().map_err(RunError::Storage)?;
        if setting == DoubleQuotes::Allowed {
            return Ok(());
        }
        let connection = &self.connection;
        let failed = |code| failure(connection, code, None, 0, "import a view");
        let mut updates = Vec::new();
        let definitions = quoted_definitions(connection, "main").map_err(failed)?;
        for Definition { row, title, sql } in definitions.iter().filter(|it| it.row > last_object) {
            let strings = strings_of(connection, sql).map_err(failed)?;
            let Some(strings @ [first, ..]) = strings.as_deref() else {
                continue;
            };
            // Where the file was written, that table may have had a column of this name.
            if updates.is_empty() && uses_earlier_table(connection, last_object).map_err(failed)? {
                return Err(unknown_name(first, &format!(" in {title}"), "run", 0));
            }
            strings.iter().for_each(|it| sink.double_quoted_string(it));
            let marks = String::from_iter(strings.iter().map(|it| mark(it)));
            updates.push(to_c_string(&format!(
                "UPDATE main.sqlite_schema SET sql = substr(sql, 1, length(type) + 8) || {} || substr(sql, length(type) + 9) \
                 WHERE rowid = {row}",
                quote_text(&marks)
            )));
        }
        if updates.is_empty() || setting.allows() {
            return Ok(());
        }
        let _account = connection.open_account();
        let update_all = || {
            updates
                .iter()
                .try_for_each(|it| connection.run_internal(it))
        };
        let updated = with_writable_schema(connection, update_all).map_err(failed)?;
        updated.map_err(failed)?;
        let stored = self.store_double_quotes(DoubleQuotes::Imported);
        stored.map_err(RunError::Storage)
    }

    /// Returns a view or trigger for an export. An import allows each double-quoted word that it
    /// cannot resolve. So the names get backticks, unless the export itself resolves them all.
    pub(crate) fn keeping_names(&self, sql: &str, is_whole: bool) -> Result<String, RunError> {
        if !sql.contains('"') || self.double_quotes().map_err(RunError::Storage)?.allows() {
            return Ok(sql.to_owned());
        }
        let failed = |code| failure(&self.connection, code, None, 0, "export a view");
        let strings = strings_of(&self.connection, sql).map_err(failed)?;
        if is_whole && strings.is_some_and(|all| all.iter().all(|it| sql.contains(&mark(it)))) {
            return Ok(sql.to_owned());
        }
        Ok(names_in_backticks(sql))
    }
}

/// Rewrites a stored view or trigger of a database that refuses double-quoted strings, so that
/// no SQLite takes one of its names for a string. The strings that an import has marked stay.
pub fn names_in_backticks(sql: &str) -> String {
    let mut kept = sql.to_owned();
    for token in Vec::from_iter(tokens(sql)).into_iter().rev() {
        let name = unquoted(token.text);
        if token.text.starts_with('"') && !sql.contains(&mark(&name)) {
            let in_backticks = format!("`{}`", name.replace('`', "``"));
            kept.replace_range(token.start..token.end(), &in_backticks);
        }
    }
    kept
}

/// Whether a view or trigger after `last_object` has the name of an earlier table or view in it.
fn uses_earlier_table(connection: &Connection, last_object: i64) -> Result<bool, Code> {
    let mut rows = connection.prepare_internal(&to_c_string(&format!(
        "SELECT rowid, lower(iif(rowid > {last_object}, sql, tbl_name)) FROM main.sqlite_schema \
         WHERE rowid <= {last_object} OR type IN ('view', 'trigger') ORDER BY rowid"
    )))?;
    let mut earlier = HashSet::new();
    while connection.internally(|| rows.step())? == Step::Row {
        let text = rows.text(1).unwrap_or_default();
        if rows.integer(0) <= last_object {
            earlier.insert(text);
        } else if tokens(&text).any(|it| earlier.contains(&*unquoted(it.text))) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the first word that no import has brought as a string, or that a view or trigger
/// without its mark may take for one.
pub(super) fn first_not_imported<'w>(
    connection: &Connection,
    definitions: &[Definition],
    words: &'w [String],
) -> Result<Option<&'w String>, Code> {
    for word in words {
        let mark = mark(word);
        let (marked, others): (Vec<_>, Vec<_>) =
            definitions.iter().partition(|it| it.sql.contains(&mark));
        if marked.is_empty() {
            return Ok(Some(word));
        }
        for other in others.into_iter().filter(|it| has_word(&it.sql, word)) {
            if strings_of(connection, &other.sql)?.is_none_or(|it| it.contains(word)) {
                return Ok(Some(word));
            }
        }
    }
    Ok(None)
}

/// Returns the comment that stands for an imported string, before the name of its view or trigger.
/// SQLite stores no comment in that place, so an export carries no mark to another database.
fn mark(word: &str) -> String {
    format!("/* string {} */ ", HEXLOWER.encode(word.as_bytes()))
}
