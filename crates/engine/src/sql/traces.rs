//! Keeps what SQLite's own tables still have of deleted rows from clients that may not see the past.
//!
//! An FTS5 index keeps the words of deleted rows until it is merged. The nodes of a vector index
//! keep copies of their former neighbours, those of an R*Tree their last deleted entry, and
//! `sqlite_stat4` has samples of rows. Each way to these *traces* has its own guard:
//!
//! | way | guard |
//! |---|---|
//! | SQL | [`Sql::check_traces`] refuses to read those tables. |
//! | an export | It reads copies without traces (`tools/export/search_indexes.rs`). |
//! | pages, for an embedded replica or a template's copy | The leader first runs [`REMOVE_TRACES`]. |

use std::ffi::CString;

use tidemark_protocol::dump::quoted;
use tidemark_protocol::render::ResultSink;
use tidemark_protocol::sql::{Verb, external_content, head};
use tidemark_protocol::{Failure, FailureKind};

use super::errors::failure;
use super::run::Run;
use super::table_rights::{CONTENT_DEPTH_MAX, definition, forbidden};
use super::{Access, RunError, Sql};
use crate::ffi::{Code, Connection, OpenedTable, Prepared, Step};

/// The text that a writer takes for the statements of [`TRACES`]. SQLite does not know it.
pub const REMOVE_TRACES: &str = "PRAGMA tidemark_remove_traces";

/// Lists the tables that may have traces. Each row has a query for whether the table has any
/// content, and the statement that cleans it. The first blocks of an FTS5 index hold no words. An
/// R*Tree's node has its number of entries at offset 2, and each has a rowid and the coordinates.
pub const TRACES: &str = r#"WITH list AS MATERIALIZED (SELECT name, type, ncol FROM pragma_table_list)
    SELECT 'SELECT 1 FROM sqlite_stat4', 'DELETE FROM sqlite_stat4' FROM list WHERE name = 'sqlite_stat4'
    UNION ALL SELECT format('SELECT 1 FROM "%w_data" WHERE id > 10', name), format('INSERT INTO "%w" ("%w") VALUES (''optimize'')', name, name)
        FROM list WHERE type = 'virtual' AND (name || '_idx', 'shadow') IN (SELECT name, type FROM list)
    UNION ALL SELECT format('SELECT 1 FROM "%w_shadow"', name), format('UPDATE "%w_shadow" SET data = tidemark_live_links(%Q, data)', name, name)
        FROM sqlite_schema WHERE type = 'index' AND sql LIKE '%libsql_vector_idx%' AND name || '_shadow' IN (SELECT name FROM list)
    UNION ALL SELECT format('SELECT 1 FROM "%w_node" WHERE data != zeroblob(length(data))', tree.name),
        format('UPDATE "%w_node" SET data = substr(CAST(substr(data, 1, 4 + %d * ((''0x'' || hex(substr(data, 3, 2))) ->> ''$''))
            || zeroblob(length(data)) AS BLOB), 1, length(data))', tree.name, 8 + 4 * (tree.ncol - ids.ncol + 1))
        FROM list AS tree JOIN list AS ids ON ids.name = tree.name || '_rowid' WHERE ids.type = 'shadow'"#;

impl Sql {
    /// Refuses a statement that would show traces, if the client may not see them.
    pub(super) fn check_traces(
        &self,
        prepared: &mut Prepared,
        run: &Run<'_>,
        statement: usize,
    ) -> Result<(), RunError> {
        if !run.hides_traces || (prepared.facts().shows_no_traces && !prepared.was_recompiled()) {
            return Ok(());
        }
        let _account = self.connection.open_account();
        let found = find_traces(&self.connection, prepared, 0)
            .map_err(|code| failure(&self.connection, code, None, statement, "list tables"))?;
        prepared.facts_mut().shows_no_traces = found.is_none();
        found.map_or(Ok(()), |table| {
            let text = format!(
                "The internal data of {table} may keep traces of deleted rows, so reading it needs a token that was made with --history"
            );
            Err(forbidden(&Failure::new(FailureKind::Forbidden, text), statement))
        })
    }

    /// Runs [`REMOVE_TRACES`]. It changes no row of a client's table, and no page that has no traces.
    pub(super) fn remove_traces<S: ResultSink>(
        &mut self,
        run: &mut Run<'_>,
        sink: &mut S,
    ) -> Result<(), RunError> {
        let statement = run.statement;
        if run.options.access == Access::Read {
            return Err(RunError::NotReadOnly { statement });
        }
        let failed =
            |sql: &Self, code| failure(&sql.connection, code, None, statement, "remove traces");
        let removals = removals(&self.connection).map_err(|code| failed(self, code))?;
        (self.connection.protect_shadow_tables(false)).map_err(|code| failed(self, code))?;
        let ran = removals.iter().try_for_each(|removal| {
            let connection = &self.connection;
            let prepared = connection.with_internal_functions(|| prepare(connection, removal));
            let mut prepared = prepared.map_err(|code| failed(self, code))?;
            // No authorizer has seen the statement, which may change the statistics.
            prepared.facts_mut().analyzes = true;
            self.run_one(&mut prepared, &[], false, run, sink)
        });
        (self.connection.protect_shadow_tables(true)).map_err(|code| failed(self, code))?;
        ran
    }
}

fn prepare(connection: &Connection, sql: &str) -> Result<Prepared, Code> {
    connection.prepare_internal(&CString::new(sql).map_err(|_| Code(Code::ERROR))?)
}

/// Returns the statements that remove all traces. There is always one, as a request needs.
fn removals(connection: &Connection) -> Result<Vec<String>, Code> {
    let mut listed = prepare(connection, TRACES)?;
    let mut removals = vec!["SELECT 1".to_owned()];
    while connection.internally(|| listed.step())? == Step::Row {
        removals.extend(listed.text(1));
    }
    Ok(removals)
}

/// Returns the owner of a table with traces that the statement reads, also as the content of a
/// full-text index.
fn find_traces(
    connection: &Connection,
    prepared: &Prepared,
    depth: usize,
) -> Result<Option<String>, Code> {
    let verb = head(prepared.sql()).verb;
    // No client's query can be a part of the other statements.
    if !(matches!(verb, Verb::Select | Verb::Create) || verb.changes_rows()) {
        return Ok(None);
    }
    for table in prepared.opened_tables() {
        // An import fills these tables.
        let only_fills = table.has(OpenedTable::WRITES)
            && !table.has(OpenedTable::NESTED)
            && (verb == Verb::Insert || table.has(OpenedTable::CLEARS));
        if table.has(OpenedTable::TRACES) && !only_fills {
            return Ok(Some(table.name));
        }
        if table.has(OpenedTable::VIRTUAL)
            && let Some(content) = external_content(&definition(connection, &table.name)?)
        {
            let select = format!("SELECT * FROM main.{}", quoted(&content));
            let found = match prepare(connection, &select) {
                Ok(_) if depth == CONTENT_DEPTH_MAX => Some(table.name),
                Ok(select) => find_traces(connection, &select, depth + 1)?,
                // The index can be searched without its content.
                Err(Code(Code::ERROR)) => None,
                Err(code) => return Err(code),
            };
            if found.is_some() {
                return Ok(found);
            }
        }
    }
    Ok(None)
}
