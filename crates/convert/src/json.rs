//! Converts JSON objects to SQL.
//!
//! Values that JSON lacks are written as in the API's exact JSON: `{"base64":"…"}` for bytes, and `{"real":"Infinity"}`. Other lists
//! and objects are stored as JSON text, and `true` and `false` as 1 and 0.

mod objects;

use std::collections::{HashMap, HashSet};

use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::value::RawValue;
use tidemark_protocol::{ValueRef, dump};

use self::objects::{Object, Objects};
use super::excerpt;
use super::number::Number;
use super::script::{Script, text as quote};
use super::table::{Affinity, COLUMNS_MAX, Column, Insert, Table, create};
use super::zeros::Zeros;

/// Writes the objects of `text` for a table, which is made if there is none. Returns how many there are.
pub(super) fn write(
    script: &mut Script,
    text: &str,
    name: &str,
    known: Option<&Table>,
    may_round: bool,
) -> anyhow::Result<u64> {
    let made;
    let table = match known {
        Some(table) => table,
        None if Objects::new(text, true).next()?.is_none() => {
            script.note(format!(
                "the table {name} is not made, because the file names no columns"
            ));
            return Ok(0);
        }
        None => {
            made = Table::new(name, infer_columns(text, may_round, script)?);
            create(script, name, &made.columns, 1)?;
            &made
        }
    };
    let stores_answers = |table: &Table| {
        table
            .column("success")
            .and(table.column("results").or(table.column("result")))
            .is_some()
    };
    let mut objects = Objects::new(text, !known.is_some_and(stores_answers));
    let mut insert = Insert::new(&table.name);
    let (mut names, mut columns): (Vec<String>, _) = (Vec::new(), Vec::new());
    let mut zeros = HashMap::<&str, Zeros>::new();
    while let Some(Object(pairs)) = objects.next()? {
        let line = objects.line;
        if !pairs.iter().map(|(name, _)| name).eq(&names) {
            names = pairs.iter().map(|(name, _)| name.clone()).collect();
            columns = columns_of(table, &names, script).with_context(|| format!("line {line}"))?;
        }
        // A column that an object lacks gets its default.
        for ((name, value), column) in pairs.iter().zip(&columns) {
            let Some(column) = column else { continue };
            let place = || format!("line {line}, \"{name}\"");
            let mut field = Field::read(value).with_context(place)?;
            // D1's responses encode a blob as an array of numbers.
            if objects.has_unwrapped_d1
                && column.affinity == Affinity::Blob
                && let Field::Nested(list) = field
                && let Ok(bytes) = serde_json::from_str(list)
            {
                field = Field::Bytes(bytes);
            }
            let is_padded = column.affinity != Affinity::Text
                && matches!(field, Field::Number(number) if !number.fits_real() && number.is_padded_real());
            if let Field::Text(text) = &field
                && column.affinity.is_numeric()
                && !may_round
                && let Some(number) = Number::parse(text)
                && let Some(loss) = zeros.entry(&column.name).or_default().loss(number)
            {
                bail!("{}: \"{}\" {loss}", place(), excerpt(text));
            }
            field
                .write(
                    column.affinity,
                    may_round || is_padded,
                    insert.value_for(column),
                )
                .with_context(place)?;
        }
        insert.end_row(script, line)?;
    }
    if objects.has_unwrapped_d1 {
        script.note("the file is the answer to a query: its \"results\" are the rows".to_owned());
    }
    Ok(insert.rows())
}

/// Returns the column for each name of an object, or `None` where the value is left out.
fn columns_of<'t>(
    table: &'t Table,
    names: &[String],
    script: &mut Script,
) -> anyhow::Result<Vec<Option<&'t Column>>> {
    let mut seen = HashSet::new();
    let column = |name: &String| {
        let column = table.writable_column(name, script)?;
        if column.is_some_and(|column| !seen.insert(&column.name)) {
            bail!("the object has two values for the column \"{name}\"");
        }
        Ok(column)
    };
    names.iter().map(column).collect()
}

/// What the values of a new column have in common.
struct ColumnStats {
    name: String,
    affinity: Option<Affinity>,
    /// The first number that would lose digits as a double, with its line.
    long: Option<String>,
}

/// Infers the columns of a new table, in the order of their first appearance.
fn infer_columns(text: &str, may_round: bool, script: &mut Script) -> anyhow::Result<Vec<Column>> {
    let mut surveys = Vec::new();
    let mut index_of = HashMap::new();
    let mut objects = Objects::new(text, true);
    let (mut count, mut nested) = (0_u64, None);
    while let Some(Object(pairs)) = objects.next()? {
        count += 1;
        for (name, value) in pairs {
            let index = *index_of
                .entry(name.to_ascii_lowercase())
                .or_insert(surveys.len());
            if index == COLUMNS_MAX {
                bail!(
                    "line {}: the objects have more names than a table can have columns",
                    objects.line
                );
            } else if index == surveys.len() {
                surveys.push(ColumnStats {
                    name,
                    affinity: None,
                    long: None,
                });
            }
            let survey = &mut surveys[index];
            let seen = match Field::read(value).ok() {
                None | Some(Field::Null) => continue,
                Some(Field::Number(number)) if number.is_whole() => Affinity::Integer,
                Some(Field::Number(number)) => {
                    if !may_round && !number.fits_real() && !number.is_padded_real() {
                        survey.long.get_or_insert_with(|| {
                            format!("{} on line {}", excerpt(number.text), objects.line)
                        });
                    }
                    Affinity::Real
                }
                Some(Field::Infinite(_)) => Affinity::Real,
                Some(Field::Text(_)) => Affinity::Text,
                Some(Field::Nested(_)) => {
                    nested.get_or_insert(index);
                    Affinity::Text
                }
                Some(Field::Bytes(_)) => Affinity::None,
            };
            // A column with mixed values gets no type, so that each value keeps its own.
            if *survey.affinity.get_or_insert(seen) != seen {
                survey.affinity = Some(Affinity::None);
            }
        }
    }
    if let Some(index) = nested.filter(|_| count == 1) {
        script.note(format!(
            "the file is one row, with \"{}\" as JSON text: if the rows are in there, save them as a list of objects",
            surveys[index].name
        ));
    }
    let column = |ColumnStats {
                      name,
                      affinity,
                      long,
                  }| {
        let Some(long) = long else {
            return Column::new(name, affinity.unwrap_or(Affinity::None));
        };
        script.note(format!("column {name} is text, because {long} has more digits than SQLite's numbers (--round-numbers)"));
        Column::new(name, Affinity::Text)
    };
    Ok(surveys.into_iter().map(column).collect())
}

/// A JSON value, classified by how it is stored in SQLite.
enum Field<'t> {
    Null,
    Number(Number<'t>),
    Infinite(f64),
    Text(String),
    /// A list or an object.
    Nested(&'t str),
    Bytes(Vec<u8>),
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Tagged {
    Base64(String),
    Real(String),
}

impl<'t> Field<'t> {
    fn read(value: &'t RawValue) -> anyhow::Result<Self> {
        let text = value.get();
        let number = |text| {
            Number::parse(text)
                .map(Self::Number)
                .context("this is no number")
        };
        Ok(match text.as_bytes()[0] {
            b'n' => Self::Null,
            b't' => number("1")?,
            b'f' => number("0")?,
            b'"' => Self::Text(serde_json::from_str(text)?),
            b'[' | b'{' => match serde_json::from_str(text) {
                Ok(Tagged::Base64(base64)) => Self::Bytes(STANDARD.decode(base64)?),
                Ok(Tagged::Real(real)) if matches!(&*real, "Infinity" | "-Infinity") => {
                    Self::Infinite(real.parse()?)
                }
                _ => Self::Nested(text),
            },
            // SQLite writes infinity like this.
            _ if matches!(text.trim_start_matches('-'), "1e999" | "9e999" | "9.0e+999") => {
                Self::Infinite(text.parse()?)
            }
            _ => number(text)?,
        })
    }

    fn write(&self, affinity: Affinity, may_round: bool, out: &mut Vec<u8>) -> anyhow::Result<()> {
        match self {
            Self::Null => out.extend_from_slice(b"NULL"),
            // Quote a number for a TEXT column, because SQLite's own conversion to text keeps only 15 digits.
            Self::Number(number) if affinity == Affinity::Text => quote(out, number.text),
            Self::Number(number) if affinity.is_numeric() || number.is_whole() => {
                number.write(affinity, may_round, out)?
            }
            Self::Number(number) => number.write(Affinity::Real, may_round, out)?,
            Self::Infinite(real) => dump::write_value(out, ValueRef::Real(*real)),
            Self::Text(text) => {
                match affinity.is_numeric().then(|| Number::parse(text)).flatten() {
                    Some(number) => number.write(affinity, may_round, out)?,
                    None => quote(out, text),
                }
            }
            Self::Nested(text) => quote(out, text),
            Self::Bytes(bytes) => dump::write_value(out, ValueRef::Blob(bytes)),
        }
        Ok(())
    }
}
