//! The tables of a state, from the rows of `sqlite_schema`.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use tidemark_protocol::layout::{Column, Layout};
use tidemark_protocol::sql::{tokens, unquoted};
use tidemark_protocol::{Failure, PAGE_SIZE, Value, ValueRef};

use crate::change::Table;
use crate::cursor::Rows;
use crate::error::{Error, Result, corrupt};
use crate::pages::{Pager, u32_at};
use crate::record::is_identical;
use crate::walk::CellRanges;

/// The root of `sqlite_schema`.
pub(crate) const SCHEMA_ROOT: u32 = 1;

/// The memory of a schema object without its texts, in all the lists and maps that have it.
const OBJECT_BYTES: usize = 256;
/// The memory of a column without its name and type, including the allocator's rounding.
const COLUMN_BYTES: usize = size_of::<Column>() + 48;
/// To find a layout, SQLite stores and parses a definition. That takes up to so many times its length.
const PARSING_COPIES: usize = 8;

/// Provides tables' storage layouts, as the engine's `table_layout` does. A decoder calls it only for new definitions.
pub trait Layouts: Send + Sync {
    /// Returns the layout of a table, given its name and SQL from `sqlite_schema`.
    fn layout(&self, name: &str, sql: &str) -> std::result::Result<Layout, String>;

    /// Charges a layout that the decoder will keep to the memory budget.
    fn reserve(&self, _sql: &str, _layout: &Layout) -> std::result::Result<(), Failure> {
        Ok(())
    }
}

impl<F: Fn(&str, &str) -> std::result::Result<Layout, String> + Send + Sync> Layouts for F {
    fn layout(&self, name: &str, sql: &str) -> std::result::Result<Layout, String> {
        self(name, sql)
    }
}

/// A row of `sqlite_schema`.
pub(crate) struct Object {
    /// The rowid in `sqlite_schema`, which a rename preserves.
    pub(crate) rowid: i64,
    pub(crate) kind: String,
    pub(crate) name: String,
    /// 0 for views, triggers and virtual tables.
    pub(crate) root: u32,
    /// Empty for the index of a constraint.
    pub(crate) sql: String,
}

impl Object {
    /// Reads the cells of `sqlite_schema`.
    pub(crate) fn read_all(pager: &Pager<'_>, runs: &CellRanges) -> Result<Vec<Self>> {
        let header = pager.get(SCHEMA_ROOT)?;
        let (page_size, reserved_bytes, encoding) =
            (u32_at(&header, 16) >> 16, header[20], u32_at(&header, 56));
        if page_size as usize != PAGE_SIZE || reserved_bytes != 0 || encoding > 1 {
            return Err(corrupt(
                SCHEMA_ROOT,
                "it names another page size or encoding",
            ));
        }
        let (table, mut objects) = (&schema_table(), Vec::new());
        Rows { pager, table, runs }.for_each(|row| {
            let [kind, name, sql] = [0, 1, 4].map(|at| {
                let ValueRef::Text(text) = row.values[at] else {
                    return String::new();
                };
                String::from_utf8_lossy(text).into_owned()
            });
            // The name is copied twice more, to find a table by it and to follow renames.
            pager.keep(OBJECT_BYTES + 3 * name.len() + sql.len())?;
            let root = if let ValueRef::Integer(root) = row.values[3] {
                root
            } else {
                0
            };
            let root =
                u32::try_from(root).map_err(|_| corrupt(SCHEMA_ROOT, "a root is no page"))?;
            objects.push(Self {
                rowid: row.rowid.unwrap_or_default(),
                kind,
                name,
                root,
                sql,
            });
            Ok(())
        })?;
        Ok(objects)
    }

    pub(crate) fn is_sqlite_internal(&self) -> bool {
        self.name.starts_with("sqlite_")
    }
}

pub(crate) fn schema_table() -> Table {
    let columns = ["type", "name", "tbl_name", "rootpage", "sql"].map(|name| Column {
        name: name.to_owned(),
        declared_type: String::new(),
        is_real: false,
        is_generated: false,
        default: Value::Null,
    });
    Table {
        name: "sqlite_schema".to_owned(),
        sql: String::new(),
        layout: Layout {
            fields: (0..columns.len()).map(Some).collect(),
            columns: columns.into(),
            ..Layout::default()
        },
    }
}

/// Returns the names, in lower case, of the tables in which libSQL keeps vector indexes.
pub(crate) fn vector_tables(objects: &[Object]) -> HashSet<String> {
    let is_vector_index = |object: &&Object| {
        object.kind == "index"
            && tokens(&object.sql)
                .any(|word| unquoted(word.text).eq_ignore_ascii_case("libsql_vector_idx"))
    };
    let indexes = objects
        .iter()
        .filter(is_vector_index)
        .map(|index| &*index.name);
    let names = indexes.chain(["libsql_vector_meta"]);
    names
        .map(|name| name.to_ascii_lowercase() + "_shadow")
        .collect()
}

/// A table and where it is stored.
#[derive(Clone)]
pub(crate) struct StoredTable {
    pub(crate) table: Arc<Table>,
    /// The root page of the B-tree with the table's rows. If there is no such tree, the roots of all its shadow tables.
    pub(crate) roots: Vec<u32>,
    /// The rowid of the table's row in `sqlite_schema`.
    pub(crate) rowid: i64,
}

#[derive(Clone, Default)]
pub(crate) struct Schema {
    /// Sorted by name.
    pub(crate) tables: Vec<StoredTable>,
    /// Indexes into `tables`.
    pub(crate) by_root: HashMap<u32, usize>,
    /// All schema objects except SQLite's internal ones, including tables that are not selected.
    names: Vec<Name>,
    /// An estimate of its memory.
    pub(crate) bytes: usize,
}

/// What [`Schema::statements_since`] needs of an [`Object`].
#[derive(Clone)]
struct Name {
    rowid: i64,
    name: String,
    is_table: bool,
}

impl Schema {
    /// Builds the schema of the tables that `is_wanted` selects, without shadow tables. Reuses layouts from `known` for unchanged SQL.
    pub(crate) fn new(
        pager: &Pager<'_>,
        objects: &[Object],
        is_wanted: impl Fn(&Object) -> bool,
        known: &Self,
        layouts: &dyn Layouts,
    ) -> Result<Self> {
        let table_of = |object: &Object| match known.get(&object.name) {
            Some(known) if known.table.sql == object.sql => Ok(known.table.clone()),
            _ => build_table(pager, object, layouts).map(Arc::new),
        };
        let all = objects.iter().filter(|object| object.kind == "table");
        let ordinary = all.clone().filter(|object| object.root != 0);
        let mut ordinary: BTreeMap<_, _> = ordinary
            .map(|it| (it.name.to_ascii_lowercase(), it))
            .collect();
        let mut tables = Vec::new();
        for object in all.filter(|object| object.root == 0) {
            let (table, mut roots) = (table_of(object)?, Vec::new());
            let shadows = table.layout.shadows.clone().unwrap_or_default();
            for name in &shadows.tables {
                let shadow = ordinary.remove(&name.to_ascii_lowercase());
                if shadows
                    .content
                    .as_ref()
                    .is_none_or(|content| content == name)
                {
                    roots.extend(shadow.map(|shadow| shadow.root));
                }
            }
            if is_wanted(object) {
                tables.push(StoredTable {
                    table,
                    roots,
                    rowid: object.rowid,
                });
            }
        }
        for object in ordinary.into_values().filter(|object| is_wanted(object)) {
            tables.push(StoredTable {
                table: table_of(object)?,
                roots: vec![object.root],
                rowid: object.rowid,
            });
        }
        tables.sort_by(|one, other| one.table.name.cmp(&other.table.name));
        let numbered = tables.iter().enumerate();
        let by_root = numbered
            .flat_map(|(at, it)| it.roots.iter().map(move |root| (*root, at)))
            .collect();
        let names = objects.iter().filter(|it| !it.is_sqlite_internal());
        let names = names.map(|it| Name {
            rowid: it.rowid,
            name: it.name.clone(),
            is_table: it.kind == "table",
        });
        let of_names = objects.iter().map(|it| OBJECT_BYTES + it.name.len());
        let of_tables = tables
            .iter()
            .map(|it| layout_bytes(&it.table.sql, &it.table.layout));
        Ok(Self {
            bytes: of_names.chain(of_tables).sum(),
            tables,
            by_root,
            names: names.collect(),
        })
    }

    /// Returns the fewest statements that can lead from `old` to this schema: one for each new name, and one for each table that is
    /// gone and cannot have been renamed.
    pub(crate) fn statements_since(&self, old: &Self) -> usize {
        let [olds, news] =
            [old, self].map(|it| -> HashSet<_> { it.names.iter().map(|it| &it.name).collect() });
        let added = self.names.iter().filter(|it| !olds.contains(&it.name));
        let renamed = added.clone().filter(|it| it.is_table);
        let renamed: HashSet<_> = renamed.map(|it| it.rowid).collect();
        let is_dropped =
            |it: &&Name| it.is_table && !news.contains(&it.name) && !renamed.contains(&it.rowid);
        added.count() + old.names.iter().filter(is_dropped).count()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&StoredTable> {
        let at = self.tables.binary_search_by_key(&name, |it| &it.table.name);
        at.ok().map(|at| &self.tables[at])
    }
}

/// Estimates the memory of a table's definition and layout. The SQL counts twice, because the names, types and defaults are copied
/// from it.
pub fn layout_bytes(sql: &str, layout: &Layout) -> usize {
    2 * sql.len() + layout.columns.capacity() * COLUMN_BYTES
}

fn build_table(pager: &Pager<'_>, object: &Object, layouts: &dyn Layouts) -> Result<Table> {
    pager.make_scratch_room(PARSING_COPIES * object.sql.len())?;
    let (name, sql) = (object.name.clone(), object.sql.clone());
    let message = match layouts.layout(&name, &sql) {
        Ok(layout) if layout.key.iter().all(|at| *at < layout.columns.len()) => {
            pager.keep(layout_bytes(&sql, &layout))?;
            let reserved = layouts.reserve(&sql, &layout);
            reserved.map_err(|failure| Error::Refused(Box::new(failure)))?;
            return Ok(Table { name, sql, layout });
        }
        Ok(_) => "its key is not among its columns".to_owned(),
        Err(message) => message,
    };
    Err(Error::Layout {
        table: name,
        message,
    })
}

/// Whether every record decodes the same under both layouts, except for columns that `new` appends. Names are ignored.
pub(crate) fn extends(new: &Layout, old: &Layout) -> bool {
    let reads_alike = |(new, old): (&Column, &Column)| {
        new.is_real == old.is_real && is_identical(new.default.borrowed(), old.default.borrowed())
    };
    (&new.key, new.rowid_alias, new.is_without_rowid)
        == (&old.key, old.rowid_alias, old.is_without_rowid)
        && new.fields.starts_with(&old.fields)
        && new.columns.len() >= old.columns.len()
        && new.columns.iter().zip(&old.columns).all(reads_alike)
}
