//! Makes the rows and indexes of a table fit its definition after a column was altered, added, renamed or dropped.
//!
//! libSQL's `ALTER TABLE` only edits the stored `CREATE TABLE` statement. Without this module, values would keep their old type, and
//! indexes their old order. New constraints would not be checked, and rows from before an `ADD COLUMN`, which lack that column, would
//! take on its new default. So the statement runs in a savepoint, and the engine compares the definitions before and after:
//!
//! 1. If a stored value or the table's keys would change, it undoes the statement and [rebuilds](rebuild) the table.
//! 2. Otherwise it rebuilds the indexes whose entries may have changed.
//! 3. If a constraint may no longer hold, SQLite checks the table and the foreign keys. On a violation a rebuild is attempted, so
//!    that the client gets that constraint's usual error message.
//!
//! A statement that only removes a constraint reads no row. Renaming or dropping a column needs a rebuild only if it changes whether
//! a word such as `true` or `oid` in an expression refers to a column.

mod definition;
mod rebuild;

use std::ffi::CString;

use tidemark_protocol::connection_state::FOREIGN_KEYS;
use tidemark_protocol::dump::quoted;
use tidemark_protocol::sql::{external_content, head, tokens, unquoted};
use tidemark_protocol::{Value, ValueRef};
use xxhash_rust::xxh3::Xxh3;

pub(super) use self::definition::expressions;
use self::definition::{Affinity, Definition};
use super::errors::{error_with_code, failure};
use super::{RunError, Sql};
use crate::ffi::{Code, Connection, OpenedTable, Prepared, Step};

const SAVEPOINT: &str = "SAVEPOINT tidemark_alter";
const UNDO: &str = "ROLLBACK TO tidemark_alter";
const RELEASE: &str = "RELEASE tidemark_alter";

/// An `ALTER TABLE` on a column, in progress. After a failure, its savepoint ends with the enclosing one.
pub(super) struct Alteration {
    database: String,
    table: String,
    change: Change,
    before: Definition,
}

/// What the statement does to a column.
enum Change {
    Alter(String),
    Add,
    RenameOrDrop,
}

/// What the new definition may mean for the rows.
#[derive(Default)]
struct Effect {
    /// The column's values may read or be stored differently.
    on_values: bool,
    /// Expressions that use the column may have other results.
    on_expressions: bool,
    /// Rows may violate a constraint.
    on_constraints: bool,
}

/// A summary of all values in a column.
struct ColumnDigest {
    hash: u128,
    /// The new affinity may convert some of the values.
    may_convert: bool,
}

/// The table being altered. Runs internal statements on it, under the request's deadline and step limit.
#[derive(Clone, Copy)]
struct Table<'a> {
    connection: &'a Connection,
    /// The number of the client's statement, for errors.
    statement: usize,
    database: &'a str,
    name: &'a str,
}

impl Alteration {
    /// Saves the table's definition and sets a savepoint, before the statement runs. `None` if it changes no column.
    pub(super) fn begin(
        connection: &Connection,
        prepared: &Prepared,
        statement: usize,
    ) -> Result<Option<Self>, RunError> {
        let Some((database, name)) = &prepared.facts().altered_table else {
            return Ok(None);
        };
        // The table's name is followed by: verb [COLUMN] column
        let rest = head(prepared.sql()).table().map_or("", |it| it.rest);
        let change = match Vec::from_iter(tokens(rest).take(3))[..] {
            [verb, ..] if verb.is("ADD") => Change::Add,
            [verb, _, column] if verb.is("ALTER") => {
                Change::Alter(unquoted(column.text).into_owned())
            }
            [verb, next, ..] if verb.is_any(&["RENAME", "DROP"]) && !next.is("TO") => {
                Change::RenameOrDrop
            }
            _ => return Ok(None),
        };
        let table = Table {
            connection,
            statement,
            database,
            name,
        };
        let before = Definition::read(table)?;
        table.run(SAVEPOINT)?;
        Ok(Some(Self {
            database: database.clone(),
            table: name.clone(),
            change,
            before,
        }))
    }

    /// Brings the rows and indexes in line with the new definition. Call this after the statement has succeeded.
    pub(super) fn finish(
        self,
        sql: &mut Sql,
        prepared: &mut Prepared,
        statement: usize,
    ) -> Result<(), RunError> {
        let table = self.table(&sql.connection, statement);
        let after = Definition::read(table)?;
        let enforces_keys = !sql.skips_foreign_keys && !sql.settings.contains_key(FOREIGN_KEYS);
        let present = if matches!(self.change, Change::RenameOrDrop) {
            if after.resolves_like(&self.before) {
                return table.run(RELEASE);
            }
            // Do not undo the statement, because it may have edited views, triggers and other tables too.
            &after
        } else {
            if self.try_without_rebuild(table, &after, prepared, enforces_keys)? {
                return table.run(RELEASE);
            }
            table.run(UNDO)?;
            &self.before
        };
        table.run(RELEASE)?;
        sql.open_temporary().map_err(RunError::Storage)?;
        let table = self.table(&sql.connection, statement);
        let searched = table.searched_columns(present)?;
        let hashes = searched
            .iter()
            .map(|(at, _)| Ok(table.values(present, *at, None)?.hash));
        let hashes = hashes.collect::<Result<Vec<_>, RunError>>()?;
        rebuild::rebuild(table, present, &after, enforces_keys)?;
        for ((at, index), hash) in searched.into_iter().zip(hashes) {
            if table.values(&after, at, None)?.hash != hash {
                let message = format!(
                    "the statement would change values of {}.{} that the search index {index} may have; drop the index first, and \
                     create and rebuild it afterwards",
                    table.name, after.columns[at].name
                );
                return Err(error_with_code(message, Code(Code::ERROR), statement));
            }
        }
        Ok(())
    }

    fn table<'a>(&'a self, connection: &'a Connection, statement: usize) -> Table<'a> {
        Table {
            connection,
            statement,
            database: &self.database,
            name: &self.table,
        }
    }

    /// Tries to finish without rebuilding the table: reindexes and checks constraints. Returns false if a rebuild is needed.
    fn try_without_rebuild(
        &self,
        table: Table<'_>,
        after: &Definition,
        prepared: &mut Prepared,
        enforces_keys: bool,
    ) -> Result<bool, RunError> {
        let before = &self.before;
        let effect = self.effect(after);
        let Some((at, effect)) = effect.filter(|(at, _)| after.equals_except(before, *at)) else {
            let message = format!(
                "the statement would change other columns of {} or its constraints, because libSQL misreads a comment or a \
                 string in the column's old or new definition; leave it out, or copy the rows into a new table",
                table.name
            );
            return Err(error_with_code(message, Code(Code::ERROR), table.statement));
        };
        let new = &after.columns[at];
        if let Some(old) = before.columns.get(at)
            && !new.has_same_vectors(old)
            && let Some(index) = before.vector_index_on(&old.name)
        {
            let message = format!(
                "the vector index {index} depends on the definition of {}.{}; drop the index first, and create it again \
                 afterwards",
                table.name, old.name
            );
            return Err(error_with_code(message, Code(Code::ERROR), table.statement));
        }
        let lacks_sequence =
            after.has_word("AUTOINCREMENT") && !table.schema_has_table("sqlite_sequence")?;
        if !after.has_same_keys(before)
            || lacks_sequence
            || (effect.on_expressions && after.stores_expressions())
        {
            return Ok(false);
        }
        if effect.on_values {
            let affinity = after.affinity(at);
            let affinity = (affinity != before.affinity(at)).then_some(affinity);
            let new = table.values(after, at, None)?;
            table.run(UNDO)?;
            let old = table.values(before, at, affinity)?;
            if old.may_convert || old.hash != new.hash {
                return Ok(false);
            }
            let again = prepared.bind(&[]).and_then(|mut bound| bound.run_to_end());
            again.map_err(|code| table.failed(code))?;
        }
        for index in after.indexes_to_rebuild(before, effect.on_expressions) {
            table.run(&format!("REINDEX {}", table.qualified(index)))?;
        }
        // A foreign key compares with the affinity and the collation of its parent's column.
        if enforces_keys
            && effect.on_expressions
            && rebuild::count_orphans(table)?
                .values()
                .any(|count| *count > 0)
        {
            return Ok(false);
        }
        let needs_check =
            effect.on_constraints || effect.on_expressions && after.constrains_expressions();
        if !needs_check {
            return Ok(true);
        }
        let problems = table.pragma("quick_check", table.name)?;
        Ok(problems == [[Value::Text("ok".to_owned())]])
    }

    /// Returns the changed column's index and the effect on the rows, or `None` if the columns are not as expected.
    fn effect(&self, after: &Definition) -> Option<(usize, Effect)> {
        let before = &self.before;
        let Change::Alter(name) = &self.change else {
            let at = before.columns.len();
            let added = after.columns.get(at)?;
            // SQLite checks the new column's constraints, but assumes that any default other than a bare NULL is not null.
            let effect = Effect {
                on_expressions: before.would_shadow(&added.name),
                on_constraints: added.is_not_null && added.defaults_to_null(),
                ..Effect::default()
            };
            return Some((at, effect));
        };
        let mut names = before.names();
        let at = names.position(|known| known.eq_ignore_ascii_case(name))?;
        let lower = |definition: &Definition| {
            Vec::from_iter(definition.names().map(str::to_ascii_lowercase))
        };
        if lower(before) != lower(after) {
            return None;
        }
        let (old, new) = (&before.columns[at], &after.columns[at]);
        let converts = before.affinity(at) != after.affinity(at);
        let is_different = old.words != new.words;
        let effect = Effect {
            on_values: !new.is_generated() && (converts || old.default != new.default),
            on_expressions: converts
                || old.collation() != new.collation()
                || (new.is_generated() && is_different),
            on_constraints: (new.is_not_null && !old.is_not_null)
                || (new.has_word("CHECK") && is_different)
                || (after.is_strict() && old.declared != new.declared),
        };
        Some((at, effect))
    }
}

impl Table<'_> {
    fn failed(self, code: Code) -> RunError {
        failure(self.connection, code, None, self.statement, "alter a table")
    }

    /// Quotes `name`, and qualifies it with the table's database.
    fn qualified(self, name: &str) -> String {
        format!("{}.{}", quoted(self.database), quoted(name))
    }

    fn for_each_row(
        self,
        sql: &str,
        values: &[Value],
        mut visit: impl FnMut(&mut Prepared),
    ) -> Result<(), RunError> {
        let _account = self.connection.open_account();
        let failed = |code| self.failed(code);
        let sql = CString::new(sql).map_err(|_| failed(Code(Code::MISUSE)))?;
        let mut prepared = self.connection.prepare_internal(&sql).map_err(failed)?;
        let mut bound = prepared.bind(values).map_err(failed)?;
        while bound.step().map_err(failed)? == Step::Row {
            visit(&mut bound);
        }
        Ok(())
    }

    fn rows(self, sql: &str, values: &[Value]) -> Result<Vec<Vec<Value>>, RunError> {
        let mut rows = Vec::new();
        self.for_each_row(sql, values, |row| {
            let columns = 0..row.column_count();
            rows.push(columns.map(|at| row.column(at).to_owned()).collect());
        })?;
        Ok(rows)
    }

    fn run(self, sql: &str) -> Result<(), RunError> {
        self.for_each_row(sql, &[], |_| ())
    }

    fn pragma(self, name: &str, argument: &str) -> Result<Vec<Vec<Value>>, RunError> {
        let (database, argument) = (quoted(self.database), quoted(argument));
        self.rows(&format!("PRAGMA {database}.{name}({argument})"), &[])
    }

    /// Whether the table's database has a table of this name.
    fn schema_has_table(self, name: &str) -> Result<bool, RunError> {
        Ok(!self.pragma("table_info", name)?.is_empty())
    }

    /// Returns each column that an FTS5 table may have as external content, with that table's name. A view that reads this table may show any column.
    fn searched_columns(self, definition: &Definition) -> Result<Vec<(usize, String)>, RunError> {
        let schema = self.qualified("sqlite_schema");
        let tables =
            format!("SELECT name, sql FROM {schema} WHERE type = 'table' AND rootpage = 0");
        let mut searched = Vec::new();
        for row in self.rows(&tables, &[])? {
            let index = text(&row[0]);
            let Some(content) = external_content(&text(&row[1])) else {
                continue;
            };
            let view =
                format!("SELECT 1 FROM {schema} WHERE type = 'view' AND name = ?1 COLLATE NOCASE");
            let is_view = !self
                .rows(&view, &[Value::Text(content.clone())])?
                .is_empty();
            if (is_view && self.may_be_read_by(&content)) || content.eq_ignore_ascii_case(self.name)
            {
                let columns = self.pragma("table_info", &index)?;
                let is_indexed = |name: &str| {
                    columns
                        .iter()
                        .any(|it| text(&it[1]).eq_ignore_ascii_case(name))
                };
                let names = definition.names().enumerate();
                let found = names.filter(|(_, name)| is_view || is_indexed(name));
                searched.extend(found.map(|(at, _)| (at, index.clone())));
            }
        }
        Ok(searched)
    }

    /// Whether a view may read this table. It may if it does not compile, or reads a virtual table.
    fn may_be_read_by(self, view: &str) -> bool {
        let query = CString::new(format!("SELECT * FROM {}", self.qualified(view))).ok();
        let prepared = query.and_then(|it| self.connection.prepare_internal(&it).ok());
        let may_be_this = |it: &OpenedTable| {
            it.name.eq_ignore_ascii_case(self.name)
                || (it.has(OpenedTable::VIRTUAL) && !it.has(OpenedTable::MODULE))
        };
        prepared.is_none_or(|it| it.opened_tables().iter().any(may_be_this))
    }

    /// Hashes a column's values under the table's current definition. `affinity` is the new affinity, if it differs.
    fn values(
        self,
        definition: &Definition,
        at: usize,
        affinity: Option<Affinity>,
    ) -> Result<ColumnDigest, RunError> {
        let column = quoted(&definition.columns[at].name);
        let sql = format!("SELECT {column} FROM {}", definition.source(self));
        let (mut hash, mut may_convert) = (Xxh3::new(), false);
        self.for_each_row(&sql, &[], |row| {
            let value = row.column(0);
            may_convert |= affinity.is_some_and(|affinity| affinity.may_convert(value));
            let (class, number, bytes): (u8, u64, &[u8]) = match value {
                ValueRef::Null => (0, 0, &[]),
                ValueRef::Integer(integer) => (1, integer.cast_unsigned(), &[]),
                ValueRef::Real(real) => (2, real.to_bits(), &[]),
                ValueRef::Text(bytes) => (3, bytes.len() as u64, bytes),
                ValueRef::Blob(bytes) => (4, bytes.len() as u64, bytes),
            };
            hash.update(&[class]);
            hash.update(&number.to_le_bytes());
            hash.update(bytes);
        })?;
        let hash = hash.digest128();
        Ok(ColumnDigest { hash, may_convert })
    }
}

/// The value if it is a text, and otherwise an empty text.
fn text(value: &Value) -> String {
    match value {
        Value::Text(text) => text.clone(),
        Value::Null | Value::Integer(_) | Value::Real(_) | Value::Blob(_) => String::new(),
    }
}
