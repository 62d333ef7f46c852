//! Exports search indexes, which keep their content in shadow tables.
//!
//! | index | with schema and rows | rows alone |
//! |---|---|---|
//! | full-text (FTS5) | verbatim: its schema row and its shadow tables, as `.dump` of SQLite's shell | its text by rowid; or rebuilt from the table that has the text; or, where triggers fill it, by them |
//! | R*Tree | its rows: they determine it | the same |
//! | vectors (DiskANN) | its tables verbatim, then the index, which adopts them | the existing index is updated row by row |
//!
//! Full-text and vector indexes are copied verbatim where possible, because rebuilding could change them: a full-text index has its own settings and may cover only some rows, and a vector index's
//! graph is not deterministic. For a client that may not see traces of deleted rows, temporary tables of the same names hide theirs.

use tidemark_protocol::dump::{quote_text, quoted};
use tidemark_protocol::sql::tokens;

use super::schema::{Object, Schema, Storage};

/// The kind of search index that a virtual table is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SearchKind {
    /// An FTS5 table that stores its own text.
    OwnContent,
    /// An FTS5 table with external content, in another table or view.
    ExternalContent,
    /// A contentless FTS5 table.
    Contentless,
    /// An R*Tree.
    RTree,
}

impl SearchKind {
    /// Classifies a virtual table by its shadow tables. Returns `None` for other tables, and for those that store nothing.
    pub(super) fn of(schema: &Schema, table: &Object) -> Option<Self> {
        if table.storage != Storage::Virtual {
            return None;
        }
        let has = |part| schema.has_shadow(&table.name, part);
        if has("node") {
            return Some(Self::RTree);
        }
        if !has("config") {
            return None;
        }
        if has("content") {
            return Some(Self::OwnContent);
        }
        let is_visible = |c: &char| !c.is_whitespace();
        let folded = table.sql.chars().filter(is_visible).collect::<String>();
        let folded = folded.to_ascii_lowercase();
        let is_empty = ["content=''", "content=\"\""].iter().any(|option| {
            // Match only after a comma or a parenthesis, so that text within another option does not count.
            let ends = [format!("({option}"), format!(",{option}")];
            ends.iter().any(|option| folded.contains(option))
        });
        Some(if is_empty {
            Self::Contentless
        } else {
            Self::ExternalContent
        })
    }

    pub(super) fn is_full_text(self) -> bool {
        matches!(
            self,
            Self::OwnContent | Self::ExternalContent | Self::Contentless
        )
    }
}

/// Returns the statements that hide a full-text table's index behind a merged copy of it.
pub(super) fn merged_copy(table: &Object, number: usize) -> Vec<String> {
    let using = tokens(&table.sql).find(|it| it.is("using"));
    let module = &table.sql[using.map_or(0, |it| it.start)..];
    let copy = format!("tidemark_merged_{number}");
    let own = |part| quoted(&format!("{}_{part}", table.name));
    let mut statements = vec![format!("CREATE VIRTUAL TABLE temp.{copy} {module}")];
    statements.extend(["config", "data", "idx"].map(|part| {
        format!(
            "REPLACE INTO temp.{copy}_{part} SELECT * FROM main.{}",
            own(part)
        )
    }));
    statements.push(format!(
        "INSERT INTO temp.{copy} ({copy}) VALUES ('optimize')"
    ));
    statements.extend(["data", "idx"].map(|part| {
        format!(
            "CREATE TEMP VIEW {} AS SELECT * FROM {copy}_{part}",
            own(part)
        )
    }));
    statements
}

/// Where libSQL keeps the settings of all indexes of vectors.
const VECTOR_META_TABLE: &str = "libsql_vector_meta_shadow";
const VECTOR_INDEX_FUNCTION: &str = "libsql_vector_idx";

pub(super) struct VectorIndexes<'s> {
    indexes: Vec<&'s Object>,
}

impl<'s> VectorIndexes<'s> {
    pub(super) fn of(schema: &'s Schema) -> Self {
        let is_one = |object: &&Object| {
            object.kind == "index"
                && object
                    .sql
                    .to_ascii_lowercase()
                    .contains(VECTOR_INDEX_FUNCTION)
        };
        let indexes = schema.objects.iter().filter(is_one);
        Self {
            indexes: indexes.collect(),
        }
    }

    /// Whether `table` is a vector index's shadow table, or the vector metadata table.
    pub(super) fn owns(&self, table: &str) -> bool {
        table == VECTOR_META_TABLE || self.tables_in(table).next().is_some()
    }

    /// Returns the indexed table, if `table` is the shadow table of one vector index.
    pub(super) fn owner_of(&self, table: &str) -> Option<&'s str> {
        let owner = self.tables_in(table).next();
        owner.filter(|_| table != VECTOR_META_TABLE)
    }

    /// Returns the indexed tables whose vector indexes store data in `table`.
    pub(super) fn tables_in(&self, table: &str) -> impl Iterator<Item = &'s str> {
        let indexes = self.indexes.iter().filter(move |index| {
            let own = table.strip_suffix("_shadow");
            table == VECTOR_META_TABLE
                || own.is_some_and(|own| own.eq_ignore_ascii_case(&index.name))
        });
        indexes.map(|index| &*index.table)
    }

    /// For the vector metadata table, returns a WHERE clause that selects the indexes of the `wanted` tables.
    pub(super) fn row_filter(&self, table: &str, wanted: impl Fn(&str) -> bool) -> Option<String> {
        let indexes = self.indexes.iter().filter(|index| wanted(&index.table));
        let names: Vec<_> = indexes.map(|index| quote_text(&index.name)).collect();
        (table == VECTOR_META_TABLE).then(|| format!(" WHERE name IN ({})", names.join(",")))
    }

    /// If `table` has the blocks of a vector index, returns the statement that hides it behind a copy without stale links.
    pub(super) fn pruned_copy(&self, table: &Object) -> Option<String> {
        let is_graph = table.name != VECTOR_META_TABLE && self.owns(&table.name);
        let index = table.name.strip_suffix("_shadow").filter(|_| is_graph)?;
        let columns = table.columns.iter().map(|column| match &**column {
            "data" => format!("tidemark_live_links({}, data) AS data", quote_text(index)),
            other => quoted(other),
        });
        let (name, columns) = (quoted(&table.name), Vec::from_iter(columns).join(","));
        Some(format!(
            "CREATE TEMP TABLE {name} AS SELECT {columns} FROM main.{name}"
        ))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.indexes.is_empty()
    }

    /// Whether the SQL after `CREATE TABLE` names the metadata table that all vector indexes share.
    pub(super) fn is_shared(creation: &str) -> bool {
        creation.starts_with(VECTOR_META_TABLE)
    }
}
