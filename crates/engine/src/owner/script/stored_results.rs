//! Checks that imported data fits the results of SQL functions, old or corrected, that this database computes.
//!
//! An export says which results its source had. It is refused if a generated column or the content of a full-text index has another
//! value here in some row. Other indexes and `CHECK`s need no such rule, because they are computed anew and change no value.
//!
//! A file may also say nothing, or be mistaken. So an export must not lose a row to `ON CONFLICT REPLACE`, and a full-text index is
//! rebuilt if it matches its content only under the other results.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use tidemark_protocol::ValueRef;
use tidemark_protocol::dump::{SECOND_LINE, old_groups, quoted};
use tidemark_protocol::sql::{tokens, unquoted};

use super::computed::{Definitions, groups_of_content, groups_of_inserts, groups_of_table};
use super::fts5;
use super::statements::Statements;
use super::virtual_tables::{Failure, VirtualTable, VtabImporter};
use crate::error::SqlError;
use crate::ffi::{Connection, Prepared, Step};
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

/// The groups of functions that have old results at the import's source, and in this database.
#[derive(Clone, Copy)]
struct OldGroups {
    source: u16,
    here: u16,
}

impl OldGroups {
    fn switches(self, groups: u16) -> bool {
        (self.source ^ self.here) & groups != 0
    }

    fn for_search(self) -> Self {
        let [source, here] = [self.source, self.here].map(|old| match old & SEARCH_GROUP {
            0 => old,
            _ => FUNCTION_GROUPS,
        });
        Self { source, here }
    }
}

struct Check<'c>(VtabImporter<'c>);

impl Check<'_> {
    fn run(&self, export: Option<&str>, tables: &[VirtualTable]) -> Result<(), Failure> {
        let definitions = self.definitions()?;
        let VtabImporter(connection) = self.0;
        let old_here = connection.old_groups();
        let old = OldGroups {
            source: export.map_or(old_here, old_groups),
            here: old_here,
        };
        if let Some(export) = export {
            self.check_generated_columns(export, &definitions, old)?;
        }
        let old = old.for_search();
        for table in tables {
            self.check_index(table, &definitions, old)?;
        }
        Ok(())
    }

    /// Checks an FTS5 index that does not store its own text.
    fn check_index(
        &self,
        table: &VirtualTable,
        definitions: &Definitions,
        old: OldGroups,
    ) -> Result<(), Failure> {
        let VirtualTable { name, sql, .. } = table;
        let Some(content) = fts5_option(sql, "content") else {
            return Ok(());
        };
        let deletes_by_id = fts5_option(sql, "contentless_delete").is_some_and(|it| it == "1");
        if deletes_by_id || self.count_indexed_rows(name)? == 0 {
            return Ok(());
        }
        let triggers_switch = old.switches(self.groups_of_triggers(name, definitions)?);
        let groups = groups_of_content(sql, definitions);
        if !content.is_empty() && (groups != 0 || triggers_switch) {
            if old.switches(groups) && self.has_other_values(name, old)? {
                return Err(mismatch(name));
            }
            if self.matches_or_is_rebuilt(name)? {
                return Ok(());
            }
        }
        // The indexed text is unknown, and the triggers must compute it again to delete a row.
        match triggers_switch {
            true => Err(mismatch(name)),
            false => Ok(()),
        }
    }

    fn groups_of_triggers(&self, table: &str, definitions: &Definitions) -> Result<u16, Failure> {
        let sql = "SELECT sql FROM sqlite_schema WHERE type = 'trigger'";
        let (mut rows, mut groups) = (self.0.prepare(sql)?, 0);
        while rows.step().map_err(|code| self.0.classify_error(code))? == Step::Row {
            groups |= groups_of_inserts(&rows.text(0).unwrap_or_default(), table, definitions);
        }
        Ok(groups)
    }

    /// Rebuilds an index that matches its content only under the other results. Returns false if it matches under none, because it
    /// holds other text or fewer rows on purpose.
    fn matches_or_is_rebuilt(&self, table: &str) -> Result<bool, Failure> {
        let name = quoted(table);
        let check = format!("INSERT INTO main.{name}({name}, rank) VALUES ('integrity-check', 1)");
        let matches = || {
            self.unless_invalid(self.query(&check))
                .map(|it| it.is_some())
        };
        if matches()? {
            return Ok(true);
        }
        let matches_with = |old| self.0.0.with_old_groups(old, matches);
        let is_switched = matches_with(FUNCTION_GROUPS)? || matches_with(0)?;
        if is_switched {
            self.query(&format!(
                "INSERT INTO main.{name}({name}) VALUES ('rebuild')"
            ))?;
        }
        Ok(is_switched)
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

    /// Checks the tables that the export both creates and fills.
    fn check_generated_columns(
        &self,
        export: &str,
        definitions: &Definitions,
        old: OldGroups,
    ) -> Result<(), Failure> {
        let inserts = LazyCell::new(|| count_inserts(export));
        for (name, sql) in definitions {
            let Some(definition) = sql.strip_prefix("CREATE TABLE ") else {
                continue;
            };
            let groups = groups_of_table(sql);
            let is_switched = old.switches(groups);
            let may_replace = groups != 0 && tokens(sql).any(|it| it.is("CONFLICT"));
            if !(is_switched || may_replace) {
                continue;
            }
            let Some(&given) = (*inserts).get(name).filter(|_| export.contains(definition)) else {
                continue;
            };
            let kept = self.count_rows(name)?;
            if is_switched && (kept < given || self.has_other_values(name, old)?) {
                return Err(mismatch(name));
            }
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

    /// Whether reading `table` gives other values with the source's results than with this database's.
    fn has_other_values(&self, table: &str, old: OldGroups) -> Result<bool, Failure> {
        let read = || self.unless_invalid(self.hash_rows(table));
        let read_with = |old| self.0.0.with_old_groups(old, read);
        Ok(read_with(old.source)? != read_with(old.here)?)
    }

    fn hash_rows(&self, table: &str) -> Result<u64, Failure> {
        let mut rows = self
            .0
            .prepare(&format!("SELECT * FROM main.{}", quoted(table)))?;
        let mut hasher = DefaultHasher::new();
        while rows.step().map_err(|code| self.0.classify_error(code))? == Step::Row {
            for column in 0..rows.column_count() {
                let value = rows.column(column);
                std::mem::discriminant(&value).hash(&mut hasher);
                match value {
                    ValueRef::Null => {}
                    ValueRef::Integer(integer) => integer.hash(&mut hasher),
                    // Adding zero drops the sign of -0.0, which equals 0.0 in SQL.
                    ValueRef::Real(real) => (real + 0.0).to_bits().hash(&mut hasher),
                    ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.hash(&mut hasher),
                }
            }
        }
        Ok(hasher.finish())
    }

    /// Turns an SQL error that leaves the transaction open into `None`. For example, a file of only some tables may lack the content.
    fn unless_invalid<T>(&self, result: Result<T, Failure>) -> Result<Option<T>, Failure> {
        match result {
            Err(Failure::Invalid(_)) if !self.0.0.is_autocommit() => Ok(None),
            result => result.map(Some),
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

/// Returns the value of an option of FTS5 in a CREATE statement.
fn fts5_option(sql: &str, name: &str) -> Option<String> {
    let words = Vec::from_iter(tokens(sql));
    let is_fts5 = unquoted(words.get(5)?.text).eq_ignore_ascii_case("fts5");
    let option = words
        .windows(3)
        .find(|it| is_fts5 && it[0].is(name) && it[1].is("="))?;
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
