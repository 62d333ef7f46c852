//! Exports search indexes, which keep their content in shadow tables.
//!
//! | index | with schema and rows | rows alone |
//! |---|---|---|
//! | full-text (FTS5) | as it is: a line of the schema and its shadow tables, as `.dump` of SQLite's shell | its text by rowid; or rebuilt from the table that has the text; or, where triggers fill it, by them |
//! | R*Tree | its rows: they determine it | the same |
//! | vectors (DiskANN) | its tables as they are, before the index, which then takes what is there | it takes the rows as they come |
//!
//! The tables do not determine a full-text index: it has the rows that it was given, and settings. Nor do they determine a
//! vector index, which has the neighbours that it happened to find.

use tidemark_protocol::dump::quote_text;

use super::schema::{Object, Schema, Storage};

/// What a virtual table keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Search {
    /// Full-text search with the text itself.
    OwnText,
    /// It indexes the text of a table or view.
    OtherText,
    /// It indexes text that it was shown once.
    NoText,
    /// An R*Tree.
    Boxes,
}

impl Search {
    /// None of tables that show what others hold. Told by the tables that each module keeps.
    pub(super) fn of(schema: &Schema, table: &Object) -> Option<Self> {
        if table.storage != Storage::Virtual {
            return None;
        }
        let has = |part| schema.has_shadow(&table.name, part);
        if has("node") {
            return Some(Self::Boxes);
        }
        if !has("config") {
            return None;
        }
        if has("content") {
            return Some(Self::OwnText);
        }
        let is_ink = |c: &char| !c.is_whitespace();
        let folded = table.sql.chars().filter(is_ink).collect::<String>();
        let folded = folded.to_ascii_lowercase();
        let is_empty = ["content=''", "content=\"\""].iter().any(|option| {
            // After a comma or the bracket: an option, not the text of another.
            let ends = [format!("({option}"), format!(",{option}")];
            ends.iter().any(|option| folded.contains(option))
        });
        Some(if is_empty {
            Self::NoText
        } else {
            Self::OtherText
        })
    }

    pub(super) fn is_full_text(self) -> bool {
        matches!(self, Self::OwnText | Self::OtherText | Self::NoText)
    }
}

/// Where libSQL keeps the settings of all indexes of vectors.
const SETTINGS: &str = "libsql_vector_meta_shadow";
const MARK: &str = "libsql_vector_idx";

pub(super) struct VectorIndexes<'s> {
    indexes: Vec<&'s Object>,
}

impl<'s> VectorIndexes<'s> {
    pub(super) fn of(schema: &'s Schema) -> Self {
        let is_one = |object: &&Object| {
            object.kind == "index" && object.sql.to_ascii_lowercase().contains(MARK)
        };
        let indexes = schema.objects.iter().filter(is_one);
        Self {
            indexes: indexes.collect(),
        }
    }

    /// Whether libSQL keeps the content of indexes in this table.
    pub(super) fn keep(&self, table: &str) -> bool {
        table == SETTINGS || self.tables_in(table).next().is_some()
    }

    /// The tables whose indexes have something in this one.
    pub(super) fn tables_in(&self, table: &str) -> impl Iterator<Item = &'s str> {
        let indexes = self.indexes.iter().filter(move |index| {
            let own = table.strip_suffix("_shadow");
            table == SETTINGS || own.is_some_and(|own| own.eq_ignore_ascii_case(&index.name))
        });
        indexes.map(|index| &*index.table)
    }

    /// Which rows of this table are exported, if not all: the settings of the indexes of wanted tables.
    pub(super) fn only(&self, table: &str, wanted: impl Fn(&str) -> bool) -> Option<String> {
        let indexes = self.indexes.iter().filter(|index| wanted(&index.table));
        let names: Vec<_> = indexes.map(|index| quote_text(&index.name)).collect();
        (table == SETTINGS).then(|| format!(" WHERE name IN ({})", names.join(",")))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.indexes.is_empty()
    }

    /// Whether what follows `CREATE TABLE` makes the table that all indexes of a database share.
    pub(super) fn is_shared(creation: &str) -> bool {
        creation.starts_with(SETTINGS)
    }
}
