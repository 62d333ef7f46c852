//! Converts JSON objects to SQL. They may be in a list, or follow each other, usually one a line.
//!
//! Values that JSON lacks are written as in exact answers: `{"base64":"…"}` for bytes, and `{"real":"Infinity"}`. Other lists and
//! objects are stored as JSON text, and `true` and `false` as 1 and 0.

use std::collections::HashMap;
use std::fmt;

use anyhow::{Context as _, anyhow, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use tidemark_protocol::{ValueRef, dump};

use super::script::{Script, text as quote};
use super::table::{Affinity, Column, Table, check_names, create, insert};

/// Writes the objects of `text` for a table, which is made if there is none. Returns how many there are.
pub(super) fn write(
    script: &mut Script,
    text: &str,
    name: &str,
    known: Option<&Table>,
) -> anyhow::Result<u64> {
    if known.is_none() {
        create(script, name, &columns(text)?, 1)?;
    }
    let table = known.map_or(name, |table| &table.name);
    // A column that an object lacks gets its default.
    let mut names: Vec<String> = Vec::new();
    let mut before = Vec::new();
    let mut line = Vec::new();
    let mut count = 0;
    let mut objects = Objects::new(text);
    while let Some(object) = objects.next()? {
        let at = objects.line;
        let is_same = object.0.iter().map(|(name, _)| name).eq(&names);
        if !is_same || count == 0 {
            names = object.0.iter().map(|(name, _)| name.clone()).collect();
            let checked = check_names(&names)
                .and_then(|()| known.map(|table| table.named(&names)).transpose());
            checked.with_context(|| format!("line {at}"))?;
            before = insert(table, names.iter().map(String::as_str));
        }
        line.clear();
        line.extend_from_slice(&before);
        for (index, (name, value)) in object.0.iter().enumerate() {
            if index > 0 {
                line.push(b',');
            }
            let written = Field::read(value).map(|cell| cell.write(&mut line));
            written.with_context(|| format!("line {at}, \"{name}\""))?;
        }
        line.extend_from_slice(b");");
        script.line(&line, at)?;
        count += 1;
    }
    Ok(count)
}

/// Infers the columns of a new table, in the order of their first appearance.
fn columns(text: &str) -> anyhow::Result<Vec<Column>> {
    let mut columns: Vec<Column> = Vec::new();
    let mut index_of: HashMap<String, usize> = HashMap::new();
    let mut types: Vec<Option<Affinity>> = Vec::new();
    let mut objects = Objects::new(text);
    while let Some(object) = objects.next()? {
        for (name, value) in object.0 {
            let index = *index_of.entry(name).or_insert_with_key(|name| {
                columns.push(Column {
                    name: name.clone(),
                    affinity: Affinity::None,
                    is_required: false,
                });
                types.push(None);
                columns.len() - 1
            });
            let seen = match Field::read(&value).ok() {
                None | Some(Field::Null) => continue,
                Some(Field::Integer(_)) => Affinity::Integer,
                Some(Field::Real(_)) => Affinity::Real,
                Some(Field::Text(_)) => Affinity::Text,
                Some(Field::Bytes(_)) => Affinity::None,
            };
            // A column with mixed values gets no type, so that each value keeps its own.
            let known = types[index].get_or_insert(seen);
            if *known != seen {
                *known = Affinity::None;
            }
        }
    }
    if columns.is_empty() {
        bail!("there is no object with a name in it");
    }
    for (column, seen) in columns.iter_mut().zip(types) {
        column.affinity = seen.unwrap_or(Affinity::None);
    }
    Ok(columns)
}

/// One object after another.
struct Objects<'t> {
    text: &'t str,
    at: usize,
    /// Lines are counted up to here.
    counted: usize,
    /// Where the last object begins.
    line: u64,
    is_list: bool,
}

impl<'t> Objects<'t> {
    fn new(text: &'t str) -> Self {
        let blank = text.len() - text.trim_start().len();
        let is_list = text[blank..].starts_with('[');
        Self {
            text,
            at: blank + usize::from(is_list),
            counted: 0,
            line: 1,
            is_list,
        }
    }

    fn next(&mut self) -> anyhow::Result<Option<Object>> {
        let rest = self.text[self.at..]
            .trim_start_matches(|c: char| c.is_whitespace() || (self.is_list && c == ','));
        self.at = self.text.len() - rest.len();
        self.line += self.text[self.counted..self.at].matches('\n').count() as u64;
        self.counted = self.at;
        if self.is_list && rest.starts_with(']') {
            if let Some(more) = rest[1..].split_whitespace().next() {
                bail!(
                    "line {}: \"{}\" behind the end of the list",
                    self.line,
                    shown(more)
                );
            }
            return Ok(None);
        }
        if rest.is_empty() {
            if self.is_list {
                bail!("line {}: the list has no end", self.line);
            }
            return Ok(None);
        }
        let mut objects = serde_json::Deserializer::from_str(rest).into_iter::<Object>();
        let object = objects.next().expect("there is text");
        let object = object.map_err(|error| {
            // The parser counts lines from the start of this object.
            let line = self.line + error.line() as u64 - 1;
            let text = error.to_string();
            let text = text.split(" at line ").next().unwrap_or(&text).to_owned();
            anyhow!("line {line}, column {}: {text}", error.column())
        })?;
        self.at += objects.byte_offset();
        Ok(Some(object))
    }
}

/// An object with its names in order, and its values as they are written.
struct Object(Vec<(String, Box<RawValue>)>);

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Pairs;

        impl<'de> Visitor<'de> for Pairs {
            type Value = Object;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object, which is a row")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Object, A::Error> {
                let mut pairs = Vec::new();
                while let Some(pair) = map.next_entry()? {
                    pairs.push(pair);
                }
                Ok(Object(pairs))
            }
        }

        deserializer.deserialize_map(Pairs)
    }
}

/// What SQLite makes of a value.
enum Field {
    Null,
    Integer(i64),
    Real(f64),
    Text(String),
    Bytes(Vec<u8>),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Tagged {
    base64: Option<String>,
    real: Option<String>,
}

impl Field {
    fn read(value: &RawValue) -> anyhow::Result<Self> {
        let text = value.get();
        Ok(match text.as_bytes()[0] {
            b'n' => Self::Null,
            b't' => Self::Integer(1),
            b'f' => Self::Integer(0),
            b'"' => Self::Text(serde_json::from_str(text)?),
            b'[' => Self::Text(text.to_owned()),
            b'{' => match serde_json::from_str(text) {
                Ok(Tagged {
                    base64: Some(base64),
                    real: None,
                }) => Self::Bytes(STANDARD.decode(base64)?),
                Ok(Tagged {
                    base64: None,
                    real: Some(real),
                }) if real == "Infinity" => Self::Real(f64::INFINITY),
                Ok(Tagged {
                    base64: None,
                    real: Some(real),
                }) if real == "-Infinity" => Self::Real(f64::NEG_INFINITY),
                _ => Self::Text(text.to_owned()),
            },
            _ if text.contains(['.', 'e', 'E']) => Self::Real(text.parse()?),
            _ => match text.parse() {
                Ok(integer) => Self::Integer(integer),
                Err(_) => bail!(
                    "{} does not fit into 64 bits: write it as text",
                    shown(text)
                ),
            },
        })
    }

    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Null => out.extend_from_slice(b"NULL"),
            Self::Integer(integer) => dump::write_value(out, ValueRef::Integer(*integer)),
            Self::Real(real) => dump::write_value(out, ValueRef::Real(*real)),
            Self::Text(text) => quote(out, text),
            Self::Bytes(bytes) => dump::write_value(out, ValueRef::Blob(bytes)),
        }
    }
}

fn shown(text: &str) -> String {
    text.chars().take(40).collect()
}
