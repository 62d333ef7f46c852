//! The table that imported rows go to, which may have to be created.

use std::collections::HashSet;

use anyhow::bail;
use tidemark_protocol::convert::ColumnRow;
use tidemark_protocol::dump::quoted;

use super::script::Script;

/// The number of a new table's columns that are shown to the user, at most.
const COLUMNS_SHOWN: usize = 20;

/// SQLite's type affinities, which decide how a column stores a text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Affinity {
    Integer,
    Real,
    Text,
    /// Texts that are numbers become numbers, as in a column of dates.
    Numeric,
    /// SQLite treats this as `Numeric`, but the import stores `true` as 1.
    Boolean,
    /// Values are stored unchanged.
    None,
}

/// A column that rows go to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) affinity: Affinity,
    /// Whether the column refuses NULL, rather than turning it into the next rowid.
    pub(super) is_required: bool,
}

/// A table that is there.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Table {
    pub(super) name: String,
    pub(super) columns: Vec<Column>,
}

impl Affinity {
    /// Derives the affinity from a declared type, by SQLite's rules.
    fn of(declared: &str) -> Self {
        let declared = declared.to_ascii_uppercase();
        let has = |words: &[&str]| words.iter().any(|word| declared.contains(word));
        if has(&["BOOL"]) {
            Self::Boolean
        } else if has(&["INT"]) {
            Self::Integer
        } else if has(&["CHAR", "CLOB", "TEXT"]) {
            Self::Text
        } else if declared.is_empty() || has(&["BLOB", "ANY"]) {
            Self::None
        } else if has(&["REAL", "FLOA", "DOUB"]) {
            Self::Real
        } else {
            Self::Numeric
        }
    }

    /// How a new column is declared.
    pub(super) fn declaration(self) -> &'static str {
        match self {
            Self::Integer => " INTEGER",
            Self::Real => " REAL",
            Self::Text => " TEXT",
            Self::Numeric => " NUMERIC",
            Self::Boolean => " BOOLEAN",
            Self::None => "",
        }
    }
}

impl Table {
    /// The table that these rows describe. `None`: there is no such table.
    pub(crate) fn of(rows: Vec<ColumnRow>) -> Option<Self> {
        let name = rows.first()?.0.clone();
        let columns = rows
            .into_iter()
            .map(|(_, name, declared, required)| Column {
                name,
                affinity: Affinity::of(&declared),
                is_required: required == 1,
            });
        let columns = columns.collect();
        Some(Self { name, columns })
    }

    /// The columns that a header names, in its order.
    pub(super) fn named(&self, header: &[String]) -> anyhow::Result<Vec<Column>> {
        let mut columns = Vec::new();
        for name in header {
            let known = self
                .columns
                .iter()
                .find(|column| column.name.eq_ignore_ascii_case(name));
            let Some(column) = known else {
                let names: Vec<_> = self.columns.iter().map(|column| &*column.name).collect();
                bail!(
                    "table {} has no column \"{name}\"; it has {}",
                    self.name,
                    names.join(", ")
                );
            };
            columns.push(column.clone());
        }
        Ok(columns)
    }
}

/// Refuses names that no table could have.
pub(super) fn check_names(names: &[String]) -> anyhow::Result<()> {
    let mut seen = HashSet::new();
    for (index, name) in names.iter().enumerate() {
        if name.is_empty() {
            bail!("column {} of the header has no name", index + 1);
        }
        if !seen.insert(name.to_lowercase()) {
            bail!("the header has two columns named \"{name}\"");
        }
    }
    Ok(())
}

/// Writes the CREATE TABLE statement, with `line` as its source line.
pub(super) fn create(
    script: &mut Script,
    table: &str,
    columns: &[Column],
    line: u64,
) -> anyhow::Result<()> {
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

/// Returns the start of each row's INSERT statement.
pub(super) fn insert<'c>(table: &str, columns: impl Iterator<Item = &'c str>) -> Vec<u8> {
    let columns = columns.map(quoted).collect::<Vec<_>>().join(",");
    format!("INSERT INTO {} ({columns}) VALUES(", quoted(table)).into_bytes()
}
