//! Double-quoted strings in the views and triggers of imports and exports.
//!
//! A dump is the state of a database, so such a word is the string that it was there. In any other
//! file it may as well be a misspelt column, and is refused when the view or trigger is used.

use tidemark_protocol::render::ResultSink;
use tidemark_protocol::sql::{tokens, unquoted};

use super::definitions::{quoted_definitions, strings_of};
use super::{Work, to_c_string};
use crate::error::EngineError;
use crate::ffi::with_writable_schema;
use crate::sql::errors::failure;
use crate::sql::{RunError, Sql};

impl Sql {
    /// Returns the last rowid of `sqlite_schema`, or 0 if it is empty.
    pub(crate) fn last_object(&self) -> Result<i64, EngineError> {
        self.internal_integer("SELECT max(rowid) FROM main.sqlite_schema")
    }

    /// Tells the sink of the strings in the views and triggers that an import has made after
    /// `last_object`. Puts those of a dump into single quotes, as SQLite's `ALTER TABLE` does.
    pub(crate) fn requote_imported_strings(
        &self,
        last_object: i64,
        sink: &mut impl ResultSink,
    ) -> Result<(), RunError> {
        let is_dump = self.work == Work::Dump;
        if !(is_dump || self.is_import())
            || self.last_object().map_err(RunError::Storage)? <= last_object
            || self.double_quotes().map_err(RunError::Storage)?.allows()
        {
            return Ok(());
        }
        let connection = &self.connection;
        let failed = |code| failure(connection, code, None, 0, "import a view");
        let mut rows = Vec::new();
        let definitions = quoted_definitions(connection, "main").map_err(failed)?;
        for definition in definitions.iter().filter(|it| it.row > last_object) {
            let strings = strings_of(connection, &definition.sql).map_err(failed)?;
            if let Some(strings) = strings.filter(|it| !it.is_empty()) {
                strings.iter().for_each(|it| sink.double_quoted_string(it));
                rows.push(definition.row.to_string());
            }
        }
        if rows.is_empty() || !is_dump {
            return Ok(());
        }
        let _account = connection.open_account();
        let update = to_c_string(&format!(
            "UPDATE main.sqlite_schema SET sql = sqlite_rename_quotefix('main', sql) WHERE rowid IN ({})",
            rows.join(",")
        ));
        let requote = || connection.with_internal_functions(|| connection.run_internal(&update));
        let requoted = with_writable_schema(connection, requote);
        requoted.flatten().map_err(failed)
    }

    /// Returns a view or trigger for an export. Whatever loads a dump takes an unknown name in
    /// double quotes for a string. So the names get backticks, unless the export resolves them all.
    pub(crate) fn keeping_names(&self, sql: &str, is_whole: bool) -> Result<String, RunError> {
        let mut kept = sql.to_owned();
        if !sql.contains('"') || self.double_quotes().map_err(RunError::Storage)?.allows() {
            return Ok(kept);
        }
        let failed = |code| failure(&self.connection, code, None, 0, "export a view");
        let strings = strings_of(&self.connection, sql).map_err(failed)?;
        if is_whole && strings.is_some_and(|it| it.is_empty()) {
            return Ok(kept);
        }
        for token in Vec::from_iter(tokens(sql)).into_iter().rev() {
            if token.text.starts_with('"') {
                let in_backticks = format!("`{}`", unquoted(token.text).replace('`', "``"));
                kept.replace_range(token.start..token.end(), &in_backticks);
            }
        }
        Ok(kept)
    }
}
