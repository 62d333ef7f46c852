//! The table that imported rows go to, which may have to be created.

use anyhow::bail;
use tidemark_protocol::convert::ColumnRow;
use tidemark_protocol::dump::quoted;

use super::script::Script;

/// The number of a new table's columns that are shown to the user, at most.
const COLUMNS_SHOWN: usize = 20;
/// SQLite's limit on the number of columns in a table.
pub(super) const COLUMNS_MAX: usize = 2000;

/// SQLite's type affinities, which decide how a column stores a text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Affinity {
    Integer,
    Real,
    Text,
    /// NUMERIC affinity for a type such as DATE: numeric text becomes a number, and other text is kept.
    Numeric,
    /// SQLite treats this as `Numeric`, but the import stores `true` as 1.
    Boolean,
    /// SQLite treats this as `Numeric`, but the type's name says that it is for numbers.
    Decimal,
    /// SQLite treats this as `None`, but the import stores hexadecimal digits of CSV as bytes.
    Blob,
    /// SQLite treats this as `None`, but the import stores cells of CSV as numbers.
    Numbers,
    /// Values are stored unchanged.
    None,
}

/// A column of the import's target table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) affinity: Affinity,
    /// Whether the column refuses NULL.
    pub(super) is_required: bool,
    pub(super) has_default: bool,
    pub(super) is_key: bool,
    pub(super) is_generated: bool,
    /// Whether `""` of CSV is an empty text although the column is numeric.
    pub(super) keeps_empty_texts: bool,
    /// Whether a word in quotes is a text although the column is numeric.
    pub(super) keeps_quoted_words: bool,
    /// The name as a quoted SQL identifier.
    quoted: String,
}

/// The schema of the import's target table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Table {
    pub(super) name: String,
    pub(super) columns: Vec<Column>,
    /// Whether the table has a foreign key to itself, so that a row may refer to a later one in the file.
    pub(super) refers_to_itself: bool,
    /// Whether the table is STRICT, so that its numeric columns hold no texts.
    pub is_strict: bool,
}

impl Affinity {
    /// Derives the affinity from a declared type, by SQLite's rules.
    pub(super) fn of(declared: &str) -> Self {
        let declared = declared.to_ascii_uppercase();
        let has = |words: &[&str]| words.iter().any(|word| declared.contains(word));
        if has(&["BOOL"]) {
            Self::Boolean
        } else if has(&["INT"]) {
            Self::Integer
        } else if has(&["CHAR", "CLOB", "TEXT"]) {
            Self::Text
        } else if has(&["BLOB", "BINARY", "BYTEA"]) {
            Self::Blob
        } else if declared.is_empty() || has(&["ANY"]) {
            Self::None
        } else if has(&["REAL", "FLOA", "DOUB"]) {
            Self::Real
        } else if has(&["NUMERIC", "NUMBER", "DEC", "MONEY"]) {
            Self::Decimal
        } else {
            Self::Numeric
        }
    }

    /// Whether the column turns texts that are numbers into numbers.
    pub(super) fn is_numeric(self) -> bool {
        !matches!(self, Self::Text | Self::Blob | Self::Numbers | Self::None)
    }

    /// Whether the import refuses non-numeric CSV cells for the column.
    pub(super) fn is_strict(self) -> bool {
        matches!(self, Self::Integer | Self::Real)
    }

    /// Whether the import reads some words of CSV, such as `true` or `inf`, as numbers for the column.
    pub(super) fn parses_number_words(self) -> bool {
        self.is_numeric() && self != Self::Numeric
    }

    /// How a new column is declared.
    pub(super) fn declaration(self) -> &'static str {
        match self {
            Self::Integer => " INTEGER",
            Self::Real => " REAL",
            Self::Text => " TEXT",
            Self::Numeric | Self::Decimal => " NUMERIC",
            Self::Blob => " BLOB",
            Self::Boolean => " BOOLEAN",
            Self::Numbers | Self::None => "",
        }
    }
}

impl Column {
    /// Describes a column without constraints.
    pub(super) fn new(name: String, affinity: Affinity) -> Self {
        Self {
            quoted: quoted(&name),
            name,
            affinity,
            is_required: false,
            has_default: false,
            is_key: false,
            is_generated: false,
            keeps_empty_texts: false,
            keeps_quoted_words: false,
        }
    }
}

impl Table {
    pub(super) fn new(name: &str, columns: Vec<Column>) -> Self {
        Self {
            name: name.to_owned(),
            columns,
            refers_to_itself: false,
            is_strict: false,
        }
    }

    /// The table that these rows describe. `None`: there is no such table.
    pub fn of(rows: Vec<ColumnRow>) -> Option<Self> {
        let first = rows.first()?;
        let column = |row: ColumnRow| Column {
            is_required: row.is_required == 1,
            has_default: row.has_default == 1,
            is_key: row.is_key == 1,
            is_generated: row.is_generated == 1,
            ..Column::new(row.name, Affinity::of(&row.declared))
        };
        Some(Self {
            name: first.table.clone(),
            refers_to_itself: first.refers_to_itself == 1,
            is_strict: false,
            columns: rows.into_iter().map(column).collect(),
        })
    }

    /// Finds a column by name, ignoring case. Falls back to the name with its white space normalised.
    pub(super) fn column(&self, name: &str) -> Option<&Column> {
        let find = |name: &str| {
            self.columns
                .iter()
                .find(|column| column.name.eq_ignore_ascii_case(name))
        };
        find(name).or_else(|| find(&tidy_name(name)))
    }

    /// Returns the column of this name, or `None` if it is a generated column. Fails if there is no such column.
    pub(super) fn writable_column(
        &self,
        name: &str,
        script: &mut Script,
    ) -> anyhow::Result<Option<&Column>> {
        let Some(column) = self.column(name) else {
            let names: Vec<_> = self.columns.iter().map(|column| &*column.name).collect();
            bail!(
                "table {} has no column \"{name}\"; it has {}",
                self.name,
                names.join(", ")
            );
        };
        if column.is_generated {
            script.note(format!(
                "column {} is generated, so its values in the file are left out",
                column.name
            ));
            return Ok(None);
        }
        Ok(Some(column))
    }
}

/// Removes the spaces around a name, and the line breaks where a spreadsheet wrapped it.
pub(super) fn tidy_name(name: &str) -> String {
    name.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Writes the CREATE TABLE statement, with `line` as its source line.
pub(super) fn create(
    script: &mut Script,
    table: &str,
    columns: &[Column],
    line: u64,
) -> anyhow::Result<()> {
    if columns.is_empty() {
        bail!("the file names no column for the new table {table}");
    }
    let shown = columns.iter().take(COLUMNS_SHOWN).map(|column| {
        let kind = column.affinity.declaration();
        format!("{}{}", column.name, kind.to_lowercase())
    });
    let mut shown: Vec<String> = shown.collect();
    if columns.len() > COLUMNS_SHOWN {
        shown.push(format!("{} more", columns.len() - COLUMNS_SHOWN));
    }
    script.note(format!(
        "the table {table} is new, with {}",
        shown.join(", ")
    ));
    let columns = columns
        .iter()
        .map(|column| quoted(&column.name) + column.affinity.declaration());
    let columns = columns.collect::<Vec<_>>().join(", ");
    let sql = format!("CREATE TABLE {} ({columns});", quoted(table));
    script.line(sql.as_bytes(), line)
}

/// Writes one INSERT statement for each row.
pub(super) struct Insert {
    start: String,
    names: Vec<u8>,
    values: Vec<u8>,
    rows: u64,
}

impl Insert {
    pub(super) fn new(table: &str) -> Self {
        Self {
            start: format!("INSERT INTO {} ", quoted(table)),
            names: Vec::new(),
            values: Vec::new(),
            rows: 0,
        }
    }

    /// Adds a column to the row, and returns where to write its value.
    pub(super) fn value_for(&mut self, column: &Column) -> &mut Vec<u8> {
        if !self.names.is_empty() {
            self.names.push(b',');
            self.values.push(b',');
        }
        self.names.extend_from_slice(column.quoted.as_bytes());
        &mut self.values
    }

    /// Writes the row, which came from this line of the file.
    pub(super) fn end_row(&mut self, script: &mut Script, line: u64) -> anyhow::Result<()> {
        let start = self.start.as_bytes();
        let statement = match self.names.is_empty() {
            true => [start, b"DEFAULT VALUES;"].concat(),
            false => [start, b"(", &self.names, b") VALUES(", &self.values, b");"].concat(),
        };
        self.names.clear();
        self.values.clear();
        self.rows += 1;
        script.line(&statement, line)
    }

    pub(super) fn rows(&self) -> u64 {
        self.rows
    }
}
