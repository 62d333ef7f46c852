//! Checks that imported data fits the results of SQL functions, old or corrected, that this database computes.
//!
//! An export says which results its source had. It is refused if its generated columns or full-text indexes depend on results that
//! differ here. Other indexes and `CHECK`s need no such rule, because they are computed anew and change no value.
//!
//! A file may also say nothing, or be mistaken. So an export must not lose a row to `ON CONFLICT REPLACE`, and a full-text index of
//! computed content is rebuilt if it does not match that content.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use tidemark_protocol::ValueRef;
use tidemark_protocol::dump::{SECOND_LINE, old_groups, quoted};
use tidemark_protocol::sql::{tokens, unquoted};

use super::computed::{Definitions, groups_of_content, groups_of_table};
use super::fts5;
use super::statements::Statements;
use super::virtual_tables::{Failure, VirtualTable, VtabImporter};
use crate::error::SqlError;
use crate::ffi::{Code, Connection, Prepared, Step};
use crate::sql::RunError;

/// The bits of all groups of functions.
const FUNCTION_GROUPS: u16 = 0xff;
/// If this group is old, all functions give old results in the text for FTS5.
const SEARCH_GROUP: u16 = 0x100;

/// Whether `sql` begins like one of our exports, perhaps behind the two lines that begin a transaction.
pub(super) fn is_export(sql: &str) -> bool {
    old_groups(sql) != 0 || sql.lines().take(4).any(|it| it == SECOND_LINE.trim_end())
}

/// Checks an import that has run. `export` is its text if it is an export, and `tables` are the virtual tables that it has copied.
pub(super) fn check(
    connection: &Connection,
    export: Option<&str>,
    tables: &[VirtualTable],
) -> Result<(), RunError> {
    let checked = Check(VtabImporter(connection)).run(export, tables);
    checked.map_err(|failure| match failure {
        Failure::Invalid(message) => RunError::Sql(SqlError {
            connection: None,
            message: format!("{message}: SQLITE_ERROR"),
            code: "SQLITE_ERROR",
            statement: 0,
            text: None,
        }),
        Failure::Stopped(error) => error,
    })
}

struct Check<'c>(VtabImporter<'c>);

impl Check<'_> {
    fn run(&self, export: Option<&str>, tables: &[VirtualTable]) -> Result<(), Failure> {
        let definitions = self.definitions()?;
        let VtabImporter(connection) = self.0;
        let old_here = connection.old_groups();
        let old_at_source = export.map_or(old_here, old_groups);
        if let Some(export) = export {
            self.check_generated_columns(export, &definitions, old_here ^ old_at_source)?;
        }
        let switched = old_for_search(old_here) ^ old_for_search(old_at_source);
        for table in tables {
            let Some(content) = content_option(&table.sql) else {
                continue;
            };
            let groups = match content.is_empty() {
                // Any statement may have computed the text.
                true => FUNCTION_GROUPS,
                false => groups_of_content(&table.sql, &definitions),
            };
            if groups == 0 {
                continue;
            }
            let rows = self.count_indexed_rows(&table.name)?;
            if rows > 0 && groups & switched != 0 {
                return Err(mismatch(&table.name));
            }
            if !content.is_empty() && self.has_other_text(&table.name, rows)? {
                let name = quoted(&table.name);
                self.query(&format!(
                    "INSERT INTO main.{name}({name}) VALUES ('rebuild')"
                ))?;
            }
        }
        Ok(())
    }

    fn definitions(&self) -> Result<Definitions, Failure> {
        let sql = "SELECT name, sql FROM sqlite_schema WHERE type IN ('table', 'view')";
        let (mut rows, mut all) = (self.0.prepare(sql)?, Definitions::new());
        while rows.step().map_err(|code| self.0.classify_error(code))? == Step::Row {
            let [name, sql] = [0, 1].map(|column| rows.text(column).unwrap_or_default());
            all.insert(name.to_ascii_lowercase(), sql);
        }
        Ok(all)
    }

    /// Checks the tables that the export both creates and fills. `switched` has the groups whose results differ from the source's.
    fn check_generated_columns(
        &self,
        export: &str,
        definitions: &Definitions,
        switched: u16,
    ) -> Result<(), Failure> {
        let inserts = LazyCell::new(|| count_inserts(export));
        for (name, sql) in definitions {
            let Some(definition) = sql.strip_prefix("CREATE TABLE ") else {
                continue;
            };
            let groups = groups_of_table(sql);
            let is_switched = groups & switched != 0;
            let may_replace = groups != 0 && tokens(sql).any(|it| it.is("CONFLICT"));
            if !(is_switched || may_replace) {
                continue;
            }
            let Some(&given) = (*inserts).get(name).filter(|_| export.contains(definition)) else {
                continue;
            };
            if is_switched {
                return Err(mismatch(name));
            }
            let kept = self.count_rows(name)?;
            if kept < given {
                return Err(Failure::Invalid(format!(
                    "table {name} would keep only {kept} of the export's {given} rows, because they conflict once their generated \
                     columns are computed here; export the source as SQL with release 0.4.0 or later, or remove the conflicting rows"
                )));
            }
        }
        Ok(())
    }

    fn count_indexed_rows(&self, table: &str) -> Result<u64, Failure> {
        let blocks = quoted(&format!("{table}_data"));
        let mut row = self.query(&format!(
            "SELECT (SELECT block FROM main.{blocks} WHERE id = 1)"
        ))?;
        let ValueRef::Blob(totals) = row.column(0) else {
            return Ok(0);
        };
        Ok(fts5::parse_row_count(totals))
    }

    /// Whether an FTS5 index has as many rows as its content, but does not match it. An index of only some rows must not be rebuilt,
    /// because searches would then find the others.
    fn has_other_text(&self, table: &str, indexed_rows: u64) -> Result<bool, Failure> {
        let compared = self.count_rows(table).and_then(|rows| {
            if rows != indexed_rows {
                return Ok(false);
            }
            let name = quoted(table);
            let sql =
                format!("INSERT INTO main.{name}({name}, rank) VALUES ('integrity-check', 1)");
            let mut check = self.0.prepare(&sql)?;
            match check.step() {
                Ok(_) => Ok(false),
                Err(code) if code.primary() == Code::CORRUPT => Ok(true),
                Err(code) => Err(self.0.classify_error(code)),
            }
        });
        match compared {
            // The content cannot be read, for example because the file has only some tables.
            Err(Failure::Invalid(_)) if !self.0.0.is_autocommit() => Ok(false),
            compared => compared,
        }
    }

    fn count_rows(&self, table: &str) -> Result<u64, Failure> {
        let mut row = self.query(&format!("SELECT count(*) FROM main.{}", quoted(table)))?;
        Ok(row.integer(0).unsigned_abs())
    }

    /// Runs a statement up to its first row.
    fn query(&self, sql: &str) -> Result<Prepared, Failure> {
        let mut prepared = self.0.prepare(sql)?;
        prepared
            .step()
            .map_err(|code| self.0.classify_error(code))?;
        Ok(prepared)
    }
}

fn old_for_search(old: u16) -> u16 {
    match old & SEARCH_GROUP {
        0 => old,
        _ => FUNCTION_GROUPS,
    }
}

/// Returns the value of FTS5's option `content` in a CREATE statement.
fn content_option(sql: &str) -> Option<String> {
    let words = Vec::from_iter(tokens(sql));
    let is_fts5 = unquoted(words.get(5)?.text).eq_ignore_ascii_case("fts5");
    let option = words
        .windows(3)
        .find(|it| is_fts5 && it[0].is("content") && it[1].is("="))?;
    let is_omitted = option[2].is_any(&[",", ")"]);
    Some(unquoted(if is_omitted { "''" } else { option[2].text }).into_owned())
}

/// Counts an export's rows, by their table's name in lower case.
fn count_inserts(export: &str) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for (_, statement) in Statements::new(export) {
        let rest = statement.strip_prefix("INSERT INTO ");
        if let Some(table) = rest.and_then(|it| tokens(it).next()) {
            *counts
                .entry(unquoted(table.text).to_ascii_lowercase())
                .or_insert(0) += 1;
        }
    }
    counts
}

fn mismatch(table: &str) -> Failure {
    Failure::Invalid(format!(
        "table {table} may store results of SQL functions that release 0.4.0 corrected, and this database would compute other results \
         than the export's source; import the file into an empty database, once all voters of its cell run 0.4.0 or later"
    ))
}
