//! Finds how a table's rows are stored, by loading its definition into an in-memory SQLite database.
//!
//! For an ordinary table, the `CREATE TABLE` is not run, but written over the `sqlite_schema` entry of a dummy table. So SQLite
//! parses it exactly as when opening a database. The dummy's only row has one field, so reading it also reveals the other columns'
//! default values.

use std::ffi::CString;

use tidemark_protocol::Value;
use tidemark_protocol::dump::quoted;
use tidemark_protocol::layout::{Column, Layout, ShadowTables};
use tidemark_protocol::sql::tokens;

use crate::ffi::{Code, Connection, Prepared, Step, with_writable_schema};
use crate::options::Limits;
use crate::sql::affinity::affinity;

/// Values of `hidden` in `PRAGMA table_xinfo`.
const ORDINARY: i64 = 0;
const STORED: i64 = 3;

/// Returns the layout of a table, given its name and text in `sqlite_schema`. An error is SQLite's message.
pub fn table_layout(name: &str, sql: &str) -> Result<Layout, String> {
    let limits = Limits {
        sql_length: Limits::default().script_sql_length(),
        ..Limits::default()
    };
    let connection = Connection::open_in_memory(&limits);
    let scratch = Scratch(connection.map_err(|code| code.name())?);
    match tokens(sql).nth(1).is_some_and(|word| word.is("VIRTUAL")) {
        true => scratch.virtual_table(name, sql),
        false => scratch.ordinary_table(name, sql),
    }
}

struct Scratch(Connection);

/// A row of `PRAGMA table_xinfo`.
struct ColumnInfo {
    id: i64,
    column: Column,
    default: Option<String>,
    /// The column's 1-based position in the primary key, or 0.
    key_place: i64,
}

impl Scratch {
    fn ordinary_table(&self, name: &str, sql: &str) -> Result<Layout, String> {
        self.query("CREATE TABLE t(x)", &[], |_| ())?;
        self.query("INSERT INTO t VALUES(0)", &[], |_| ())?;
        self.define(name, sql)?;
        let mut declared = self.columns(name)?;
        let flags = |row: &mut Prepared| (row.integer(4) == 1, row.integer(5) == 1);
        let flags = self.pragma("table_list", name, flags)?;
        let &(is_without_rowid, is_strict) = flags.first().ok_or("it is not a table")?;

        let all = 0..declared.len();
        let in_key = |at: &usize| declared[*at].key_place > 0;
        let mut key: Vec<_> = all.clone().filter(in_key).collect();
        key.sort_by_key(|at| declared[*at].key_place);
        // A key that has an index of its own is not the rowid.
        let origins = self.pragma("index_list", name, |row| row.text(3))?;
        let has_index = origins.iter().flatten().any(|origin| origin == "pk");
        let rowid_alias = key.first().copied().filter(|_| !has_index);
        let fields = match is_without_rowid {
            true => self.pragma("index_xinfo", name, |row| {
                let id = row.integer(1);
                declared.iter().position(|column| column.id == id)
            })?,
            false => all.map(Some).collect(),
        };

        for ColumnInfo { column, .. } in &mut declared {
            column.is_real = affinity(&column.declared_type, is_strict) == "REAL";
        }
        self.read_defaults(&mut declared, is_strict)?;
        Ok(Layout {
            columns: declared.into_iter().map(|it| it.column).collect(),
            key,
            rowid_alias,
            is_without_rowid,
            fields,
            shadows: None,
        })
    }

    fn read_defaults(&self, declared: &mut [ColumnInfo], is_strict: bool) -> Result<(), String> {
        // Every stored row has the first column, so its default is never needed.
        let later = declared.iter_mut().skip(1);
        let (mut columns, mut sql) = (Vec::new(), "CREATE TABLE t(x".to_owned());
        for it in later {
            let Some(default) = &it.default else { continue };
            sql += &format!(
                ", c{} {} DEFAULT ",
                it.id,
                affinity(&it.column.declared_type, is_strict)
            );
            // The pragma strips the parentheses of an expression. A bare word is a string, and must not get any.
            sql += &match tokens(default).count() {
                1 => format!("{default}\n"),
                _ => format!("({default}\n)"),
            };
            columns.push(&mut it.column);
        }
        if !columns.is_empty() {
            self.define("t", &(sql + ")"))?;
            self.query("SELECT * FROM t", &[], |row| {
                for (at, column) in (1..).zip(&mut columns) {
                    column.default = row.column(at).to_owned();
                }
            })?;
        }
        Ok(())
    }

    fn virtual_table(&self, name: &str, sql: &str) -> Result<Layout, String> {
        self.query(sql, &[], |_| ())?;
        let declared = self.columns(name)?;
        let tables =
            "SELECT name FROM sqlite_schema WHERE type = 'table' AND rootpage > 0 ORDER BY name";
        let tables = self.query(tables, &[], |row| row.text(0).unwrap_or_default())?;
        // FTS5 calls the columns c0, c1 and so on. It may store only some, and locales beside them.
        let content = format!("{name}_content");
        let number = |it: &ColumnInfo| it.column.name.strip_prefix('c')?.parse().ok();
        let fields: Vec<Option<usize>> = self.columns(&content)?.iter().map(number).collect();
        let has_all = fields.iter().flatten().count() == declared.len();
        Ok(Layout {
            columns: declared.into_iter().map(|it| it.column).collect(),
            fields,
            shadows: Some(ShadowTables {
                tables,
                content: has_all.then_some(content),
            }),
            ..Layout::default()
        })
    }

    /// Replaces the definition of the only table.
    fn define(&self, name: &str, sql: &str) -> Result<(), String> {
        let update = "UPDATE sqlite_schema SET name = ?1, tbl_name = ?1, sql = ?2";
        let update = || self.query(update, &[name.into(), sql.into()], |_| ());
        let updated = with_writable_schema(&self.0, update);
        updated.map_err(|code| self.message(code))?.map(drop)
    }

    fn columns(&self, table: &str) -> Result<Vec<ColumnInfo>, String> {
        let columns = self.pragma("table_xinfo", table, |row| {
            let hidden = row.integer(6);
            matches!(hidden, ORDINARY | STORED).then(|| ColumnInfo {
                id: row.integer(0),
                column: Column {
                    name: row.text(1).unwrap_or_default(),
                    declared_type: row.text(2).unwrap_or_default(),
                    is_real: false,
                    is_generated: hidden == STORED,
                    default: Value::Null,
                },
                default: row.text(4),
                key_place: row.integer(5),
            })
        })?;
        Ok(columns.into_iter().flatten().collect())
    }

    fn pragma<T>(
        &self,
        pragma: &str,
        table: &str,
        read: impl FnMut(&mut Prepared) -> T,
    ) -> Result<Vec<T>, String> {
        self.query(&format!("PRAGMA {pragma}({})", quoted(table)), &[], read)
    }

    fn query<T>(
        &self,
        sql: &str,
        params: &[Value],
        mut read: impl FnMut(&mut Prepared) -> T,
    ) -> Result<Vec<T>, String> {
        let failed = |code| self.message(code);
        let sql = CString::new(sql).map_err(|_| "its text has a zero byte")?;
        let mut prepared = self.0.prepare_internal(&sql).map_err(failed)?;
        let mut bound = prepared.bind(params).map_err(failed)?;
        let mut rows = Vec::new();
        while self.0.internally(|| bound.step()).map_err(failed)? == Step::Row {
            rows.push(read(&mut bound));
        }
        Ok(rows)
    }

    fn message(&self, code: Code) -> String {
        format!("{} ({})", self.0.message(), code.name())
    }
}
