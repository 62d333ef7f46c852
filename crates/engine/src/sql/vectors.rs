//! Protects the tables of libSQL's vector indexes, whose content libSQL trusts.
//!
//! An index `i` keeps its graph in the ordinary table `i_shadow`, one block for each row. `libsql_vector_meta_shadow` describes the
//! layout of the blocks. libSQL does not validate a block, so a wrong number of neighbours causes an out-of-bounds access. Clients
//! therefore may not change the table of an existing index. An imported dump supplies these tables itself, so the blocks are
//! validated whenever an index is created or a layout row is inserted.

use std::ffi::CString;

use tidemark_libsql as c;
use tidemark_protocol::sql::{tokens, unquoted};
use tidemark_protocol::{Value, ValueRef};

use super::table_drops::texts;
use crate::ffi::{Code, Connection, Step};
use crate::sql::authorizer::{Action, Verdict};

/// The suffix of a vector index's shadow table.
pub(super) const SHADOW: &str = "_shadow";
/// libSQL's metadata table, with the parameters of all vector indexes.
const META: &str = "libsql_vector_meta_shadow";

/// The marker function that makes an index a vector index.
pub(crate) const VECTOR_INDEX: &str = "libsql_vector_idx";

/// What a statement does to tables that may belong to vector indexes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct VectorChanges {
    /// The possible shadow tables that the statement changes, in lower case.
    changed: Vec<String>,
    /// The index that the statement creates.
    created: Option<String>,
    /// The created index is a vector index.
    is_vector_index: bool,
    /// The statement creates or inserts into the vector metadata table, which defines the block layouts.
    writes_meta: bool,
}

impl VectorChanges {
    /// Records an authorizer action, but ignores libSQL's own writes to shadow tables. They are recognised by their order: they come
    /// after the statement's CREATE or DROP action (`is_after_schema`), or before a `DROP INDEX` action.
    pub(crate) fn note(&mut self, action: &Action<'_>, is_after_schema: bool) {
        let table = match action.code {
            c::SQLITE_DROP_INDEX => {
                self.changed.clear();
                return;
            }
            c::SQLITE_FUNCTION => {
                self.is_vector_index |=
                    self.created.is_some() && action.second == Some(VECTOR_INDEX);
                return;
            }
            _ if is_after_schema => return,
            c::SQLITE_CREATE_INDEX => {
                self.created = action.first.map(str::to_owned);
                return;
            }
            c::SQLITE_INSERT | c::SQLITE_CREATE_TABLE
                if action
                    .first
                    .is_some_and(|table| table.eq_ignore_ascii_case(META)) =>
            {
                self.writes_meta = true;
                return;
            }
            c::SQLITE_INSERT
            | c::SQLITE_UPDATE
            | c::SQLITE_DELETE
            | c::SQLITE_CREATE_TABLE
            | c::SQLITE_DROP_TABLE => action.first,
            c::SQLITE_ALTER_TABLE => action.second,
            _ => return,
        };
        if let Some(table) = table
            .filter(|table| is_shadow(table))
            .map(str::to_ascii_lowercase)
            && !self.changed.contains(&table)
        {
            self.changed.push(table);
        }
    }

    /// Whether the statement makes a vector index, so that compiling it writes.
    pub(crate) fn makes_index(&self) -> bool {
        self.is_vector_index
    }

    /// The vector index whose table the statement is about to change.
    pub(crate) fn find_changed_index(
        &self,
        connection: &Connection,
    ) -> Result<Option<String>, Code> {
        if self.changed.is_empty() {
            return Ok(None);
        }
        let is_changed = |index: &String| {
            let own = format!("{index}{SHADOW}").to_ascii_lowercase();
            let mut changed = self.changed.iter();
            changed.any(|table| table == META || *table == own)
        };
        Ok(indexes(connection)?.into_iter().find(is_changed))
    }

    /// Returns the vector index that the statement makes, or one on the tables that it has `written`.
    pub(crate) fn find_written_index(
        &self,
        connection: &Connection,
        written: &[String],
    ) -> Result<Option<String>, Code> {
        if self.is_vector_index {
            return Ok(self.created.clone());
        }
        let vector_indexes = indexes(connection)?;
        let sql =
            c"SELECT name FROM sqlite_schema WHERE type = 'index' AND tbl_name = ?1 COLLATE NOCASE";
        for table in written {
            let mut of_table = texts(connection, sql, table)?.into_iter();
            if let Some(index) = of_table.find(|it| vector_indexes.contains(it)) {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    /// Returns a vector index whose blocks do not match its metadata, if the statement created it or added metadata.
    pub(crate) fn find_damaged_index(
        &self,
        connection: &Connection,
    ) -> Result<Option<String>, Code> {
        if !self.is_vector_index && !self.writes_meta {
            return Ok(None);
        }
        for index in indexes(connection)? {
            let is_made = self.created.as_ref() == Some(&index);
            if (is_made || self.writes_meta) && !is_valid(connection, &index)? {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }
}

/// Whether a table's name ends like that of a vector index's shadow table.
pub(super) fn is_shadow(table: &str) -> bool {
    let at = table.len().checked_sub(SHADOW.len());
    at.and_then(|at| table.get(at..))
        .is_some_and(|end| end.eq_ignore_ascii_case(SHADOW))
}

/// The authorizer used during VACUUM, to work around a libSQL bug. libSQL writes a new metadata row for each vector index, and then
/// also copies the old rows, creating duplicate primary keys. This authorizer makes it skip that copy.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Vacuum {
    /// libSQL just ran CREATE TABLE for the metadata table, as it does before each new row that it writes.
    expects_row: bool,
}

impl Vacuum {
    pub(crate) fn check_action(&mut self, action: &Action<'_>) -> Verdict {
        match (action.code, action.first) {
            (c::SQLITE_CREATE_TABLE, Some(META)) => self.expects_row = true,
            (c::SQLITE_INSERT, Some(META)) if self.expects_row => self.expects_row = false,
            (c::SQLITE_INSERT, Some(META)) => return Verdict::Ignore,
            _ => {}
        }
        Verdict::Allow
    }
}

fn indexes(connection: &Connection) -> Result<Vec<String>, Code> {
    // Use `instr`, because a client may have made LIKE case-sensitive.
    let mut all = connection.prepare_internal(
        c"SELECT name, sql FROM sqlite_schema WHERE type = 'index' AND instr(lower(sql), 'libsql_vector_idx')",
    )?;
    let mut names = Vec::new();
    while all.step()? == Step::Row {
        if all.text(1).is_some_and(|sql| defines_vector_index(&sql)) {
            names.extend(all.text(0));
        }
    }
    Ok(names)
}

/// Whether an index's SQL calls `libsql_vector_idx`, rather than merely containing that name.
pub(super) fn defines_vector_index(sql: &str) -> bool {
    let tokens: Vec<&str> = tokens(sql).map(|token| token.text).collect();
    let is_call = |three: &[&str]| {
        three[0] == "(" && unquoted(three[1]).eq_ignore_ascii_case(VECTOR_INDEX) && three[2] == "("
    };
    tokens.windows(3).any(is_call)
}

/// Whether every block of a vector index matches the index's parameters.
fn is_valid(connection: &Connection, index: &str) -> Result<bool, Code> {
    let Some(layout) = Layout::of(connection, index)? else {
        return Ok(false);
    };
    let table = format!("{index}{SHADOW}").replace('"', "\"\"");
    let sql = format!("SELECT length(data), substr(data, 9, 2) FROM main.\"{table}\"");
    let Ok(sql) = CString::new(sql) else {
        return Ok(false);
    };
    let mut blocks = connection.prepare_internal(&sql)?;
    while blocks.step()? == Step::Row {
        let bytes = blocks.integer(0).cast_unsigned();
        let ValueRef::Blob(&[low, high]) = blocks.column(1) else {
            return Ok(false);
        };
        let neighbours = u64::from(u16::from_le_bytes([low, high]));
        if bytes != layout.bytes || neighbours > layout.neighbours_max {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Bytes of an edge in a block: 4 unused ones, the distance, and the rowid.
const EDGE_BYTES: u64 = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Layout {
    bytes: u64,
    neighbours_max: u64,
}

impl Layout {
    /// Reads the block layout of a vector index. Returns `None` if its metadata is missing or invalid.
    fn of(connection: &Connection, index: &str) -> Result<Option<Self>, Code> {
        let sql = c"SELECT metadata FROM main.libsql_vector_meta_shadow WHERE name = ?1";
        let mut parameters = match connection.prepare_internal(sql) {
            // The table may be missing: early libSQL versions kept this metadata in another one.
            Err(Code(Code::ERROR)) => return Ok(None),
            prepared => prepared?,
        };
        let name = [Value::Text(index.to_owned())];
        let mut parameters = parameters.bind(&name)?;
        parameters.step()?;
        let ValueRef::Blob(found) = parameters.column(0) else {
            return Ok(None);
        };
        Ok(Self::read(found))
    }

    /// Parses an index's parameters. Each is a tag byte followed by a little-endian 64-bit value.
    fn read(parameters: &[u8]) -> Option<Self> {
        const FORMAT: u8 = 1;
        const KIND: u8 = 3;
        const DIMENSIONS: u8 = 4;
        const BLOCK_BYTES: u8 = 6;
        const KIND_OF_NEIGHBOURS: u8 = 11;
        let (records, rest) = parameters.as_chunks::<9>();
        let value = |name: u8| {
            let [_, value @ ..] = records.iter().find(|record| record[0] == name)?;
            Some(u64::from_le_bytes(*value))
        };
        let dimensions = value(DIMENSIONS).filter(|count| (1..=1 << 16).contains(count))?;
        let kind = value(KIND)?;
        let other = value(KIND_OF_NEIGHBOURS).filter(|kind| *kind != 0);
        let neighbour_bytes = vector_bytes(other.unwrap_or(kind), dimensions)?;
        let head = if value(FORMAT).unwrap_or(0) <= 2 {
            10
        } else {
            16
        };
        let bytes = match value(BLOCK_BYTES)? {
            halves @ 0..=128 => halves << 9,
            bytes => bytes,
        };
        let own = vector_bytes(kind, dimensions)?;
        let room = bytes.checked_sub(head + own)?;
        let neighbours_max = room / (neighbour_bytes + EDGE_BYTES);
        (rest.is_empty() && neighbours_max > 0 && bytes <= 128 << 20).then_some(Self {
            bytes,
            neighbours_max,
        })
    }
}

/// Bytes of a vector in a block.
fn vector_bytes(kind: u64, dimensions: u64) -> Option<u64> {
    Some(match kind {
        1 => dimensions * 4,
        2 => dimensions * 8,
        3 => dimensions.div_ceil(8),
        4 => dimensions.next_multiple_of(4) + 8,
        5 | 6 => dimensions * 2,
        _ => return None,
    })
}
