//! Plans what an export reads and writes, given the schema.

use std::collections::HashSet;
use std::fmt::Write as _;

use tidemark_protocol::dump::{
    DumpOptions, FIRST_LINE, LAST_LINE, SECOND_LINE, quote_text, quoted,
};

use super::schema::{Object, Schema, Storage};
use super::search_indexes::{Search, VectorIndexes};
use crate::error::PlanError;

/// What D1 keeps for itself in its files, and refuses in an import.
const TABLES_OF_D1: [&str; 3] = ["_cf_ALARM", "_cf_KV", "_cf_METADATA"];

/// Where SQLite keeps the counters of AUTOINCREMENT.
const COUNTERS: &str = "sqlite_sequence";
/// Of each table the highest counter stays: a lower one would give out ids that were used.
const KEEP_HIGHEST: &str = "DELETE FROM sqlite_sequence AS a WHERE EXISTS \
    (SELECT 1 FROM sqlite_sequence AS b WHERE b.name=a.name AND (b.seq,b.rowid)>(a.seq,a.rowid));\n";

/// What to read and what to write around it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Plan {
    pub(super) tables: Vec<Table>,
    /// What follows the last row.
    pub(super) tail: String,
}

/// A table whose rows are read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Table {
    /// What precedes its rows, tables without rows among it.
    pub(super) before: String,
    pub(super) select: String,
    /// What begins the line of each row.
    pub(super) insert: String,
    /// What follows the last row, if there is one.
    pub(super) last: &'static str,
}

/// How the rows of a table are written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Insert {
    New,
    /// A trigger may have made the row by then.
    OrReplace,
}

/// What is exported of a schema.
pub(super) struct Part<'s> {
    pub(super) schema: &'s Schema,
    options: &'s DumpOptions,
    vectors: VectorIndexes<'s>,
    /// An index for search may refer to rows by rowid. One that is there already takes the new ones.
    keeps_rowids: bool,
}

impl Plan {
    pub(super) fn new(schema: &Schema, options: &DumpOptions) -> Result<Self, PlanError> {
        let is_there = |name: &&String| schema.tables().any(|object| object.name == **name);
        if let Some(missing) = options.tables.iter().find(|name| !is_there(name)) {
            let table = missing.clone();
            return Err(PlanError::NoTable { table });
        }
        let vectors = VectorIndexes::of(schema);
        let is_shadow = |table: &Object| table.storage == Storage::Shadow;
        let part = Part {
            schema,
            options,
            keeps_rowids: options.keeps_rowids
                || !options.no_schema && (!vectors.is_empty() || schema.tables().any(is_shadow)),
            vectors,
        };
        let mut exported = part.tables();
        let mut text = [FIRST_LINE, SECOND_LINE].concat();
        // All of them before the first row, unlike D1: a row may refer to a table that was made later.
        let mut schema_is_writable = false;
        for object in exported.iter().filter(|_| part.has_schema()) {
            if part.travels_as_it_is(object) {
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
                let _ = writeln!(text, "{}{}", creation(&object.sql), ending(&object.sql));
            }
        }
        let is_early = |index: &Object| index.is_parent_key && part.has_schema() && part.has_data();
        for index in schema.objects.iter().filter(|index| is_early(index)) {
            let is_its = |table: &&Object| table.name.eq_ignore_ascii_case(&index.table);
            if exported.iter().any(is_its) {
                let _ = writeln!(text, "{}{}", index.sql, ending(&index.sql));
            }
        }

        let mut tables = Vec::new();
        let mut rebuilds = String::new();
        if !part.has_schema() {
            // Triggers that are there already fill some of them from the others.
            exported.sort_by_key(|object| object.storage == Storage::Virtual);
        }
        for object in exported.iter().filter(|_| part.has_data()) {
            if let Some(mut table) = part.rows(object, &mut rebuilds) {
                table.before = std::mem::take(&mut text);
                tables.push(table);
            }
        }
        // Where this text is read there may be other tables that count, and no counters at all: only a row of
        // them says that its table counts.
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
                .filter(|name| part.wants(name));
            // A trigger has the name of its table as it was typed, in any case.
            let names: HashSet<String> = names.chain(views).map(str::to_ascii_lowercase).collect();
            let is_exported = |object: &&Object| names.contains(&object.table.to_ascii_lowercase());
            // A view may have triggers.
            for kind in ["index", "view", "trigger"] {
                let objects = schema.objects.iter().filter(|object| object.kind == kind);
                for object in objects.filter(is_exported).filter(|it| !is_early(it)) {
                    let _ = writeln!(text, "{}{}", object.sql, ending(&object.sql));
                }
            }
        }
        if schema_is_writable {
            text.push_str("PRAGMA writable_schema=OFF;\n");
        }
        // What they are filled from may be a view.
        text.push_str(&rebuilds);
        let analyzed = |object: &Object| object.name.starts_with("sqlite_stat");
        let whole = part.has_schema() && options.tables.is_empty();
        if whole && schema.objects.iter().any(analyzed) {
            text.push_str("ANALYZE;\n");
        }
        if whole && !schema.allows_double_quoted_strings {
            text.push_str("PRAGMA double_quoted_strings=OFF;\n");
        }
        for (pragma, value) in schema.numbers {
            if whole && value != 0 {
                let _ = writeln!(text, "PRAGMA {pragma}={value};");
            }
        }
        text.push_str(LAST_LINE);
        Ok(Self { tables, tail: text })
    }
}

impl Part<'_> {
    pub(super) fn has_schema(&self) -> bool {
        !self.options.no_schema
    }

    pub(super) fn has_data(&self) -> bool {
        !self.options.no_data
    }

    fn wants(&self, name: &str) -> bool {
        let tables = &self.options.tables;
        tables.is_empty() || tables.iter().any(|table| table == name)
    }

    /// What is written, in order. Tables that travel as they are come last, each before those that keep its content: where
    /// they are read, they may be made last, and an export of that is still the same text.
    fn tables(&self) -> Vec<&Object> {
        let tables = self.schema.tables().filter(|table| self.has(table));
        let (whole, mut exported): (Vec<_>, Vec<_>) = tables
            .partition(|table| table.storage == Storage::Shadow || self.travels_as_it_is(table));
        for table in whole
            .iter()
            .filter(|table| table.storage != Storage::Shadow)
        {
            exported.push(table);
            let is_its = |shadow: &&&Object| {
                shadow.storage == Storage::Shadow && shadow.keeps_content_of(&table.name)
            };
            exported.extend(whole.iter().filter(is_its));
        }
        exported
    }

    /// Whether a table is written, by its own name.
    fn has(&self, table: &Object) -> bool {
        let name = &*table.name;
        if name.starts_with("sqlite_") || TABLES_OF_D1.contains(&name) {
            return false;
        }
        if table.storage == Storage::Shadow {
            let mut owners = self.schema.tables();
            let owner = owners.find(|owner| table.keeps_content_of(&owner.name));
            return owner.is_some_and(|owner| self.travels_as_it_is(owner) && self.has(owner));
        }
        if self.vectors.keep(name) {
            // Without rows, or where they come by themselves, the index is made by its own statement.
            let mut tables = self.vectors.tables_in(name);
            return self.has_schema() && self.has_data() && tables.any(|of| self.wants(of));
        }
        self.wants(name)
    }

    /// Whether it is written as a line of the schema, with the tables that keep its content.
    fn travels_as_it_is(&self, table: &Object) -> bool {
        let is_whole = self.has_schema() && self.has_data();
        is_whole && Search::of(self.schema, table).is_some_and(Search::is_full_text)
    }

    /// How the rows of a table are read and written, if it has any of its own. `rebuilds`: what does it later.
    fn rows(&self, table: &Object, rebuilds: &mut String) -> Option<Table> {
        let columns: Vec<&str> = table.columns.iter().map(String::as_str).collect();
        if table.storage != Storage::Virtual {
            let rowid = table.rowid.filter(|_| {
                self.keeps_rowids || has_random_rowids(&table.sql) || table.checks_rowid()
            });
            let mut rows = Table::new(&table.name, rowid, &columns, Insert::New);
            // In the order of the rows themselves, not of an index that happens to have all columns.
            rows.select.push_str(" NOT INDEXED");
            if let Some(only) = self.vectors.only(&table.name, |of| self.wants(of)) {
                rows.select.push_str(&only);
            }
            return Some(rows);
        }
        if self.travels_as_it_is(table) {
            return None;
        }
        let is_filled = !self.has_schema() && self.schema.is_in_a_trigger(&table.name);
        let insert = if is_filled {
            Insert::OrReplace
        } else {
            Insert::New
        };
        let name = quoted(&table.name);
        match Search::of(self.schema, table)? {
            Search::Boxes => Some(Table::new(&table.name, None, &columns, insert)),
            Search::OwnText => Some(Table::new(&table.name, Some("rowid"), &columns, insert)),
            Search::OtherText | Search::NoText if is_filled => None,
            Search::OtherText => {
                let _ = writeln!(rebuilds, "INSERT INTO {name}({name}) VALUES('rebuild');");
                None
            }
            Search::NoText => {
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

/// `IF NOT EXISTS` where D1's exports have it: with a name in quotes. And where several databases have the same table.
fn creation(sql: &str) -> String {
    match sql.strip_prefix("CREATE TABLE ") {
        Some(rest) if rest.starts_with(['"', '\'']) || VectorIndexes::is_shared(rest) => {
            format!("CREATE TABLE IF NOT EXISTS {rest}")
        }
        _ => sql.to_owned(),
    }
}

/// What ends a statement of the schema: its text may end in a comment, closed or not.
fn ending(sql: &str) -> String {
    format!(
        "{};",
        tidemark_protocol::sql::comment_closer(sql).unwrap_or_default()
    )
}

/// Whether a table is libSQL's `RANDOM ROWID`. Its rowids are its keys, and would not come again by themselves.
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
            assert_eq!(ending(sql), want, "{sql}");
        }
    }
}
