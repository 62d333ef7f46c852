//! Runs the statements of a revert in the owner's open transaction.

use tidemark_engine::{Control, ExecuteError, Owner};
use tidemark_protocol::connection_state::FOREIGN_KEYS;
use tidemark_protocol::dump::quoted;
use tidemark_protocol::render::{AnswerLimit, ResultSink};
use tidemark_protocol::sql::tokens;
use tidemark_protocol::{ConnectionState, Rights, Statement, Value, ValueRef};
use tidemark_rows::Table;

use crate::plan::Version;
use crate::{refusal, values};

pub(crate) type Result<T> = std::result::Result<T, ExecuteError>;

pub(crate) struct Session<'o> {
    pub(crate) owner: &'o mut Owner,
    rights: Rights,
    control: &'o Control,
    connection: ConnectionState,
}

/// A statement that is being written.
pub(crate) struct Sql(Statement);

impl Sql {
    pub(crate) fn new(start: impl Into<String>) -> Self {
        Self(Statement {
            sql: start.into(),
            params: Vec::new(),
        })
    }

    pub(crate) fn text(mut self, text: &str) -> Self {
        self.0.sql += text;
        self
    }

    pub(crate) fn value(mut self, value: ValueRef<'_>) -> Self {
        if let ValueRef::Text(text) = value
            && str::from_utf8(text).is_err()
        {
            self.0.params.push(Value::Blob(text.to_vec()));
            return self.text("CAST(? AS TEXT)");
        }
        self.0.params.push(value.to_owned());
        self.text("?")
    }

    /// Appends `"name" = value` for each pair, with `separator` between them.
    pub(crate) fn pairs(self, pairs: &[(&str, ValueRef<'_>)], separator: &str) -> Self {
        pairs
            .iter()
            .enumerate()
            .fold(self, |sql, (at, (name, value))| {
                let sql = sql.text(if at == 0 { "" } else { separator });
                sql.text(&quoted(name)).text(" = ").value(*value)
            })
    }

    /// Appends the condition that finds exactly this row.
    pub(crate) fn only(self, table: &Table, row: &Version<'_>) -> Self {
        let (sql, layout) = (self.text(" WHERE "), &table.layout);
        if !layout.is_without_rowid {
            return sql.pairs(&[rowid_of(table, row.rowid)], "");
        }
        // The key's collation may tell values apart that the column's does not.
        let key = Vec::from_iter(
            layout
                .key
                .iter()
                .map(|at| (&*layout.columns[*at].name, row.values[*at])),
        );
        let sql = sql.pairs(&key, " AND ").text(" AND ");
        sql.pairs(&key, " COLLATE BINARY AND ")
            .text(" COLLATE BINARY")
    }
}

pub(crate) fn rowid_of(table: &Table, rowid: i64) -> (&'static str, ValueRef<'static>) {
    (table.rowid_name(), ValueRef::Integer(rowid))
}

/// Returns the names of the stored columns, each after a comma.
pub(crate) fn column_list(table: &Table) -> String {
    let columns = table.layout.columns.iter();
    String::from_iter(columns.map(|it| format!(", {}", quoted(&it.name))))
}

/// Returns the clause that overrides a table's own way to resolve conflicts, which might delete
/// other rows. Other tables get none, since it would also override those in triggers.
pub(crate) fn or_abort(table: &Table) -> &'static str {
    match tokens(&table.sql).any(|it| it.is("conflict")) {
        true => "OR ABORT",
        false => "",
    }
}

impl<'o> Session<'o> {
    pub(crate) fn new(owner: &'o mut Owner, rights: Rights, control: &'o Control) -> Self {
        let mut connection = ConnectionState::default();
        connection.settings.insert(FOREIGN_KEYS.to_owned(), 0);
        Self {
            owner,
            rights,
            control,
            connection,
        }
    }

    /// Runs a statement, and passes each row to `visit` as [`values`] encodes it.
    pub(crate) fn query(&mut self, sql: Sql, visit: &mut dyn FnMut(&[u8])) -> Result<()> {
        let mut sink = Rows {
            connection: &mut self.connection,
            row: Vec::new(),
            visit,
        };
        (self.owner).run_in_transaction(self.rights, &[sql.0], self.control, &mut sink)
    }

    pub(crate) fn run(&mut self, sql: Sql) -> Result<()> {
        self.query(sql, &mut |_| ())
    }

    /// Runs a statement without which a table cannot be reverted.
    pub(crate) fn define(&mut self, table: &str, sql: impl Into<String>) -> Result<()> {
        match self.run(Sql::new(sql)) {
            Err(ExecuteError::Sql(it)) => Err(ExecuteError::Refused(refusal(table, &it.message))),
            ran => ran,
        }
    }

    /// Returns the rows of a query whose values are texts. Any other value is empty.
    pub(crate) fn texts<const N: usize>(&mut self, sql: &str) -> Result<Vec<[String; N]>> {
        let mut rows = Vec::new();
        self.query(Sql::new(sql), &mut |row| {
            let mut values = values::read(row);
            rows.push(std::array::from_fn(|_| {
                values.next().and_then(values::text).unwrap_or_default()
            }));
        })?;
        Ok(rows)
    }

    /// Returns the rowid and the values of the row with this key. An identical key is preferred to one that only compares equal.
    pub(crate) fn find(
        &mut self,
        table: &Table,
        key: &[(&str, ValueRef<'_>)],
    ) -> Result<Option<Vec<u8>>> {
        let layout = &table.layout;
        let rowid = if layout.is_without_rowid {
            "0"
        } else {
            table.rowid_name()
        };
        let columns = column_list(table);
        let sql = Sql::new(format!(
            "SELECT {rowid}{columns} FROM {} WHERE ",
            quoted(&table.name)
        ));
        let is_identical = |row: &[u8]| {
            let row = Version::read(row).values;
            (layout.key.iter().zip(key)).all(|(at, (_, value))| !values::differ(row[*at], *value))
        };
        let mut found = None;
        self.query(sql.pairs(key, " AND "), &mut |row| {
            if found.is_none() || is_identical(row) {
                found = Some(row.to_vec());
            }
        })?;
        Ok(found)
    }

    pub(crate) fn insert(&mut self, table: &Table, values: &[(&str, ValueRef<'_>)]) -> Result<()> {
        let names = Vec::from_iter(values.iter().map(|(name, _)| quoted(name))).join(", ");
        let start = Sql::new(format!(
            "INSERT {} INTO {} ({names}) VALUES (",
            or_abort(table),
            quoted(&table.name)
        ));
        let add = |sql: Sql, (at, (_, value)): (usize, &(_, _))| {
            sql.text(if at == 0 { "" } else { ", " }).value(*value)
        };
        self.run(values.iter().enumerate().fold(start, add).text(")"))
    }

    pub(crate) fn delete(&mut self, table: &Table, row: &Version<'_>) -> Result<()> {
        self.run(Sql::new(format!("DELETE FROM {}", quoted(&table.name))).only(table, row))
    }
}

impl<'v> Version<'v> {
    /// Reads what [`Session::find`] returns.
    pub(crate) fn read(row: &'v [u8]) -> Self {
        let mut values = values::read(row);
        let rowid = if let Some(ValueRef::Integer(rowid)) = values.next() {
            rowid
        } else {
            0
        };
        Self {
            rowid,
            values: values.collect(),
        }
    }
}

struct Rows<'s> {
    connection: &'s mut ConnectionState,
    row: Vec<u8>,
    visit: &'s mut dyn FnMut(&[u8]),
}

impl ResultSink for Rows<'_> {
    fn connection(&mut self) -> Option<&mut ConnectionState> {
        Some(self.connection)
    }

    fn cell(&mut self, _: usize, value: ValueRef<'_>) {
        values::put(&mut self.row, value);
    }

    fn end_row(&mut self) -> std::result::Result<(), AnswerLimit> {
        (self.visit)(&self.row);
        self.row.clear();
        Ok(())
    }

    fn reset(&mut self) {}
}
