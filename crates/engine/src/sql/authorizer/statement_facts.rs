//! The properties of a statement that the authorizer collects during compilation.

use tidemark_libsql as c;

use super::pragmas::{self, Pragma};
use super::{Action, Verdict, among, volatility};
use crate::sql::VectorChanges;
use crate::sql::purpose::is_migration_table;

const INTEGRITY_PRAGMAS: [&str; 4] = [
    "integrity_check",
    "quick_check",
    "pragma_integrity_check",
    "pragma_quick_check",
];

/// The properties of a statement that the engine needs in order to run it.
#[derive(Clone, Debug, Default)]
pub(crate) struct StatementFacts {
    /// The statement may change the schema, or a number in the file's header.
    pub(crate) schema: bool,
    /// The statement makes a view, so the chain of views must be checked.
    pub(crate) view: bool,
    /// The database and table, if the statement is an `ALTER TABLE`.
    pub(crate) altered_table: Option<(String, String)>,
    /// The double-quoted words that SQLite treated as strings, including those in the statement's views and triggers.
    pub(crate) double_quoted: Vec<String>,
    /// The statement puts each unknown name of a view or trigger into single quotes, as SQLite does before it changes a column.
    pub(crate) requotes_schema: bool,
    /// The statement sets `PRAGMA double_quoted_strings`.
    pub(crate) sets_double_quotes: bool,
    /// The statement creates a temporary object, or inserts into one.
    pub(crate) temporary: bool,
    /// The table that the statement itself creates, alters, writes or drops is a temporary one, whatever its name suggests.
    pub(crate) targets_temporary: bool,
    /// The statement inserts, updates or deletes rows.
    pub(crate) rows: bool,
    /// The tables that are changed or indexed, and the indexes that are rebuilt, also through triggers and foreign keys.
    pub(crate) written: Vec<String>,
    /// The statement itself writes to a table in which a tool records its migrations.
    pub(crate) writes_migrations: bool,
    /// One of its triggers calls `changes()`.
    pub(crate) trigger_calls_changes: bool,
    /// The statement runs `integrity_check` or `quick_check`, as a PRAGMA or as a table.
    pub(crate) checks_integrity: bool,
    /// The statement may change the statistics: it is an `ANALYZE`, runs `optimize` as a PRAGMA or as a table, or changes their tables.
    pub(crate) analyzes: bool,
    /// The statement is a VACUUM outside of a transaction.
    pub(crate) vacuum: bool,
    /// The statement is a client's PRAGMA, which the engine may answer in SQLite's place.
    pub(crate) pragma: bool,
    /// SQLite ignored this PRAGMA, with this value, so that the engine can answer it.
    pub(crate) ignored_pragma: Option<(Pragma, Option<String>)>,
    /// The statement is a SAVEPOINT, RELEASE or ROLLBACK TO.
    pub(crate) savepoint: bool,
    /// The statement is a ROLLBACK TO.
    pub(crate) rolls_back: bool,
    /// `true` for a script's BEGIN and `false` for its COMMIT. Both are no-ops.
    pub(crate) begins: Option<bool>,
    /// The statement's result may change even if the pages that it reads do not.
    pub(crate) volatile: bool,
    /// The statement may read the file's header, or describe the file as a whole.
    pub(crate) reads_header: bool,
    /// The statement was found to read no traces of deleted rows.
    pub(crate) shows_no_traces: bool,
    /// What the statement does to the tables of vector indexes.
    pub(crate) vectors: VectorChanges,
    /// Each action with its two arguments, if the caller has begun this list. A column's name is left out.
    pub(crate) actions: Option<Vec<(i32, String, String)>>,
}

impl StatementFacts {
    /// Notes an action that was not refused.
    pub(crate) fn note(&mut self, action: &Action<'_>, verdict: Verdict) {
        if let Some(actions) = &mut self.actions {
            let second = action
                .second
                .filter(|_| ![c::SQLITE_READ, c::SQLITE_UPDATE].contains(&action.code));
            let [first, second] =
                [action.first, second].map(|it| it.unwrap_or_default().to_owned());
            let noted = (action.code, first, second);
            actions.extend((actions.last() != Some(&noted)).then_some(noted));
        }
        self.vectors.note(action, self.schema);
        self.volatile |= volatility::is_volatile(action);
        self.reads_header |= volatility::reads_file(action);
        self.temporary |= action.writes_temp();
        // The action of a foreign key does not count as indirect, but it comes after the statement's own.
        self.targets_temporary |=
            action.targets_temp_table() && self.written.iter().all(|it| it.starts_with("sqlite_"));
        if let (c::SQLITE_PRAGMA | c::SQLITE_READ, Some(name)) = (action.code, action.first) {
            self.checks_integrity |= among(&INTEGRITY_PRAGMAS, name);
            self.analyzes |= among(&["optimize", "pragma_optimize"], name);
        }
        match action.code {
            c::SQLITE_INSERT | c::SQLITE_UPDATE | c::SQLITE_DELETE => {
                self.rows = true;
                self.analyzes |= action.first.is_some_and(|it| it.starts_with("sqlite_stat"));
                self.writes_migrations |=
                    !action.is_indirect && action.first.is_some_and(is_migration_table);
                self.note_written(action);
            }
            c::SQLITE_REINDEX => {
                self.schema = true;
                self.note_written(action);
            }
            c::SQLITE_FUNCTION => {
                self.requotes_schema |= action.second == Some("sqlite_rename_quotefix");
                self.trigger_calls_changes |=
                    self.rows && action.is_indirect && action.second == Some("changes");
            }
            c::SQLITE_SAVEPOINT => {
                (self.savepoint, self.rolls_back) = (true, action.first == Some("ROLLBACK"));
            }
            c::SQLITE_TRANSACTION => self.begins = Some(action.first == Some("BEGIN")),
            c::SQLITE_PRAGMA if self.pragma => {
                let pragma = pragmas::find(action.first.unwrap_or_default());
                self.schema |= matches!(pragma, Pragma::Header) && action.second.is_some();
                self.reads_header |= !matches!(pragma, Pragma::Setting(_))
                    && !among(
                        &volatility::SCHEMA_PRAGMAS,
                        action.first.unwrap_or_default(),
                    );
                if verdict == Verdict::Ignore {
                    self.ignored_pragma = Some((pragma, action.second.map(str::to_owned)));
                }
            }
            c::SQLITE_CREATE_VIEW | c::SQLITE_CREATE_TEMP_VIEW => {
                (self.schema, self.view) = (true, true)
            }
            c::SQLITE_ALTER_TABLE => {
                self.schema = true;
                let [database, table] =
                    [action.first, action.second].map(|name| name.map(str::to_owned));
                self.altered_table = database.zip(table);
            }
            c::SQLITE_CREATE_INDEX => {
                self.schema = true;
                self.written.extend(action.second.map(str::to_owned));
            }
            c::SQLITE_CREATE_TABLE
            | c::SQLITE_CREATE_TEMP_INDEX
            | c::SQLITE_CREATE_TEMP_TABLE
            | c::SQLITE_CREATE_TEMP_TRIGGER
            | c::SQLITE_CREATE_TRIGGER
            | c::SQLITE_CREATE_VTABLE
            | c::SQLITE_DROP_INDEX
            | c::SQLITE_DROP_TABLE
            | c::SQLITE_DROP_TEMP_INDEX
            | c::SQLITE_DROP_TEMP_TABLE
            | c::SQLITE_DROP_TEMP_TRIGGER
            | c::SQLITE_DROP_TEMP_VIEW
            | c::SQLITE_DROP_TRIGGER
            | c::SQLITE_DROP_VIEW
            | c::SQLITE_DROP_VTABLE => self.schema = true,
            c::SQLITE_ANALYZE => (self.schema, self.analyzes) = (true, true),
            _ => {}
        }
    }

    fn note_written(&mut self, action: &Action<'_>) {
        // An UPDATE has one action for each column.
        if self.written.last().map(String::as_str) != action.first {
            self.written.extend(action.first.map(str::to_owned));
        }
    }
}
