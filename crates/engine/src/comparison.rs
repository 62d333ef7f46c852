//! Compares two states of a database, table by table.
//!
//! A row is identified by its rowid, or by its primary key in a table without rowids. Only hashes of the other state are held,
//! for [`ROWS_MAX`] rows at a time. A larger table is read several times, each time for another part of its keys.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Instant;

use tidemark_protocol::dump::quoted;
use tidemark_protocol::node::{Difference, SchemaChange};
use tidemark_protocol::render::{AnswerLimit, ResultSink};
use tidemark_protocol::{Position, Statement, Value, ValueRef};

use crate::database::{Database, read_error};
use crate::error::ReadError;
use crate::export::read;
use crate::readers::Reader;
use crate::run_control::Control;
use crate::shared::Shared;

/// Rows whose hashes are held at a time: some 50 MB.
const ROWS_MAX: u64 = 1 << 20;

/// Tables, indexes, views and triggers that somebody made. What a virtual table keeps its content in is a part of it.
const OBJECTS: &str = "SELECT s.type, s.name, s.sql, l.type IS NOT 'virtual' AND l.wr IS NOT 1 FROM sqlite_schema s \
    LEFT JOIN pragma_table_list l ON l.schema = 'main' AND l.name = s.name AND s.type = 'table' \
    WHERE s.sql IS NOT NULL AND substr(s.name, 1, 7) <> 'sqlite_' AND l.type IS NOT 'shadow'";
/// Their columns that hold something, and which of them are the primary key.
const COLUMNS: &str = "SELECT s.name, x.name, x.pk > 0 FROM sqlite_schema s, pragma_table_xinfo(s.name) x \
    WHERE s.type = 'table' AND x.hidden = 0 ORDER BY s.rowid, x.cid";
/// Names of the rowid, unless a column has them.
const ROWID_NAMES: [&str; 3] = ["rowid", "_rowid_", "oid"];

/// What is known of something in the schema.
#[derive(Default)]
struct Object {
    sql: String,
    has_rowid: bool,
    /// Of a table.
    columns: Vec<Column>,
}

#[derive(Clone, PartialEq, Eq)]
struct Column {
    name: String,
    is_key: bool,
}

/// One of the two states, held by an open read transaction.
struct Side<'d> {
    reader: Reader,
    shared: &'d Shared,
    control: &'d Control,
    goes_on: &'d dyn Fn() -> bool,
    /// By type and name.
    objects: BTreeMap<(String, String), Object>,
}

impl Database {
    /// What is different here from `past`, another state of the same database: all that is not the same, by type and name.
    /// Says which state was read here. Ends early, with an error, when `goes_on` says no or the deadline passes.
    pub fn differences(
        &self,
        past: &Self,
        deadline: Instant,
        goes_on: &dyn Fn() -> bool,
    ) -> Result<(Position, Vec<Difference>), ReadError> {
        let control = Control::until(deadline);
        let mut now = Side::open(self, &control, goes_on)?;
        let mut then = Side::open(past, &control, goes_on)?;
        let names: BTreeSet<_> = now
            .objects
            .keys()
            .chain(then.objects.keys())
            .cloned()
            .collect();
        let mut found = Vec::new();
        for key in names {
            let difference = difference(&mut now, &mut then, &key)?;
            found.extend(difference);
        }
        let damaged = || ReadError::Damaged {
            database: self.id(),
        };
        let position = now.reader.position().ok_or_else(damaged)?;
        Ok((position, found))
    }
}

/// What is different about one object. `None`: nothing.
fn difference(
    now: &mut Side<'_>,
    then: &mut Side<'_>,
    key: &(String, String),
) -> Result<Option<Difference>, ReadError> {
    let (kind, name) = key;
    let is_table = kind == "table";
    let mut rows = Counts::default();
    let schema = match (now.objects.get(key), then.objects.get(key)) {
        (Some(new), Some(old)) => {
            let schema = match new.sql == old.sql {
                true => SchemaChange::Same,
                false => SchemaChange::Changed,
            };
            if is_table {
                let select = Select::of(name, new, old);
                rows = compare(now, then, name, &select)?;
            }
            schema
        }
        (Some(_), None) => {
            if is_table {
                rows.only_now = now.count(name)?;
            }
            SchemaChange::OnlyNow
        }
        (None, _) => {
            if is_table {
                rows.only_then = then.count(name)?;
            }
            SchemaChange::OnlyThen
        }
    };
    let is_same = schema == SchemaChange::Same && rows == Counts::default();
    Ok((!is_same).then(|| Difference {
        kind: kind.clone(),
        name: name.clone(),
        schema,
        rows_only_now: rows.only_now,
        rows_only_then: rows.only_then,
        rows_changed: rows.changed,
    }))
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct Counts {
    only_now: u64,
    only_then: u64,
    changed: u64,
}

/// How the rows of a table are read in both states.
struct Select {
    sql: String,
    /// So many cells say which row it is.
    keys: usize,
}

impl Select {
    /// Of the columns that both have.
    fn of(name: &str, new: &Object, old: &Object) -> Self {
        let both = |column: &&Column| {
            let mut columns = old.columns.iter();
            columns.any(|other| other.name.eq_ignore_ascii_case(&column.name))
        };
        let columns: Vec<_> = new.columns.iter().filter(both).collect();
        let key_of = |object: &Object| -> Vec<String> {
            let keys = object.columns.iter().filter(|column| column.is_key);
            keys.map(|column| column.name.to_ascii_lowercase())
                .collect()
        };
        let rowid = ROWID_NAMES.into_iter().find(|rowid| {
            let mut all = new.columns.iter().chain(&old.columns);
            !all.any(|column| column.name.eq_ignore_ascii_case(rowid))
        });
        let mut keys: Vec<String> = Vec::new();
        match (new.has_rowid, old.has_rowid) {
            (true, true) => keys.extend(rowid.map(str::to_owned)),
            (false, false) if key_of(new) == key_of(old) => {
                keys.extend(key_of(new).iter().map(|name| quoted(name)));
            }
            _ => {}
        }
        let names = columns.iter().map(|column| quoted(&column.name));
        let cells: Vec<_> = keys.iter().cloned().chain(names).collect();
        Self {
            // Without a key all of a row says which it is.
            keys: if keys.is_empty() {
                cells.len()
            } else {
                keys.len()
            },
            sql: match cells.is_empty() {
                true => format!("SELECT 1 FROM {}", quoted(name)),
                false => format!("SELECT {} FROM {}", cells.join(", "), quoted(name)),
            },
        }
    }
}

/// Compares the rows of a table that both states have.
fn compare(
    now: &mut Side<'_>,
    then: &mut Side<'_>,
    name: &str,
    select: &Select,
) -> Result<Counts, ReadError> {
    let parts = then.count(name)? / ROWS_MAX + 1;
    let mut counts = Counts::default();
    for part in 0..parts {
        // How many there are with this key, for a row without one may be there twice, and a hash of the rest.
        let mut old: HashMap<u64, (u64, u64)> = HashMap::new();
        then.rows(select, |key, rest| {
            if key % parts == part {
                let (_, count) = old.entry(key).or_insert((rest, 0));
                *count += 1;
            }
        })?;
        now.rows(select, |key, rest| {
            if key % parts != part {
                return;
            }
            match old.get_mut(&key) {
                Some((before, count)) if *count > 0 => {
                    *count -= 1;
                    counts.changed += u64::from(*before != rest);
                }
                _ => counts.only_now += 1,
            }
        })?;
        counts.only_then += old.values().map(|(_, count)| count).sum::<u64>();
    }
    Ok(counts)
}

impl<'d> Side<'d> {
    fn open(
        database: &'d Database,
        control: &'d Control,
        goes_on: &'d dyn Fn() -> bool,
    ) -> Result<Self, ReadError> {
        let shared = database.shared();
        let damaged = || ReadError::Damaged {
            database: database.id(),
        };
        database.position().ok_or_else(damaged)?;
        let mut reader = Reader::open(shared)?;
        reader.sql.begin_read()?;
        let mut side = Self {
            reader,
            shared,
            control,
            goes_on,
            objects: BTreeMap::new(),
        };
        for row in side.all(OBJECTS)? {
            if let Ok(
                [
                    Value::Text(kind),
                    Value::Text(name),
                    Value::Text(sql),
                    has_rowid,
                ],
            ) = <[Value; 4]>::try_from(row)
            {
                let object = Object {
                    sql,
                    has_rowid: has_rowid == Value::Integer(1),
                    columns: Vec::new(),
                };
                side.objects.insert((kind, name), object);
            }
        }
        for row in side.all(COLUMNS)? {
            if let Ok([Value::Text(table), Value::Text(name), is_key]) = <[Value; 3]>::try_from(row)
                && let Some(table) = side.objects.get_mut(&("table".to_owned(), table))
            {
                let is_key = is_key == Value::Integer(1);
                table.columns.push(Column { name, is_key });
            }
        }
        Ok(side)
    }

    fn run(&mut self, sql: &str, sink: &mut impl ResultSink) -> Result<(), ReadError> {
        let statement = Statement {
            sql: sql.to_owned(),
            params: Vec::new(),
        };
        let ran = read(&mut self.reader.sql, &[statement], self.control, sink);
        ran.map_err(|error| read_error(error, self.shared, self.control))
    }

    /// All rows, of which there are few.
    fn all(&mut self, sql: &str) -> Result<Vec<Vec<Value>>, ReadError> {
        let mut rows = Vec::new();
        let mut each = Each {
            goes_on: self.goes_on,
            row: Vec::new(),
            cell: |row: &mut Vec<Value>, _, value: ValueRef<'_>| row.push(value.to_owned()),
            take: |row: &mut Vec<Value>| rows.push(std::mem::take(row)),
        };
        self.run(sql, &mut each)?;
        Ok(rows)
    }

    fn count(&mut self, table: &str) -> Result<u64, ReadError> {
        let rows = self.all(&format!("SELECT count(*) FROM {}", quoted(table)))?;
        match rows.first().and_then(|row| row.first()) {
            Some(Value::Integer(count)) => Ok(u64::try_from(*count).unwrap_or(0)),
            _ => Ok(0),
        }
    }

    /// Hands over each row of a table as two hashes: of its key, and of the rest.
    fn rows(&mut self, select: &Select, mut take: impl FnMut(u64, u64)) -> Result<(), ReadError> {
        let keys = select.keys;
        let mut each = Each {
            goes_on: self.goes_on,
            row: <[DefaultHasher; 2]>::default(),
            cell: |row: &mut [DefaultHasher; 2], index, value: ValueRef<'_>| {
                hash(value, &mut row[usize::from(index >= keys)]);
            },
            take: |row: &mut [DefaultHasher; 2]| {
                let [key, rest] = std::mem::take(row);
                take(key.finish(), rest.finish());
            },
        };
        self.run(&select.sql, &mut each)
    }
}

fn hash(value: ValueRef<'_>, into: &mut DefaultHasher) {
    match value {
        ValueRef::Null => 0_u8.hash(into),
        ValueRef::Integer(integer) => (1_u8, integer).hash(into),
        ValueRef::Real(real) => (2_u8, real.to_bits()).hash(into),
        ValueRef::Text(text) => (3_u8, text).hash(into),
        ValueRef::Blob(bytes) => (4_u8, bytes).hash(into),
    }
}

/// A sink that makes something of each row, as long as anybody wants that.
struct Each<'w, R, C, T> {
    goes_on: &'w dyn Fn() -> bool,
    row: R,
    cell: C,
    take: T,
}

impl<R, C, T> ResultSink for Each<'_, R, C, T>
where
    C: FnMut(&mut R, usize, ValueRef<'_>),
    T: FnMut(&mut R),
{
    fn cell(&mut self, index: usize, value: ValueRef<'_>) {
        (self.cell)(&mut self.row, index, value);
    }

    fn end_row(&mut self) -> Result<(), AnswerLimit> {
        (self.take)(&mut self.row);
        match (self.goes_on)() {
            true => Ok(()),
            // A sink can only stop a read by a bound.
            false => Err(AnswerLimit::Rows { max: 0 }),
        }
    }

    fn reset(&mut self) {}
}
