//! Plans what an export reads and writes, given the schema.

use std::collections::HashSet;
use std::fmt::Write as _;

use tidemark_protocol::dump::{
    DumpOptions, FIRST_LINE, LAST_LINE, SECOND_LINE, old_groups_line, quote_text, quoted,
};

use super::schema::{Object, Schema, Storage};
use super::search_indexes::{SearchKind, VectorIndexes, merged_copy};
use crate::error::PlanError;

/// D1's internal tables, which it refuses in an import.
const D1_TABLES: [&str; 3] = ["_cf_ALARM", "_cf_KV", "_cf_METADATA"];

/// Where SQLite keeps the counters of AUTOINCREMENT.
const COUNTERS: &str = "sqlite_sequence";
/// Keeps only each table's highest AUTOINCREMENT counter. A lower one would reuse ids.
pub(crate) const KEEP_HIGHEST: &str = "DELETE FROM sqlite_sequence AS a WHERE EXISTS \
    (SELECT 1 FROM sqlite_sequence AS b WHERE b.name=a.name AND (b.seq,b.rowid)>(a.seq,a.rowid));\n";

/// The tables that an export reads, and the SQL that it writes around their rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Plan {
    pub(super) tables: Vec<Table>,
    /// The SQL after the last table's rows.
    pub(super) tail: String,
    /// The statements after which the tables of search indexes show no traces of deleted rows.
    pub(super) clean_copies: Vec<String>,
}

/// A table whose rows are read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Table {
    /// The SQL before this table's rows, such as CREATE statements.
    pub(super) before: String,
    pub(super) select: String,
    /// The prefix of each row's INSERT statement.
    pub(super) insert: String,
    /// The SQL after the last row, written only if the table has rows.
    pub(super) last: &'static str,
}

/// How the rows of a table are written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Insert {
    New,
    /// Uses REPLACE, because a trigger may have inserted the row already during the import.
    OrReplace,
}

/// The part of a schema that the options select for export.
pub(super) struct Selection<'s> {
    pub(super) schema: &'s Schema,
    options: &'s DumpOptions,
    vectors: VectorIndexes<'s>,
    /// Whether to export implicit rowids. Exported search indexes need them, because they refer to rows by rowid.
    keeps_rowids: bool,
}

impl Plan {
    pub(super) fn new(
        schema: &Schema,
        options: &DumpOptions,
        old_groups: u16,
    ) -> Result<Self, PlanError> {
        let is_there = |name: &&String| schema.tables().any(|object| object.name == **name);
        if let Some(missing) = options.tables.iter().find(|name| !is_there(name)) {
            let table = missing.clone();
            return Err(PlanError::NoTable { table });
        }
        let vectors = VectorIndexes::of(schema);
        let is_shadow = |table: &Object| table.storage == Storage::Shadow;
        let part = Selection {
            schema,
            options,
            keeps_rowids: options.keeps_rowids
                || !options.no_schema && (!vectors.is_empty() || schema.tables().any(is_shadow)),
            vectors,
        };
        part.check_shadow_tables()?;
        let mut exported = part.tables();
        let mut text = [FIRST_LINE, SECOND_LINE].concat();
        if part.has_schema() {
            text.push_str(&old_groups_line(old_groups));
        }
        // Create all tables before the first row, unlike D1: a row may reference a table that was created later.
        let mut schema_is_writable = false;
        for object in exported.iter().filter(|_| part.has_schema()) {
            if part.is_verbatim(object) {
                if !std::mem::replace(&mut schema_is_writable, true) {
                    text.push_str("PRAGMA writable_schema=ON;\n");
                }
                let (name, sql) = (quote_text(&object.name), quote_text(&object.sql));
                let _ = writeln!(
                    text,
                    "INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)\
                     VALUES('table',{name},{name},0,{sql});"
                );
            } else {
                let _ = writeln!(
                    text,
                    "{}{}",
                    create_statement(&object.sql),
                    terminator(&object.sql)
                );
            }
        }
        let is_early = |index: &Object| index.is_parent_key && part.has_schema() && part.has_data();
        for index in schema.objects.iter().filter(|index| is_early(index)) {
            let is_its = |table: &&Object| table.name.eq_ignore_ascii_case(&index.table);
            if exported.iter().any(is_its) {
                let _ = writeln!(text, "{}{}", index.sql, terminator(&index.sql));
            }
        }

        let mut tables = Vec::new();
        let mut rebuilds = String::new();
        if !part.has_schema() {
            // Virtual tables go last, because the target's triggers may fill them from the ordinary tables.
            exported.sort_by_key(|object| object.storage == Storage::Virtual);
        }
        for object in exported.iter().filter(|_| part.has_data()) {
            if let Some(mut table) = part.rows(object, &mut rebuilds) {
                table.before = std::mem::take(&mut text);
                tables.push(table);
            }
        }
        // Write only the exported tables' AUTOINCREMENT counters. The import's target may have counters for other tables, or no
        // `sqlite_sequence` at all.
        if part.has_data() && schema.tables().any(|object| object.name == COUNTERS) {
            let names: Vec<_> = exported
                .iter()
                .map(|object| quote_text(&object.name))
                .collect();
            let mut counters = Table::new(COUNTERS, None, &["name", "seq"], Insert::New);
            let _ = write!(counters.select, " WHERE name IN ({})", names.join(","));
            counters.before = std::mem::take(&mut text);
            counters.last = KEEP_HIGHEST;
            tables.push(counters);
        }
        if part.has_schema() {
            let names = exported.iter().map(|object| &*object.name);
            let views = schema.objects.iter().filter(|object| object.kind == "view");
            let views = views
                .map(|object| &*object.name)
                .filter(|name| part.is_selected(name));
            // Compare in lower case, because a trigger stores its table's name as it was typed.
            let names: HashSet<String> = names.chain(views).map(str::to_ascii_lowercase).collect();
            let is_exported = |object: &&Object| names.contains(&object.table.to_ascii_lowercase());
            // Views come before triggers, because a view may have triggers.
            for kind in ["index", "view", "trigger"] {
                let objects = schema.objects.iter().filter(|object| object.kind == kind);
                for object in objects.filter(is_exported).filter(|it| !is_early(it)) {
                    let _ = writeln!(text, "{}{}", object.sql, terminator(&object.sql));
                }
            }
        }
        if schema_is_writable {
            text.push_str("PRAGMA writable_schema=OFF;\n");
        }
        // Rebuild full-text indexes only now, because their content may come from a view.
        text.push_str(&rebuilds);
        let analyzed = |object: &Object| object.name.starts_with("sqlite_stat");
        let whole = part.has_schema() && options.tables.is_empty();
        if whole && schema.objects.iter().any(analyzed) {
            text.push_str("ANALYZE;\n");
        }
        for (pragma, value) in schema.numbers {
            if whole && value != 0 {
                let _ = writeln!(text, "PRAGMA {pragma}={value};");
            }
        }
        text.push_str(LAST_LINE);
        let mut clean_copies = Vec::new();
        for (number, table) in exported.iter().enumerate() {
            clean_copies.extend(part.vectors.pruned_copy(table));
            if part.is_verbatim(table) {
                clean_copies.extend(merged_copy(table, number));
            }
        }
        Ok(Self {
            tables,
            tail: text,
            clean_copies,
        })
    }
}

impl Selection<'_> {
    pub(super) fn has_schema(&self) -> bool {
        !self.options.no_schema
    }

    pub(super) fn has_data(&self) -> bool {
        !self.options.no_data
    }

    fn is_selected(&self, name: &str) -> bool {
        let tables = &self.options.tables;
        tables.is_empty() || tables.iter().any(|table| table == name)
    }

    /// Fails if a shadow table is selected without its owner, because only the owner exports it.
    fn check_shadow_tables(&self) -> Result<(), PlanError> {
        for table in self.schema.tables().filter(|it| self.is_selected(&it.name)) {
            let owner = if table.storage == Storage::Shadow {
                let mut names = self.schema.tables().map(|it| &*it.name);
                names.find(|name| table.is_shadow_of(name))
            } else {
                self.vectors.owner_of(&table.name)
            };
            if let Some(owner) = owner.filter(|owner| !self.is_selected(owner)) {
                let (table, owner) = (table.name.clone(), owner.to_owned());
                return Err(PlanError::ShadowTable { table, owner });
            }
        }
        Ok(())
    }

    /// Returns the tables to export, in order. Full-text tables that are copied verbatim come last, each before its shadow tables. An
    /// import may move them to the end of the schema, so this order keeps the text the same after a round trip.
    fn tables(&self) -> Vec<&Object> {
        let tables = self.schema.tables().filter(|table| self.includes(table));
        let (whole, mut exported): (Vec<_>, Vec<_>) =
            tables.partition(|table| table.storage == Storage::Shadow || self.is_verbatim(table));
        for table in whole
            .iter()
            .filter(|table| table.storage != Storage::Shadow)
        {
            exported.push(table);
            let is_its = |shadow: &&&Object| {
                shadow.storage == Storage::Shadow && shadow.is_shadow_of(&table.name)
            };
            exported.extend(whole.iter().filter(is_its));
        }
        exported
    }

    /// Whether the export includes this table.
    fn includes(&self, table: &Object) -> bool {
        let name = &*table.name;
        if name.starts_with("sqlite_") || D1_TABLES.contains(&name) {
            return false;
        }
        if table.storage == Storage::Shadow {
            let mut owners = self.schema.tables();
            let owner = owners.find(|owner| table.is_shadow_of(&owner.name));
            return owner.is_some_and(|owner| self.is_verbatim(owner) && self.includes(owner));
        }
        if self.vectors.owns(name) {
            // Vector index tables are exported only with both schema and data. Otherwise the import builds the index itself.
            let mut tables = self.vectors.tables_in(name);
            return self.has_schema() && self.has_data() && tables.any(|of| self.is_selected(of));
        }
        self.is_selected(name)
    }

    /// Whether a full-text table is exported verbatim: as a row of `sqlite_schema`, plus its shadow tables.
    fn is_verbatim(&self, table: &Object) -> bool {
        let is_whole = self.has_schema() && self.has_data();
        is_whole && SearchKind::of(self.schema, table).is_some_and(SearchKind::is_full_text)
    }

    /// Plans the export of a table's rows, if it has its own. SQL that rebuilds the table instead goes to `rebuilds`.
    fn rows(&self, table: &Object, rebuilds: &mut String) -> Option<Table> {
        let columns: Vec<&str> = table.columns.iter().map(String::as_str).collect();
        if table.storage != Storage::Virtual {
            let rowid = table.rowid.filter(|_| {
                self.keeps_rowids || has_random_rowids(&table.sql) || table.checks_rowid()
            });
            let mut rows = Table::new(&table.name, rowid, &columns, Insert::New);
            // Read in the table's order, not in that of a covering index.
            rows.select.push_str(" NOT INDEXED");
            if let Some(only) = self
                .vectors
                .row_filter(&table.name, |of| self.is_selected(of))
            {
                rows.select.push_str(&only);
            }
            return Some(rows);
        }
        if self.is_verbatim(table) {
            return None;
        }
        let is_filled = !self.has_schema() && self.schema.is_in_a_trigger(&table.name);
        let insert = if is_filled {
            Insert::OrReplace
        } else {
            Insert::New
        };
        let name = quoted(&table.name);
        match SearchKind::of(self.schema, table)? {
            SearchKind::RTree => Some(Table::new(&table.name, None, &columns, insert)),
            SearchKind::OwnContent => {
                Some(Table::new(&table.name, Some("rowid"), &columns, insert))
            }
            SearchKind::ExternalContent | SearchKind::Contentless if is_filled => None,
            SearchKind::ExternalContent => {
                let _ = writeln!(rebuilds, "INSERT INTO {name}({name}) VALUES('rebuild');");
                None
            }
            SearchKind::Contentless => {
                let name = name.replace(['\n', '\r'], " ");
                let _ = writeln!(
                    rebuilds,
                    "-- Not here: what {name} has indexed, for it keeps no text. An export with the schema has it."
                );
                None
            }
        }
    }
}

impl Table {
    fn new(table: &str, rowid: Option<&str>, columns: &[&str], insert: Insert) -> Self {
        let columns = columns.iter().map(|column| quoted(column));
        let columns = rowid.map(str::to_owned).into_iter().chain(columns);
        let columns = columns.collect::<Vec<_>>().join(",");
        let table = quoted(table);
        let verb = match insert {
            Insert::New => "INSERT",
            Insert::OrReplace => "REPLACE",
        };
        Self {
            before: String::new(),
            select: format!("SELECT {columns} FROM {table}"),
            insert: format!("{verb} INTO {table} ({columns}) VALUES("),
            last: "",
        }
    }
}

/// Adds `IF NOT EXISTS` for a quoted table name, as D1's exports do, and for libSQL's vector metadata table.
fn create_statement(sql: &str) -> String {
    match sql.strip_prefix("CREATE TABLE ") {
        Some(rest) if rest.starts_with(['"', '\'']) || VectorIndexes::is_shared(rest) => {
            format!("CREATE TABLE IF NOT EXISTS {rest}")
        }
        _ => sql.to_owned(),
    }
}

/// Returns the semicolon for a schema statement, after closing any comment at the statement's end.
fn terminator(sql: &str) -> String {
    format!(
        "{};",
        tidemark_protocol::sql::comment_closer(sql).unwrap_or_default()
    )
}

/// Whether a table uses libSQL's `RANDOM ROWID`. Its rowids are its keys, so they must be exported.
fn has_random_rowids(sql: &str) -> bool {
    let options = sql.rsplit_once(')').map_or("", |(_, options)| options);
    tidemark_protocol::sql::tokens(options).any(|token| token.is("random"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_at_the_end_of_a_text_does_not_swallow_the_semicolon() {
        for (sql, want) in [
            ("CREATE TABLE t(a)", ";"),
            ("CREATE TABLE t(a -- it's\n)", ";"),
            ("CREATE VIEW v AS SELECT 1 -- one", "\n;"),
            ("CREATE VIEW v AS SELECT 1 /* one", "*/;"),
            ("CREATE VIEW v AS SELECT 1 /* one */", ";"),
            ("CREATE VIEW v AS SELECT 1 /*/ one", "*/;"),
            (
                "CREATE VIEW v AS SELECT '--', 2 - -1, 'it''s /*', \"a--b\", `/*`, [--], 4 / 2",
                ";",
            ),
        ] {
            assert_eq!(terminator(sql), want, "{sql}");
        }
    }
}
