//! The definition of a table, its columns and its indexes, read from the schema.

use tidemark_protocol::dump::quoted;
use tidemark_protocol::sql::{Token, TokenKind, tokens, unquoted};
use tidemark_protocol::{Value, ValueRef};

use super::{Table, text};
use crate::sql::RunError;
use crate::sql::affinity::affinity;
use crate::sql::vectors::{VECTOR_INDEX, defines_vector_index};

/// Names of the rowid, unless a column has them.
const ROWID_NAMES: [&str; 3] = ["rowid", "_rowid_", "oid"];
/// The column number that `PRAGMA index_xinfo` reports for an expression.
const EXPRESSION: i64 = -2;

pub(super) struct Definition {
    /// The table's `CREATE TABLE`.
    pub(super) sql: String,
    pub(super) columns: Vec<Column>,
    /// The primary key comes first, because SQLite builds the other indexes of a table without rowids from it.
    indexes: Vec<Index>,
    /// The type and SQL of the table's explicit indexes and triggers, in creation order.
    pub(super) dependents: Vec<(String, String)>,
}

pub(super) struct Column {
    pub(super) name: String,
    /// Its type, in upper case.
    pub(super) declared: String,
    pub(super) is_not_null: bool,
    pub(super) default: String,
    /// The tokens of its definition, after its name.
    pub(super) words: Vec<String>,
    is_in_key: bool,
    storage: Storage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Storage {
    Ordinary,
    Virtual,
    Stored,
}

struct Index {
    name: String,
    is_primary: bool,
    is_partial: bool,
    /// The name of its column, if it is a vector index.
    vector_column: Option<String>,
    columns: Vec<i64>,
    /// The direction and collation of each column.
    order: Vec<(i64, String)>,
}

/// SQLite's column affinities. INTEGER stores values as NUMERIC does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Affinity {
    Blob,
    Text,
    Numeric,
    Real,
}

impl Affinity {
    /// Whether this affinity may convert the value when it is stored.
    pub(super) fn may_convert(self, value: ValueRef<'_>) -> bool {
        match value {
            ValueRef::Null | ValueRef::Blob(_) => false,
            ValueRef::Integer(_) => matches!(self, Self::Text | Self::Real),
            ValueRef::Real(real) => {
                self == Self::Text || (self == Self::Numeric && real.fract() == 0.0)
            }
            ValueRef::Text(text) => {
                let is_of_number = |byte: &u8| b"0123456789+-.eE \t\n\x0b\x0c\r".contains(byte);
                let mut bytes = text.iter().take_while(|byte| **byte != 0);
                matches!(self, Self::Numeric | Self::Real) && bytes.all(is_of_number)
            }
        }
    }
}

impl Definition {
    pub(super) fn read(table: Table<'_>) -> Result<Self, RunError> {
        let objects = format!(
            "SELECT type, name, sql FROM {} WHERE tbl_name = ?1 COLLATE NOCASE AND sql NOT NULL ORDER BY rowid",
            table.qualified("sqlite_schema")
        );
        let objects = table.rows(&objects, &[Value::Text(table.name.to_owned())])?;
        let objects = objects
            .iter()
            .map(|row| [&row[0], &row[1], &row[2]].map(text));
        let (tables, dependents): (Vec<_>, Vec<_>) =
            objects.partition(|[kind, ..]| kind == "table");
        let sql = String::from_iter(tables.into_iter().map(|[_, _, sql]| sql));

        let described = table.pragma("table_xinfo", table.name)?;
        let columns = described
            .iter()
            .zip(parts(&sql))
            .map(|(row, words)| Column {
                name: text(&row[1]),
                declared: text(&row[2]).to_ascii_uppercase(),
                is_not_null: integer(&row[3]) != 0,
                default: text(&row[4]),
                words: words.into_iter().skip(1).map(str::to_owned).collect(),
                is_in_key: integer(&row[5]) != 0,
                storage: match integer(&row[6]) {
                    2 => Storage::Virtual,
                    3 => Storage::Stored,
                    _ => Storage::Ordinary,
                },
            });
        let columns = columns.collect();

        let mut indexes = Vec::new();
        for row in table.pragma("index_list", table.name)? {
            let name = text(&row[1]);
            let entries = table.pragma("index_xinfo", &name)?;
            let order =
                |entry: &Vec<Value>| (integer(&entry[3]), text(&entry[4]).to_ascii_uppercase());
            let mut made = dependents
                .iter()
                .filter(|[kind, made, _]| kind == "index" && *made == name);
            indexes.push(Index {
                is_primary: text(&row[3]) == "pk",
                is_partial: integer(&row[4]) != 0,
                vector_column: made.find_map(|[_, _, sql]| vector_column(sql)),
                columns: entries.iter().map(|entry| integer(&entry[1])).collect(),
                order: entries.iter().map(order).collect(),
                name,
            });
        }
        indexes.sort_by(|a, b| (!a.is_primary, &a.name).cmp(&(!b.is_primary, &b.name)));
        let dependents = dependents.into_iter().map(|[kind, _, sql]| (kind, sql));
        Ok(Self {
            sql,
            columns,
            indexes,
            dependents: dependents.collect(),
        })
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|column| column.name.as_str())
    }

    pub(super) fn has_word(&self, word: &str) -> bool {
        tokens(&self.sql).any(|token| token.is(word))
    }

    /// Whether the table has an option such as STRICT, after its column list.
    fn has_option(&self, word: &str) -> bool {
        let words: Vec<_> = tokens(&self.sql).collect();
        let mut options = words.iter().rev().take_while(|token| !token.is(")"));
        options.any(|token| token.is(word))
    }

    pub(super) fn is_strict(&self) -> bool {
        self.has_option("STRICT")
    }

    /// Whether all columns and table constraints other than the column `at` are written as they were. That column may be new.
    pub(super) fn equals_except(&self, before: &Self, at: usize) -> bool {
        let [own, earlier] = [self, before].map(|definition| {
            let mut parts = parts(&definition.sql);
            if at < definition.columns.len().min(parts.len()) {
                parts.remove(at);
            }
            parts
        });
        own == earlier
    }

    /// Returns the affinity of column `at`, by SQLite's rules for declared types.
    pub(super) fn affinity(&self, at: usize) -> Affinity {
        match affinity(&self.columns[at].declared, self.is_strict()) {
            "TEXT" => Affinity::Text,
            "BLOB" => Affinity::Blob,
            "REAL" => Affinity::Real,
            _ => Affinity::Numeric,
        }
    }

    /// The table for a FROM clause, so that values come from its rows and not from an index.
    pub(super) fn source(&self, table: Table<'_>) -> String {
        let name = table.qualified(table.name);
        match self.indexes.first().filter(|_| self.has_option("WITHOUT")) {
            Some(key) => format!("{name} INDEXED BY {}", quoted(&key.name)),
            None => format!("{name} NOT INDEXED"),
        }
    }

    /// Returns an unshadowed name for the rowid, if the table has a rowid and no column is its alias.
    pub(super) fn hidden_rowid(&self) -> Option<&'static str> {
        let is_column = self.columns.iter().any(|column| column.is_in_key)
            && !self.indexes.iter().any(|index| index.is_primary);
        let is_free = |name: &&str| !self.names().any(|column| column.eq_ignore_ascii_case(name));
        let name = ROWID_NAMES.into_iter().find(is_free);
        name.filter(|_| !is_column && !self.has_option("WITHOUT"))
    }

    /// Whether both have the same indexes over the same columns. A primary key that is the rowid has no index.
    pub(super) fn has_same_keys(&self, other: &Self) -> bool {
        let is_same = |(a, b): (&Index, &Index)| {
            (&a.name, a.is_primary, &a.columns) == (&b.name, b.is_primary, &b.columns)
        };
        self.indexes.len() == other.indexes.len()
            && self.indexes.iter().zip(&other.indexes).all(is_same)
    }

    /// The name of a vector index on this column.
    pub(super) fn vector_index_on(&self, column: &str) -> Option<&str> {
        self.indexes.iter().find_map(|index| {
            let is_on_it = index.vector_column.as_ref()?.eq_ignore_ascii_case(column);
            is_on_it.then_some(index.name.as_str())
        })
    }

    pub(super) fn stores_expressions(&self) -> bool {
        let mut columns = self.columns.iter();
        columns.any(|column| column.storage == Storage::Stored)
    }

    /// Whether a constraint depends on the result of an expression.
    pub(super) fn constrains_expressions(&self) -> bool {
        self.has_word("CHECK") || self.columns.iter().any(Column::is_generated)
    }

    /// The indexes whose order has changed, and with `on_expressions` all that depend on an expression. Both definitions have the
    /// same keys.
    pub(super) fn indexes_to_rebuild<'a>(
        &'a self,
        before: &'a Self,
        on_expressions: bool,
    ) -> impl Iterator<Item = &'a str> {
        let is_computed = |number: &i64| {
            let column = usize::try_from(*number)
                .ok()
                .and_then(|at| self.columns.get(at));
            *number == EXPRESSION || column.is_some_and(Column::is_generated)
        };
        let pairs = self.indexes.iter().zip(&before.indexes);
        pairs
            .filter(move |(new, old)| {
                let computes = new.is_partial || new.columns.iter().any(is_computed);
                new.vector_column.is_none()
                    && (new.order != old.order || (on_expressions && computes))
            })
            .map(|(index, _)| index.name.as_str())
    }

    /// Whether adding a column of this name would change the meaning of an expression in the table or its indexes. SQLite reads `"x"`
    /// as a string, `true` as a boolean and `oid` as the rowid only while no column has that name.
    pub(super) fn would_shadow(&self, column: &str) -> bool {
        let mut special = ["true", "false"].iter().chain(&ROWID_NAMES);
        let is_special = special.any(|name| name.eq_ignore_ascii_case(column));
        let indexes = self.dependents.iter().filter(|(kind, _)| kind == "index");
        let keys = indexes.flat_map(|(_, sql)| tokens(sql).skip_while(|token| !token.is("(")));
        let mut words = keys.chain(expressions(&self.sql, &["CHECK", "AS"]));
        !self.names().any(|name| name.eq_ignore_ascii_case(column))
            && words.any(|token| {
                (token.text.starts_with('"') || is_special && token.kind != TokenKind::Literal)
                    && unquoted(token.text).eq_ignore_ascii_case(column)
            })
    }

    /// Whether each word in the table's expressions refers to a column either in both definitions or in neither.
    pub(super) fn resolves_like(&self, other: &Self) -> bool {
        !self.names().any(|name| other.would_shadow(name))
            && !other.names().any(|name| self.would_shadow(name))
    }
}

impl Column {
    pub(super) fn is_generated(&self) -> bool {
        self.storage != Storage::Ordinary
    }

    pub(super) fn has_word(&self, word: &str) -> bool {
        self.words.iter().any(|it| it.eq_ignore_ascii_case(word))
    }

    /// Whether a vector index on the other column fits this one: both have the same type, and compute the same values.
    pub(super) fn has_same_vectors(&self, other: &Self) -> bool {
        self.declared.replace(' ', "") == other.declared.replace(' ', "")
            && (!self.is_generated() || self.words == other.words)
    }

    pub(super) fn defaults_to_null(&self) -> bool {
        tokens(&self.default).any(|token| token.is("NULL"))
    }

    /// The collation that its definition names outside of parentheses, in upper case.
    pub(super) fn collation(&self) -> String {
        let (mut depth, mut collation) = (0, "BINARY");
        for (word, next) in self.words.iter().zip(self.words.iter().skip(1)) {
            depth += i32::from(word == "(") - i32::from(word == ")");
            if depth == 0 && word.eq_ignore_ascii_case("COLLATE") {
                collation = next;
            }
        }
        unquoted(collation).to_ascii_uppercase()
    }
}

/// The column that a `CREATE INDEX` names, if it makes a vector index.
fn vector_column(sql: &str) -> Option<String> {
    let key = tokens(sql).skip_while(|token| !token.is("("));
    let mut names = key
        .filter(|token| !token.is("("))
        .map(|token| unquoted(token.text).into_owned());
    let column = names.find(|name| !name.eq_ignore_ascii_case(VECTOR_INDEX));
    defines_vector_index(sql).then(|| column.unwrap_or_default())
}

/// The tokens of a `CREATE TABLE` that stand in parentheses after one of these keywords.
pub(in crate::sql) fn expressions<'t>(
    sql: &'t str,
    keywords: &[&str],
) -> impl Iterator<Item = Token<'t>> {
    let (mut outer_depth, mut follows_keyword) = (None, false);
    tokens(sql).filter(move |token| {
        if follows_keyword && token.is("(") {
            outer_depth.get_or_insert(token.depth - 1);
        }
        follows_keyword = token.is_any(keywords);
        let is_inside = outer_depth.is_some();
        outer_depth.take_if(|depth| *depth == token.depth);
        is_inside
    })
}

/// The tokens of each column and table constraint of a `CREATE TABLE`.
fn parts(sql: &str) -> Vec<Vec<&str>> {
    let body = Vec::from_iter(tokens(sql).filter(|it| it.depth > 0).skip(1));
    let parts = body.split(|it| it.depth == 1 && it.is(","));
    Vec::from_iter(parts.map(|part| Vec::from_iter(part.iter().map(|it| it.text))))
}

pub(super) fn integer(value: &Value) -> i64 {
    match value {
        Value::Integer(integer) => *integer,
        Value::Null | Value::Real(_) | Value::Text(_) | Value::Blob(_) => 0,
    }
}
