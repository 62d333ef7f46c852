//! Finds the objects of a JSON text that are rows. They may be in a list, or follow each other, usually one a line.

use std::fmt;

use anyhow::{anyhow, bail};
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::excerpt;

/// How many levels of response envelopes are unwrapped. Cloudflare's API has the rows in `results` of each `result`.
const ANSWERS_NESTED_MAX: usize = 2;

/// Iterates over the row objects in a JSON text.
pub(super) struct Objects<'t> {
    text: &'t str,
    /// A stack with the unread part of the text, and of each D1 response that is being unwrapped.
    open: Vec<Part<'t>>,
    /// Whether a D1 response object is unwrapped into its rows, instead of being one row.
    unwraps_d1: bool,
    pub(super) has_unwrapped_d1: bool,
    /// The byte offset up to which lines have been counted.
    counted: usize,
    /// The line on which the last object begins.
    pub(super) line: u64,
}

struct Part<'t> {
    rest: &'t str,
    is_list: bool,
}

impl<'t> Part<'t> {
    fn new(text: &'t str) -> Self {
        let inside = text.trim_start().strip_prefix('[');
        Self {
            rest: inside.unwrap_or(text),
            is_list: inside.is_some(),
        }
    }
}

impl<'t> Objects<'t> {
    pub(super) fn new(text: &'t str, unwraps_d1: bool) -> Self {
        Self {
            text,
            open: vec![Part::new(text)],
            unwraps_d1,
            has_unwrapped_d1: false,
            counted: 0,
            line: 1,
        }
    }

    pub(super) fn next(&mut self) -> anyhow::Result<Option<Object<'t>>> {
        while let Some(Part { rest, is_list }) = self.open.pop() {
            let rest = rest.trim_start_matches(|c: char| {
                c.is_whitespace() || c == '\u{feff}' || (is_list && c == ',')
            });
            let at = rest.as_ptr().addr() - self.text.as_ptr().addr();
            self.line += self.text[self.counted..at].matches('\n').count() as u64;
            self.counted = at;
            let line = self.line;
            match rest
                .strip_prefix(']')
                .filter(|_| is_list)
                .map(str::trim_start)
            {
                Some("") => continue,
                // Accept several arrays in a row, as a paginating program writes them.
                Some(more) if more.starts_with('[') => {
                    self.open.push(Part::new(more));
                    continue;
                }
                Some(more) => bail!(
                    "line {line}: \"{}\" behind the end of the list",
                    excerpt(more.trim_end())
                ),
                None if !rest.is_empty() => {}
                None if is_list => bail!("line {line}: the list has no end"),
                None => continue,
            }
            let mut objects = serde_json::Deserializer::from_str(rest).into_iter::<Object<'t>>();
            let object = objects.next().expect("there is text");
            let object = object.map_err(|error| self.explain(&error))?;
            self.open.push(Part {
                rest: &rest[objects.byte_offset()..],
                is_list,
            });
            let may_open = self.unwraps_d1 && self.open.len() <= ANSWERS_NESTED_MAX;
            let Some(rows) = object.d1_result_rows().filter(|_| may_open) else {
                return Ok(Some(object));
            };
            self.has_unwrapped_d1 = true;
            self.open.push(Part::new(rows));
        }
        Ok(None)
    }

    /// Adds the line and column to a parse error, and a hint for non-JSON syntax such as `NaN` or `None`.
    fn explain(&self, error: &serde_json::Error) -> anyhow::Error {
        // The parser counts from the start of this object.
        let (before, rest) = self.text.split_at(self.counted);
        let below = error.line().saturating_sub(1);
        let indent = before
            .rsplit('\n')
            .next()
            .filter(|_| below == 0)
            .map_or(0, str::len);
        let found = rest
            .split('\n')
            .nth(below)
            .and_then(|line| line.get(error.column().saturating_sub(1)..));
        let causes = [
            ("NaN", "NaN is no JSON: write null"),
            (
                "Infinity",
                "Infinity is no JSON: write null, or {\"real\":\"Infinity\"}",
            ),
            ("None", "None is no JSON: write null"),
            ("True", "True is no JSON: write true"),
            ("False", "False is no JSON: write false"),
            ("'", "JSON needs double quotes"),
            ("“", "JSON needs straight quotes"),
            ("/", "JSON has no comments"),
            ("```", "a code fence is no JSON: remove it"),
        ];
        let cause = causes.iter().find(|(word, _)| {
            error.is_syntax() && found.is_some_and(|found| found.starts_with(word))
        });
        let text = error.to_string();
        let text = text.split(" at line ").next().unwrap_or(&text);
        let text = cause.map_or(text, |(_, cause)| cause);
        anyhow!(
            "line {}, column {}: {text}",
            self.line + below as u64,
            indent + error.column()
        )
    }
}

/// An object with its names in order, and its values as they are written.
pub(super) struct Object<'t>(pub(super) Vec<(String, &'t RawValue)>);

impl<'t> Object<'t> {
    /// Returns the list in an answer of `wrangler d1 execute --json`, of our shell, or of D1's API.
    fn d1_result_rows(&self) -> Option<&'t str> {
        let get = |name: &str| {
            self.0
                .iter()
                .find(|(key, _)| key == name)
                .map(|(_, value)| value.get())
        };
        get("success").filter(|success| *success == "true")?;
        let names = [
            "success", "results", "meta", "bookmark", "result", "errors", "messages",
        ];
        let rows = get("results").or_else(|| get("errors").and(get("result")))?;
        let has_objects = rows.strip_prefix('[')?.trim_start().starts_with(['{', ']']);
        (has_objects && self.0.iter().all(|(name, _)| names.contains(&&**name))).then_some(rows)
    }
}

impl<'de> Deserialize<'de> for Object<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Pairs;

        impl<'de> Visitor<'de> for Pairs {
            type Value = Object<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object, which is a row")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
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
