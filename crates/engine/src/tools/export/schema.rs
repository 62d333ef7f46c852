//! Reads the schema of a database for an export.

use std::collections::HashMap;

use tidemark_protocol::dump::DumpOptions;
use tidemark_protocol::render::{AnswerLimit, ResultSink};
use tidemark_protocol::sql::{tokens, unquoted};
use tidemark_protocol::value::{Statement, Value, ValueRef, without_params};

use super::plan::Plan;
use crate::error::PlanError;

const READ_OBJECTS: &str = "SELECT type, name, tbl_name, sql FROM sqlite_schema ORDER BY rowid";
const READ_COLUMNS: &str = "SELECT s.name, x.name, x.hidden \
                            FROM sqlite_schema s, pragma_table_xinfo(s.name) x \
                            WHERE s.type = 'table' ORDER BY s.rowid, x.cid";
/// Reads each table's kind, and whether it has a rowid without an alias column. A primary key with its own index is no alias. The
/// `CASE` keeps SQLite from resolving a view's columns, which fails if the view uses a dropped object.
const READ_KINDS: &str = "SELECT l.name, l.type, CASE WHEN l.type = 'table' AND NOT l.wr THEN \
    NOT EXISTS (SELECT 1 FROM pragma_table_xinfo(l.name) WHERE pk > 0) OR \
    EXISTS (SELECT 1 FROM pragma_index_list(l.name) WHERE origin = 'pk') END \
    FROM pragma_table_list l WHERE l.schema = 'main'";
/// The unique indexes of which a foreign key names every column.
const READ_PARENT_KEYS: &str = "SELECT DISTINCT l.name \
    FROM sqlite_schema s, pragma_foreign_key_list(s.name) k, pragma_index_list(k.\"table\") l \
    WHERE s.type = 'table' AND l.\"unique\" AND NOT l.partial AND NOT EXISTS \
    (SELECT 1 FROM pragma_index_info(l.name) i WHERE NOT EXISTS \
    (SELECT 1 FROM pragma_foreign_key_list(s.name) o WHERE o.id = k.id AND o.\"to\" = i.name COLLATE NOCASE))";
const READ_USER_VERSION: &str = "PRAGMA user_version";
const READ_APPLICATION_ID: &str = "PRAGMA application_id";

/// Names of the rowid, unless a column has them.
const ROWID_NAMES: [&str; 3] = ["rowid", "_rowid_", "oid"];

/// The sink for [`SchemaReader::statements`].
#[derive(Debug, Default)]
pub(super) struct SchemaReader {
    statement: usize,
    row: Vec<Value>,
    rows: [Vec<Vec<Value>>; 6],
}

/// The rows of `sqlite_schema` that have SQL, in order.
pub(super) struct Schema {
    pub(super) objects: Vec<Object>,
    /// The PRAGMA name and value of `user_version` and `application_id`.
    pub(super) numbers: [(&'static str, i64); 2],
}

/// A table, an index, a view or a trigger.
pub(super) struct Object {
    pub(super) kind: String,
    pub(super) name: String,
    /// The table that it belongs to.
    pub(super) table: String,
    pub(super) sql: String,
    /// A table's insertable columns, without generated columns and the hidden columns of virtual tables.
    pub(super) columns: Vec<String>,
    /// An unshadowed name for a table's rowid, if it has one and no column is its alias.
    pub(super) rowid: Option<&'static str>,
    pub(super) storage: Storage,
    /// Whether a foreign key needs this index. Without it, SQLite refuses rows in both tables.
    pub(super) is_parent_key: bool,
}

/// How a table's rows are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Storage {
    #[default]
    Ordinary,
    /// A virtual table, whose module stores the rows.
    Virtual,
    /// A shadow table, which holds a virtual table's content.
    Shadow,
}

impl SchemaReader {
    /// Replaces the text of each view and trigger.
    pub(super) fn edit_definitions<E>(
        &mut self,
        edit: impl Fn(&str) -> Result<String, E>,
    ) -> Result<(), E> {
        for row in &mut self.rows[0] {
            if let [Value::Text(kind), .., Value::Text(sql)] = &mut row[..]
                && ["view", "trigger"].contains(&kind.as_str())
            {
                *sql = edit(sql)?;
            }
        }
        Ok(())
    }

    pub(super) fn statements() -> [Statement; 6] {
        let texts = [
            READ_OBJECTS,
            READ_COLUMNS,
            READ_KINDS,
            READ_PARENT_KEYS,
            READ_USER_VERSION,
            READ_APPLICATION_ID,
        ];
        texts.map(without_params)
    }

    pub(super) fn finish(self, options: &DumpOptions, old_groups: u16) -> Result<Plan, PlanError> {
        Plan::new(&Schema::from(self), options, old_groups)
    }
}

impl From<SchemaReader> for Schema {
    fn from(reader: SchemaReader) -> Self {
        let [
            objects,
            columns,
            kinds,
            parent_keys,
            user_version,
            application_id,
        ] = reader.rows;
        let number = |rows: &[Vec<Value>]| match rows.first().map(Vec::as_slice) {
            Some([Value::Integer(number)]) => *number,
            _ => 0,
        };
        let mut columns_of: HashMap<String, Vec<(String, bool)>> = HashMap::new();
        for row in columns {
            if let Ok([Value::Text(table), Value::Text(column), hidden]) =
                <[Value; 3]>::try_from(row)
            {
                let named = (column, hidden == Value::Integer(0));
                columns_of.entry(table).or_default().push(named);
            }
        }
        let mut storage_of: HashMap<String, (Storage, bool)> = HashMap::new();
        for row in kinds {
            if let Ok([Value::Text(name), Value::Text(kind), hidden]) = <[Value; 3]>::try_from(row)
            {
                let storage = match kind.as_str() {
                    "virtual" => Storage::Virtual,
                    "shadow" => Storage::Shadow,
                    _ => Storage::Ordinary,
                };
                storage_of.insert(name, (storage, hidden == Value::Integer(1)));
            }
        }
        let object = |row: Vec<Value>| {
            // Skip the automatic indexes of constraints, which have no SQL.
            let Ok(
                [
                    Value::Text(kind),
                    Value::Text(name),
                    Value::Text(table),
                    Value::Text(sql),
                ],
            ) = <[Value; 4]>::try_from(row)
            else {
                return None;
            };
            let columns = columns_of.remove(&name).filter(|_| kind == "table");
            let columns = columns.unwrap_or_default();
            let (storage, has_hidden) = storage_of.get(&name).copied().unwrap_or_default();
            let taken = |rowid: &str| {
                let mut names = columns.iter().map(|(name, _)| name);
                names.any(|name| name.eq_ignore_ascii_case(rowid))
            };
            let rowid = ROWID_NAMES.into_iter().find(|name| !taken(name));
            Some(Object {
                rowid: rowid.filter(|_| has_hidden && kind == "table"),
                columns: columns
                    .into_iter()
                    .filter_map(|(name, is_settable)| is_settable.then_some(name))
                    .collect(),
                storage,
                is_parent_key: kind == "index" && parent_keys.contains(&vec![Value::from(&*name)]),
                kind,
                name,
                table,
                sql,
            })
        };
        Self {
            objects: objects.into_iter().filter_map(object).collect(),
            numbers: [
                ("user_version", number(&user_version)),
                ("application_id", number(&application_id)),
            ],
        }
    }
}

impl Schema {
    pub(super) fn tables(&self) -> impl Iterator<Item = &Object> {
        self.objects.iter().filter(|object| object.kind == "table")
    }

    /// Whether the virtual table has a shadow table with the suffix `part`.
    pub(super) fn has_shadow(&self, table: &str, part: &str) -> bool {
        let name = format!("{table}_{part}");
        self.tables().any(|object| {
            object.storage == Storage::Shadow && object.name.eq_ignore_ascii_case(&name)
        })
    }

    /// Whether any trigger mentions the table `name`, and so may insert into it.
    pub(super) fn is_in_a_trigger(&self, name: &str) -> bool {
        let is_word = |c: char| c.is_alphanumeric() || c == '_';
        let name = name.to_ascii_lowercase();
        let has_name = |text: &str| {
            text.match_indices(&name).any(|(at, _)| {
                let (before, after) = (&text[..at], &text[at + name.len()..]);
                !before.ends_with(is_word) && !after.starts_with(is_word)
            })
        };
        let mut objects = self.objects.iter();
        objects.any(|object| object.kind == "trigger" && has_name(&object.sql.to_ascii_lowercase()))
    }
}

impl Object {
    /// Whether a CHECK of this table may read its hidden rowid.
    pub(super) fn checks_rowid(&self) -> bool {
        let mut checks = tokens(&self.sql).skip_while(|token| !token.is("CHECK"));
        checks.any(|token| {
            let is_named = |name: &str| name.eq_ignore_ascii_case(&unquoted(token.text));
            ROWID_NAMES.into_iter().any(is_named) && !self.columns.iter().any(|it| is_named(it))
        })
    }

    /// Whether this shadow table belongs to the virtual table `table`, judging by its name up to the last underscore.
    pub(super) fn is_shadow_of(&self, table: &str) -> bool {
        let of = self.name.rsplit_once('_').map_or("", |(of, _)| of);
        of.eq_ignore_ascii_case(table)
    }
}

impl ResultSink for SchemaReader {
    fn begin_statement(&mut self) {
        self.statement += 1;
    }

    fn begin_row(&mut self) {
        self.row.clear();
    }

    fn cell(&mut self, _: usize, value: ValueRef<'_>) {
        self.row.push(value.to_owned());
    }

    fn end_row(&mut self) -> Result<(), AnswerLimit> {
        let row = std::mem::take(&mut self.row);
        self.rows[self.statement - 1].push(row);
        Ok(())
    }

    fn reset(&mut self) {
        *self = Self::default();
    }
}
