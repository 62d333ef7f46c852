//! The objects of a schema, and what their definitions say about each other.

use tidemark_protocol::Failure;
use tidemark_protocol::sql::{tokens, unquoted};
use tidemark_rows::{Pages, Table, schema_rows};

use crate::states::undecoded;

/// A table, index, view or trigger that has a definition of its own.
pub(crate) struct Object {
    pub(crate) kind: String,
    pub(crate) name: String,
    /// The table to which it belongs.
    pub(crate) table: String,
    pub(crate) sql: String,
    /// See [`tidemark_rows::SchemaRow::place`].
    pub(crate) place: (i64, i64),
}

/// A table or a view, with some of its columns. A foreign key without columns means the primary key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reference {
    pub(crate) table: String,
    pub(crate) columns: Vec<String>,
}

impl Object {
    /// Returns the objects of a state, in the order of their creation.
    pub(crate) fn all_of(pages: &dyn Pages) -> Result<Vec<Self>, Failure> {
        let (mut all, text) = (Vec::new(), |it: &[u8]| {
            String::from_utf8_lossy(it).into_owned()
        });
        let read = schema_rows(pages, &mut |row| {
            if !row.sql.is_empty() && !row.name.starts_with(b"sqlite_") {
                let [kind, name, table, sql] = [row.kind, row.name, row.table, row.sql].map(text);
                all.push(Self {
                    kind,
                    name,
                    table,
                    sql,
                    place: row.place,
                });
            }
        });
        read.map(|()| all).map_err(undecoded)
    }

    /// Returns this table in a schema that only statements other than VACUUM have led to or from. It may have another name there.
    pub(crate) fn same_table_in<'s>(&self, schema: &'s [Self]) -> Option<&'s Self> {
        let is_same = |it: &&Self| it.kind == "table" && it.place == self.place;
        schema.iter().find(is_same).filter(|_| self.kind == "table")
    }

    /// Returns what its foreign keys refer to.
    pub(crate) fn parents(&self) -> Vec<Reference> {
        Vec::from_iter(foreign_keys(&self.sql).into_iter().map(|it| it.1))
    }

    pub(crate) fn refers_to(&self, tables: &[String]) -> bool {
        self.parents().iter().any(|it| is_among(&it.table, tables))
    }

    pub(crate) fn is_table(&self) -> bool {
        self.kind == "table"
    }

    pub(crate) fn belongs_to(&self, table: &str) -> bool {
        self.table.eq_ignore_ascii_case(table)
    }

    /// Whether the definition has this name anywhere.
    pub(crate) fn mentions(&self, name: &str) -> bool {
        tokens(&self.sql).any(|it| unquoted(it.text).eq_ignore_ascii_case(name))
    }
}

/// Returns the columns of each foreign key in a table's definition, and what they refer to.
pub(crate) fn foreign_keys(sql: &str) -> Vec<(Vec<String>, Reference)> {
    let words = Vec::from_iter(tokens(sql));
    let name = |at: usize| unquoted(words[at].text).to_ascii_lowercase();
    let list = |open: usize| {
        let has_list = words.get(open).is_some_and(|it| it.is("("));
        let inner = (open + 1..words.len()).take_while(|at| has_list && !words[*at].is(")"));
        Vec::from_iter(
            inner
                .filter(|at| words[at - 1].is_any(&["(", ","]))
                .map(name),
        )
    };
    let key = |at: usize| {
        let start = words[..at]
            .iter()
            .rposition(|it| it.is("foreign") || (it.depth == 1 && it.is_any(&["(", ","])))?;
        let own = match words[start].is("foreign") {
            true => list(start + 2),
            false => vec![name(start + 1)],
        };
        let (table, columns) = (name(at), list(at + 1));
        Some((own, Reference { table, columns }))
    };
    let starts = (1..words.len()).filter(|at| words[at - 1].is("references"));
    starts.filter_map(key).collect()
}

/// Returns the index of the stored column with this name.
pub(crate) fn column(table: &Table, name: &str) -> Option<usize> {
    let mut columns = table.layout.columns.iter();
    columns.position(|it| it.name.eq_ignore_ascii_case(name))
}

pub(crate) fn is_among(name: &str, names: &[String]) -> bool {
    names.iter().any(|it| it.eq_ignore_ascii_case(name))
}
