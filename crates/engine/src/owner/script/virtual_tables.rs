//! Creates a dump's virtual tables, by adding their rows to the schema once their shadow tables exist.
//!
//! FTS5 and R*Tree trust their shadow tables, and SQLite trusts the schema. So each shadow table is compared with what
//! `CREATE VIRTUAL TABLE` creates, and [`fts5`] validates the index before FTS5 reads it. Finally SQLite reloads the schema and
//! checks each table. Any problem fails the whole import.

use std::borrow::Cow;
use std::ffi::CString;

use tidemark_protocol::dump::quoted;
use tidemark_protocol::sql::{TokenKind, tokens, unquoted};
use tidemark_protocol::{Value, ValueRef};

use super::fts5::{self, Detail, Segment};
use crate::error::SqlError;
use crate::ffi::{Code, Connection, Prepared, Step, create_in_scratch, with_writable_schema};
use crate::sql::{RunError, engine_error, failure};
use crate::tools::export::modules;

/// The row id of the structure record in FTS5's data table.
const STRUCTURE: i64 = 10;
/// A block's row id is its segment number shifted left by this, plus its page number.
const SEGMENT_SHIFT: u32 = 37;

/// A virtual table that a dump inserts into the schema.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct VirtualTable {
    pub(super) name: String,
    pub(super) sql: String,
    /// The index of the SQL string that had the insert. `statement` is its index among all statements.
    pub(super) text: usize,
    pub(super) statement: usize,
}

pub(super) enum Failure {
    /// The dump is invalid, with the message for the client.
    Invalid(String),
    /// A limit was exceeded, or storage failed.
    Stopped(RunError),
}

/// Inserts the virtual tables into the schema, and has SQLite load and check them.
pub(super) fn make(connection: &Connection, tables: &[VirtualTable]) -> Result<(), RunError> {
    let maker = VtabImporter(connection);
    let each = |work: &dyn Fn(&VirtualTable) -> Result<(), Failure>| {
        for table in tables {
            work(table).map_err(|failure| match failure {
                Failure::Invalid(message) => RunError::Sql(SqlError {
                    connection: None,
                    message: format!("virtual table {}: {message}: SQLITE_ERROR", table.name),
                    code: "SQLITE_ERROR",
                    statement: table.statement,
                    text: Some(table.text),
                }),
                Failure::Stopped(error) => error,
            })?;
        }
        Ok(())
    };
    each(&|table| maker.check(table))?;
    let written = with_writable_schema(connection, || each(&|table| maker.write(table)));
    written.map_err(|code| {
        RunError::Storage(engine_error(connection, code, "write to the schema"))
    })??;
    each(&|table| maker.open(table))
}

pub(super) struct VtabImporter<'c>(pub(super) &'c Connection);

impl VtabImporter<'_> {
    /// Checks that the virtual table is allowed, and that its shadow tables exist and are valid.
    fn check(&self, table: &VirtualTable) -> Result<(), Failure> {
        let sql = to_c_string(&table.sql)?;
        if let Some(reason) = modules::unsupported(&table.sql) {
            return Err(Failure::Invalid(reason));
        }
        // Compile the statement, without running it, so that the authorizer checks it like a client's.
        let compiled = self.0.prepare(&sql, false);
        let (_, used) = compiled.map_err(|code| self.classify_error(code))?;
        let module = module(&table.sql, &table.name).filter(|_| used == table.sql.len());
        let Some(module) = module else {
            let text = format!("\"{}\" does not make it", table.sql);
            return Err(Failure::Invalid(text));
        };
        let made = create_in_scratch(&sql).map_err(Failure::Invalid)?;
        // A temporary table could stand in for one that is checked here, and a temporary trigger could change it.
        let temporary =
            "SELECT name FROM sqlite_temp_schema WHERE instr(lower(tbl_name), lower(?1)) = 1";
        if let Some(other) = self.text(temporary, &table.name)? {
            let text = format!("drop the temporary object {other} before the file ends");
            return Err(Failure::Invalid(text));
        }
        for (name, made_by) in &made.tables {
            let is = "SELECT sql FROM sqlite_schema WHERE type = 'table' AND name = ?1";
            let message = match self.text(is, name)? {
                None => format!("its table {name} is missing"),
                Some(found) if !are_same(&found, made_by) => {
                    format!("its table {name} must be made by \"{made_by}\", not \"{found}\"")
                }
                Some(_) => {
                    let more = "SELECT name FROM sqlite_schema
                                WHERE tbl_name = ?1 AND type <> 'table' AND sql NOT NULL";
                    match self.text(more, name)? {
                        None => continue,
                        Some(other) => format!("its table {name} may not have {other}"),
                    }
                }
            };
            return Err(Failure::Invalid(message));
        }
        if module.eq_ignore_ascii_case("fts5") {
            self.validate_index(&table.name, detail(&table.sql), made.columns)?;
        }
        Ok(())
    }

    /// Validates the blocks of an FTS5 index.
    fn validate_index(&self, name: &str, detail: Detail, columns: u64) -> Result<(), Failure> {
        let blocks = quoted(&format!("{name}_data"));
        let damaged = |what: &str| Failure::Invalid(format!("{what} in {blocks} is damaged"));
        let mut count = self.prepare(&format!("SELECT count(*) FROM {blocks}"))?;
        count.step().map_err(|code| self.classify_error(code))?;
        let count = count.integer(0).unsigned_abs();

        let range =
            format!("SELECT id, block FROM {blocks} WHERE id BETWEEN ?1 AND ?2 ORDER BY id");
        let mut range = self.prepare(&range)?;
        let mut structure = None;
        self.for_each_block(&mut range, STRUCTURE, STRUCTURE, |_, block| {
            structure = fts5::parse_structure(block, count);
            structure.is_some()
        })?;
        let segments = structure.ok_or_else(|| damaged("the structure record"))?;
        for pages in segments {
            let id = |page: u64| (pages.segment << SEGMENT_SHIFT | page).cast_signed();
            let mut segment = Segment::new(detail, columns);
            let mut next = pages.first.max(1);
            let all =
                self.for_each_block(&mut range, id(next), id(pages.last), |found, block| {
                    let is_good = found == id(next) && segment.read(block).is_some();
                    next += 1;
                    is_good
                })?;
            if !all || next <= pages.last || !segment.is_complete() {
                return Err(damaged(&format!("segment {}", pages.segment)));
            }
        }
        Ok(())
    }

    /// Calls `read` on each block in the range until it returns false. Returns whether all blocks were accepted.
    fn for_each_block(
        &self,
        range: &mut Prepared,
        first: i64,
        last: i64,
        mut read: impl FnMut(i64, &[u8]) -> bool,
    ) -> Result<bool, Failure> {
        let bounds = [Value::Integer(first), Value::Integer(last)];
        let mut bound = range
            .bind(&bounds)
            .map_err(|code| self.classify_error(code))?;
        while bound.step().map_err(|code| self.classify_error(code))? == Step::Row {
            let id = bound.integer(0);
            let ValueRef::Blob(block) = bound.column(1) else {
                return Ok(false);
            };
            if !read(id, block) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Inserts the table's schema row. SQLite reloads the schema after the last table.
    fn write(&self, table: &VirtualTable) -> Result<(), Failure> {
        let row = "INSERT INTO sqlite_schema(type, name, tbl_name, rootpage, sql)
                   VALUES('table', ?1, ?1, 0, ?2)";
        let values = [&table.name, &table.sql].map(|text| Value::Text(text.clone()));
        let mut row = self.prepare(row)?;
        let mut bound = row
            .bind(&values)
            .map_err(|code| self.classify_error(code))?;
        bound
            .step()
            .map(drop)
            .map_err(|code| self.classify_error(code))
    }

    /// Opens the virtual table, and runs SQLite's integrity check on it.
    fn open(&self, table: &VirtualTable) -> Result<(), Failure> {
        let name = quoted(&table.name);
        self.prepare(&format!("SELECT 1 FROM {name} LIMIT 0"))?;
        let mut check = self.prepare(&format!("PRAGMA integrity_check({name})"))?;
        if check.step().map_err(|code| self.classify_error(code))? == Step::Row
            && let ValueRef::Text(found) = check.column(0)
            && found != b"ok"
        {
            return Err(Failure::Invalid(
                String::from_utf8_lossy(found).into_owned(),
            ));
        }
        Ok(())
    }

    fn text(&self, sql: &str, name: &str) -> Result<Option<String>, Failure> {
        let name = [Value::Text(name.to_owned())];
        let mut prepared = self.prepare(sql)?;
        let mut bound = prepared
            .bind(&name)
            .map_err(|code| self.classify_error(code))?;
        bound.step().map_err(|code| self.classify_error(code))?;
        Ok(bound.text(0))
    }

    pub(super) fn prepare(&self, sql: &str) -> Result<Prepared, Failure> {
        let sql = to_c_string(sql)?;
        let prepared = self.0.prepare_internal(&sql);
        prepared.map_err(|code| self.classify_error(code))
    }

    /// Classifies SQLite's last error. Corruption here is the fault of the imported dump, not of storage.
    pub(super) fn classify_error(&self, code: Code) -> Failure {
        match self.0.stopped() {
            Some(stopped) => Failure::Stopped(stopped.into()),
            None if code.is_system_error() && code.primary() != Code::CORRUPT => {
                Failure::Stopped(failure(self.0, code, None, 0, "check an import into"))
            }
            None => Failure::Invalid(self.0.message()),
        }
    }
}

fn to_c_string(sql: &str) -> Result<CString, Failure> {
    CString::new(sql).map_err(|_| Failure::Invalid("there is a zero in its name".to_owned()))
}

/// Returns the module name, if `sql` creates a virtual table called `name`.
fn module<'s>(sql: &'s str, name: &str) -> Option<Cow<'s, str>> {
    let mut tokens = tokens(sql).map(|token| token.text);
    let mut is = |word: &str| Some(tokens.next()?.eq_ignore_ascii_case(word));
    if !(is("CREATE")? && is("VIRTUAL")? && is("TABLE")?) || unquoted(tokens.next()?) != name {
        return None;
    }
    tokens
        .next()
        .filter(|word| word.eq_ignore_ascii_case("USING"))?;
    tokens.next().map(unquoted)
}

/// Parses FTS5's `detail` option from a CREATE statement. Option names and values may be abbreviated.
fn detail(sql: &str) -> Detail {
    let tokens: Vec<(TokenKind, &str)> =
        tokens(sql).map(|token| (token.kind, token.text)).collect();
    let mut values = tokens.windows(3).filter_map(|option| match option {
        [(TokenKind::Word, name), (_, "="), (_, value)]
            if "detail".starts_with(&name.to_ascii_lowercase()) =>
        {
            unquoted(value).chars().next()
        }
        _ => None,
    });
    match values.next_back().map(|first| first.to_ascii_lowercase()) {
        Some('n') => Detail::None,
        Some('c') => Detail::Column,
        _ => Detail::Full,
    }
}

/// Whether two CREATE TABLE statements are equivalent. Ignores the redundant column types that older R*Tree versions wrote.
fn are_same(one: &str, other: &str) -> bool {
    let plain = |sql: &str| {
        let tokens: Vec<String> = tokens(sql)
            .map(|token| unquoted(token.text).to_ascii_lowercase())
            .collect();
        let is_type = |index: usize| match tokens[index].as_str() {
            "blob" => true,
            "integer" => tokens.get(index + 1).is_none_or(|next| next != "primary"),
            _ => false,
        };
        let kept = (0..tokens.len()).filter(|index| !is_type(*index));
        kept.map(|index| tokens[index].clone()).collect::<Vec<_>>()
    };
    plain(one) == plain(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_an_index_are_known_cut_short_and_quoted() {
        for (options, expected) in [
            ("a, b", Detail::Full),
            ("a, detail=none", Detail::None),
            ("a, DET = 'col'", Detail::Column),
            ("a, d=\"NONE\", detail=full", Detail::Full),
            ("a, tokenize='x detail=none'", Detail::Full),
        ] {
            let sql = format!("CREATE VIRTUAL TABLE t USING fts5({options})");
            assert_eq!(detail(&sql), expected, "{options}");
        }
    }

    #[test]
    fn only_types_that_change_nothing_may_differ() {
        let now = "CREATE TABLE \"r_node\"(nodeno INTEGER PRIMARY KEY,data)";
        for same in [
            "CREATE TABLE 'r_node'(nodeno INTEGER PRIMARY KEY, data BLOB)",
            "create table r_node (nodeno integer primary key, data integer)",
        ] {
            assert!(are_same(now, same), "{same}");
        }
        for other in [
            "CREATE TABLE \"r_node\"(nodeno PRIMARY KEY,data)",
            "CREATE TABLE \"r_node\"(nodeno INTEGER PRIMARY KEY,data) WITHOUT ROWID",
            "CREATE TABLE \"r_node\"(nodeno INTEGER PRIMARY KEY,data,more)",
            "CREATE TABLE \"r_node\"(nodeno INTEGER PRIMARY KEY,data CHECK(data))",
        ] {
            assert!(!are_same(now, other), "{other}");
        }
    }
}
