//! A bounded-size fingerprint of a table's rows, for detecting later that rows were lost or duplicated.

use std::ffi::{CStr, CString};
use std::sync::Arc;

use tidemark_protocol::dump::quoted;
use tidemark_protocol::{Value, ValueRef};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::references::{Collector, Comparison, References};
use super::texts;
use crate::ffi::{Code, Connection, Prepared, Step};

/// The approximate number of row hashes sampled from a large table. Counts and column checksums still cover all rows.
const SAMPLE_ROWS: u64 = 1 << 17;

/// For each column of an ordinary table: its name, whether SQLite generates its values, what a key's action sets it to,
/// whether it is part of the primary key, and the table and column that it refers to.
const COLUMNS: &CStr = c"
    SELECT lower(c.name),
        c.pk > 0 AND count(k.id) = 0 AND (upper(c.type) = 'INTEGER' OR c.dflt_value IS NOT NULL)
            AND NOT EXISTS (SELECT 1 FROM pragma_table_info(t.name, 'main') WHERE pk > 1),
        max(CASE k.on_delete WHEN 'SET NULL' THEN 'NULL' WHEN 'SET DEFAULT' THEN coalesce(c.dflt_value, 'NULL') END),
        c.pk > 0,
        lower(k.\"table\"),
        lower(coalesce(k.\"to\", (SELECT name FROM pragma_table_info(k.\"table\", 'main') WHERE pk = k.seq + 1)))
    FROM sqlite_schema t, pragma_table_info(t.name, 'main') c
        LEFT JOIN pragma_foreign_key_list(t.name, 'main') k ON lower(k.\"from\") = lower(c.name)
    WHERE t.type = 'table' AND t.rootpage > 0 AND lower(t.name) = ?1
    GROUP BY c.cid ORDER BY c.cid";

/// Finds a shadow table with one row per row of an FTS5 or R*Tree table. FTS5 itself may show an external table's rows.
const SHADOW: &CStr = c"
    SELECT s.name FROM sqlite_schema t, sqlite_schema s
    WHERE t.type = 'table' AND t.rootpage = 0 AND lower(t.name) = ?1
        AND s.type = 'table' AND lower(s.name) IN (?1 || '_rowid', ?1 || '_docsize', ?1 || '_content')
    ORDER BY s.name DESC";

#[derive(Clone, Debug, Default)]
pub(super) struct TableDigest {
    pub(super) count: u64,
    /// Whether this is a virtual table. Only its row count is compared, as triggers may refill it with converted values.
    is_virtual: bool,
    columns: Vec<Column>,
    /// The sample has the rows whose hash is a multiple of this.
    stride: u64,
    /// The sorted hashes of the rows.
    sample: Arc<[u64]>,
}

#[derive(Clone, Debug)]
struct Column {
    name: String,
    /// Its name in the table that is read again, which may have been rebuilt.
    read_as: Option<String>,
    /// The column is a key that SQLite generates. It may differ in a copied row, so the row's hash omits it.
    is_automatic: bool,
    /// The expression that `ON DELETE SET NULL` or `SET DEFAULT` writes here.
    cleared: Option<String>,
    /// The number of rows whose value is neither NULL nor `cleared`.
    filled: u64,
    /// The sum of the hashes of its values.
    checksum: u64,
    /// The column tells the rows apart: it is part of the primary key, or the table has none, and no foreign key clears it.
    is_identifying: bool,
    /// The table that its foreign key refers to.
    parent: Option<String>,
    /// The column there.
    parent_key: Option<String>,
    /// With `cleared`: its references when the table was first read.
    references: Option<References>,
    /// A drop has cleared some of them.
    was_cleared: bool,
    /// In a table that was read again: how many rows that had a reference were not found with one.
    missing: u64,
    /// And how many references other values have replaced.
    replaced: u64,
}

impl Column {
    /// Finds the column that has most likely taken over this one's references. `new` has the columns with new names, and their
    /// indexes. If the parent is gone, only a foreign key can have.
    fn successor(&self, at: usize, new: &[(usize, &Self)], has_parent: bool) -> Option<usize> {
        let candidates = new.iter().enumerate().rev();
        let candidates = candidates.filter(|(_, (_, it))| has_parent || it.parent.is_some());
        let best = candidates.max_by_key(|(_, (place, it))| {
            (it.parent == self.parent, it.parent.is_some(), *place == at)
        });
        best.map(|(index, _)| index)
    }

    /// Counts the references that other values have replaced: the missing ones whose key the parent still has. If all now have
    /// one value, although the parent has enough rows, then each missing one counts.
    fn count_replaced(
        &self,
        connection: &Connection,
        earlier: &References,
        comparison: Comparison,
    ) -> Result<u64, Code> {
        if !self.was_cleared {
            return Ok(0);
        }
        let (now, mut missing) = comparison.finish();
        if earlier.may_be_renumbered_in(&now) {
            return Ok(0);
        }
        let (Some(parent), Some(key)) = (&self.parent, &self.parent_key) else {
            return Ok(0);
        };
        if !columns(connection, parent)?
            .iter()
            .any(|it| it.name == *key)
        {
            return Ok(0);
        }
        if now.keys() == 1 && (2..=count(connection, parent)?).contains(&earlier.keys()) {
            return Ok(missing.missing);
        }
        let (all, mut keys) = (
            missing.missing,
            select(connection, &as_text(&quoted(key)), parent)?,
        );
        while missing.missing > 0 && keys.step()? == Step::Row {
            missing.add_all(hash(keys.column(0)).unwrap_or(0));
        }
        Ok(all - missing.missing)
    }
}

impl TableDigest {
    /// Returns `None` unless there is a table of this name that stores rows.
    pub(super) fn read(connection: &Connection, table: &str) -> Result<Option<Self>, Code> {
        let columns = columns(connection, table)?;
        if columns.is_empty() {
            let Some(shadow) = texts(connection, SHADOW, table)?.into_iter().next() else {
                return Ok(None);
            };
            return Ok(Some(Self {
                count: count(connection, &shadow)?,
                is_virtual: true,
                ..Self::default()
            }));
        }
        let stride = 1 + count(connection, table)? / SAMPLE_ROWS;
        Self::scan(connection, table, columns, stride).map(Some)
    }

    /// Reads the table for a comparison with `self`, and so only the columns that both have.
    pub(super) fn read_again(
        &self,
        connection: &Connection,
        table: &str,
    ) -> Result<Option<Self>, Code> {
        if self.is_virtual {
            return Self::read(connection, table);
        }
        let present = columns(connection, table)?;
        if present.is_empty() {
            return Ok(None);
        }
        let mut kept = self.columns.clone();
        let is_new =
            |(_, it): &(usize, &Column)| self.columns.iter().all(|old| old.name != it.name);
        let mut new = Vec::from_iter(present.iter().enumerate().filter(is_new));
        for (at, column) in kept.iter_mut().enumerate() {
            let mut found = present.iter().find(|it| it.name == column.name);
            if let (None, Some(_), Some(parent)) = (found, &column.cleared, &column.parent) {
                let has_parent = !columns(connection, parent)?.is_empty();
                let successor = column.successor(at, &new, has_parent);
                found = successor.map(|it| new.remove(it).1);
            }
            column.read_as = found.map(|it| it.name.clone());
            if let Some(found) = found.filter(|it| it.parent.is_some()) {
                column.parent.clone_from(&found.parent);
                column.parent_key.clone_from(&found.parent_key);
            }
        }
        kept.retain(|column| column.read_as.is_some());
        Self::scan(connection, table, kept, self.stride).map(Some)
    }

    fn scan(
        connection: &Connection,
        table: &str,
        mut columns: Vec<Column>,
        stride: u64,
    ) -> Result<Self, Code> {
        let mut list = Vec::new();
        for column in &mut columns {
            (column.filled, column.checksum) = (0, 0);
            let name = quoted(column.read_as.as_ref().unwrap_or(&column.name));
            list.push(match &column.cleared {
                Some(cleared) => as_text(&format!("iif({name} IS ({cleared}), NULL, {name})")),
                None => name,
            });
        }
        if list.is_empty() {
            list.push("NULL".to_owned());
        }
        let mut rows = select(connection, &list.join(", "), table)?;
        let (mut count, mut sample) = (0, Vec::new());
        let followed =
            Vec::from_iter((0..columns.len()).filter(|at| columns[*at].cleared.is_some()));
        let (mut collectors, mut comparisons) = (Vec::new(), Vec::new());
        for &at in &followed {
            match columns[at].references.take() {
                None => collectors.push((at, Collector::new(followed.len()))),
                Some(earlier) => {
                    comparisons.push((at, Comparison::new(&earlier, followed.len()), earlier))
                }
            }
        }
        while rows.step()? == Step::Row {
            count += 1;
            let (mut row, mut key) = (0, 0);
            for (index, column) in columns.iter_mut().enumerate() {
                let value = hash(rows.column(index));
                column.filled += u64::from(value.is_some());
                let value = value.unwrap_or(0);
                column.checksum = column.checksum.wrapping_add(value);
                if !column.is_automatic {
                    row = xxh3_64_with_seed(&value.to_le_bytes(), row);
                }
                if column.is_identifying {
                    key = xxh3_64_with_seed(&value.to_le_bytes(), key);
                }
            }
            for (at, collector) in &mut collectors {
                if let Some(value) = hash(rows.column(*at)) {
                    collector.add((key, value));
                }
            }
            for (at, comparison, _) in &mut comparisons {
                if let Some(value) = hash(rows.column(*at)) {
                    comparison.add((key, value));
                }
            }
            // Cap the sample: the stride alone does not bound it if the table has grown or has many equal rows.
            if row % stride == 0 && (sample.len() as u64) < 4 * SAMPLE_ROWS {
                sample.push(row);
            }
        }
        sample.sort_unstable();
        for (at, collector) in collectors {
            columns[at].references = Some(collector.finish());
        }
        for (at, comparison, earlier) in comparisons {
            columns[at].missing = comparison.missing_rows();
            columns[at].replaced = columns[at].count_replaced(connection, &earlier, comparison)?;
        }
        Ok(Self {
            count,
            is_virtual: false,
            columns,
            stride,
            sample: sample.into(),
        })
    }

    pub(super) fn rename_column(&mut self, from: &str, to: &str) {
        for column in self.columns.iter_mut().filter(|it| it.name == from) {
            to.clone_into(&mut column.name);
        }
    }

    /// Notes the columns in which a drop has just cleared references. If it has also deleted rows, the counts cannot tell, so every
    /// column that has lost references to one of the `affected` tables is noted.
    pub(super) fn note_cleared(&mut self, now: &Self, affected: &[String]) {
        for had in &mut self.columns {
            let has = now.columns.iter().find(|it| it.name == had.name);
            let is_exposed = now.count == self.count
                || had.parent.as_ref().is_some_and(|it| affected.contains(it));
            had.was_cleared |= is_exposed && has.is_some_and(|it| it.filled < had.filled);
        }
    }

    /// Whether `now` has every one of these rows.
    pub(super) fn is_within(&self, now: &Self) -> bool {
        // Unless rows were added, the sums also show a change outside of the sample.
        let is_same =
            |(had, has): (&Column, &Column)| had.is_automatic || had.checksum == has.checksum;
        let has_sums = now.count == self.count && self.pairs(now).all(is_same);
        (has_sums || now.count > self.count) && self.occurrences(now).all(|(had, has)| has >= had)
    }

    /// Whether `now` has as many rows, and at least half of its columns have the same values.
    pub(super) fn resembles(&self, now: &Self) -> bool {
        let (alike, all) = self.columns_alike(now, 1);
        now.count == self.count && 2 * alike >= all
    }

    /// Returns a foreign key's column in which rows have lost their references in `now`, with the number of references before, and
    /// of those that were kept. Rows that were deleted and copied back (`were_deleted`) may have new keys.
    pub(super) fn cleared_in(&self, now: &Self, were_deleted: bool) -> Option<(&str, u64, u64)> {
        let is_within = self.is_within(now);
        let mut changed = self
            .pairs(now)
            .filter(|(had, has)| had.checksum != has.checksum)
            .peekable();
        let is_rekeyed = changed.peek().is_some() && changed.all(|(had, _)| had.is_identifying);
        let has_new_keys = were_deleted || (now.count == self.count && is_rekeyed);
        let keys = self.pairs(now).filter(|(had, _)| had.cleared.is_some());
        let mut counts = keys.map(|(had, has)| {
            let is_copy = has_new_keys && (is_within || had.checksum == has.checksum);
            // A row that is not found may only have another key. It has lost nothing if every row has a reference.
            let cleared = match is_copy {
                true => 0,
                false => has.missing.min(now.count - has.filled).max(has.replaced),
            };
            let kept = has.filled.min(had.filled - cleared);
            (&*had.name, had.filled, kept)
        });
        counts.find(|(_, had, has)| has < had)
    }

    /// Whether at least half of the additional rows in `now` are duplicates of rows in `self`.
    pub(super) fn is_doubled_in(&self, now: &Self) -> bool {
        let known: usize = self.occurrences(now).map(|(_, has)| has).sum();
        let new = now.sample.len() - known;
        self.copies(now) >= new.max(1) || self.is_twice_in(now)
    }

    pub(super) fn has_copies_in(&self, now: &Self) -> bool {
        self.copies(now) > 0 || self.is_twice_in(now)
    }

    fn copies(&self, now: &Self) -> usize {
        let copies = |(had, has): (usize, usize)| has.saturating_sub(had);
        self.occurrences(now).map(copies).sum()
    }

    /// Whether `now` has twice the rows, and most columns have each value twice. This finds copies that were converted.
    fn is_twice_in(&self, now: &Self) -> bool {
        let (alike, all) = self.columns_alike(now, 2);
        now.count == 2 * self.count && (2 * alike > all || (self.is_virtual && self.count > 0))
    }

    /// Returns how often each distinct sampled row occurs in `self`, and in `now`.
    fn occurrences(&self, now: &Self) -> impl Iterator<Item = (usize, usize)> {
        self.sample.chunk_by(u64::eq).map(|equal| {
            let start = now.sample.partition_point(|row| *row < equal[0]);
            let end = now.sample.partition_point(|row| *row <= equal[0]);
            (equal.len(), end - start)
        })
    }

    /// Returns how many columns have each value repeated `times` times in `now`, and how many were compared.
    fn columns_alike(&self, now: &Self, times: u64) -> (usize, usize) {
        // An automatic key never has a value twice.
        let is_useful = |column: &Column| column.filled > 0 && !(column.is_automatic && times > 1);
        let pairs = || self.pairs(now).filter(|(had, _)| is_useful(had));
        let alike = pairs().filter(|(had, has)| has.checksum == had.checksum.wrapping_mul(times));
        (alike.count(), pairs().count())
    }

    fn pairs<'s, 'n>(&'s self, now: &'n Self) -> impl Iterator<Item = (&'s Column, &'n Column)> {
        let columns = self.columns.iter();
        columns.filter_map(|had| Some((had, now.columns.iter().find(|it| it.name == had.name)?)))
    }
}

fn columns(connection: &Connection, table: &str) -> Result<Vec<Column>, Code> {
    let mut query = connection.prepare_internal(COLUMNS)?;
    let table = [Value::Text(table.to_owned())];
    let mut rows = query.bind(&table)?;
    let mut columns = Vec::new();
    while rows.step()? == Step::Row {
        columns.push(Column {
            name: rows.text(0).unwrap_or_default(),
            read_as: None,
            is_automatic: rows.integer(1) != 0,
            cleared: rows.text(2),
            filled: 0,
            checksum: 0,
            is_identifying: rows.integer(3) != 0,
            parent: rows.text(4),
            parent_key: rows.text(5),
            references: None,
            was_cleared: false,
            missing: 0,
            replaced: 0,
        });
    }
    let has_key = columns.iter().any(|it| it.is_identifying);
    for column in &mut columns {
        column.is_identifying = column.cleared.is_none() && (column.is_identifying || !has_key);
    }
    Ok(columns)
}

fn count(connection: &Connection, table: &str) -> Result<u64, Code> {
    let mut count = select(connection, "count(*)", table)?;
    count.step()?;
    Ok(count.integer(0).unsigned_abs())
}

/// Prepares a SELECT of `list` from the table. It runs under the request's deadline.
fn select(connection: &Connection, list: &str, table: &str) -> Result<Prepared, Code> {
    let sql = CString::new(format!("SELECT {list} FROM main.{}", quoted(table)));
    connection.prepare_internal(&sql.map_err(|_| Code(Code::MISUSE))?)
}

/// A reference and its key may differ in type, and a rebuild may change either type.
fn as_text(expression: &str) -> String {
    format!("CAST({expression} AS TEXT)")
}

fn hash(value: ValueRef<'_>) -> Option<u64> {
    match value {
        ValueRef::Null => None,
        ValueRef::Integer(number) => Some(xxh3_64_with_seed(&number.to_le_bytes(), 1)),
        ValueRef::Real(number) => Some(xxh3_64_with_seed(&number.to_le_bytes(), 2)),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => Some(xxh3_64_with_seed(bytes, 3)),
    }
}
