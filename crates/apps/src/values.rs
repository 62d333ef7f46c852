//! The declared types of arguments, and the SQL values that arguments and claims are bound as.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Map, Value as Json};
use tidemark_protocol::{Failure, Value, integers};

/// The maximum size of a call's arguments, as JSON.
pub const ARGUMENTS_BYTES_MAX: usize = 64 << 10;

/// The claims that statements can use, by their names without `$`. A value is NULL only if the claim is optional, or for a visitor.
pub type Claims = BTreeMap<String, Value>;

/// The type of an argument or of a column.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueType {
    Text,
    Integer,
    /// An integer that may exceed 2^53. Only its generated type differs.
    BigInt,
    Real,
    Blob,
    /// `true` or `false`, which is bound as 1 or 0.
    Boolean,
    /// Any JSON value. It is bound as its text.
    Json,
}

/// An argument or a column, as a definition declares it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TypedName {
    pub name: String,
    pub kind: ValueType,
    /// The only strings that are allowed. If there are none, any value of the type is.
    pub choices: Vec<String>,
    /// Whether the value is an array of the type. It is bound as its JSON text.
    pub is_list: bool,
    /// Whether the value may be NULL. An optional argument may also be omitted.
    pub is_optional: bool,
}

const TYPES: [(&str, ValueType); 7] = [
    ("text", ValueType::Text),
    ("integer", ValueType::Integer),
    ("bigint", ValueType::BigInt),
    ("real", ValueType::Real),
    ("blob", ValueType::Blob),
    ("boolean", ValueType::Boolean),
    ("json", ValueType::Json),
];

impl ValueType {
    pub fn is_integer(self) -> bool {
        matches!(self, Self::Integer | Self::BigInt)
    }
}

impl TypedName {
    /// Reads a list such as `id text, due integer?`.
    pub(crate) fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        Self::parse_each(text, |item| {
            let (name, kind) = item
                .split_once(char::is_whitespace)
                .ok_or_else(|| format!("'{item}' is not a name and a type, such as `id text`"))?;
            Self::parse(name, kind.trim())
        })
    }

    /// Reads a list of names without types, such as `org, role`. Each may have any value.
    pub(crate) fn parse_names(text: &str) -> Result<Vec<Self>, String> {
        Self::parse_each(text, |name| match name.contains(' ') {
            true => Err(format!(
                "'{name}' is more than a name: list only names here, without types"
            )),
            false => Self::parse(name, "json?"),
        })
    }

    fn parse_each(
        text: &str,
        parse: fn(&str) -> Result<Self, String>,
    ) -> Result<Vec<Self>, String> {
        let mut all = Vec::<Self>::new();
        for item in split_unquoted(text, ',') {
            let parsed = parse(item)?;
            if all.iter().any(|it| it.name == parsed.name) {
                return Err(format!("'{}' is declared twice", parsed.name));
            }
            all.push(parsed);
        }
        Ok(all)
    }

    fn parse(name: &str, written: &str) -> Result<Self, String> {
        crate::statements::check_name(name)?;
        let required = written.strip_suffix('?').unwrap_or(written);
        let element = required.strip_suffix("[]").unwrap_or(required);
        let inner = element
            .strip_prefix('(')
            .and_then(|it| it.strip_suffix(')'));
        let choices =
            split_unquoted(inner.unwrap_or(element), '|').map(|it| string(it).map(str::to_owned));
        let choices = choices.collect::<Option<Vec<_>>>().unwrap_or_default();
        let is_list = element != required;
        let kind = match TYPES.iter().find(|it| it.0.eq_ignore_ascii_case(element)) {
            Some((_, ValueType::Blob)) if is_list => {
                return Err(format!(
                    "'{name}' cannot be a list of blobs, because a list is bound as JSON"
                ));
            }
            Some((_, kind)) => *kind,
            None if !choices.is_empty() => ValueType::Text,
            None => {
                return Err(format!(
                    "`{written}` is none of the types text, integer, bigint, real, blob, boolean and json, no choice such as 'a'|'b', and no list such as text[]"
                ));
            }
        };
        Ok(Self {
            name: name.to_owned(),
            kind,
            choices,
            is_list,
            is_optional: required != written,
        })
    }

    /// Whether this argument takes every value that `other` does, under the same name.
    pub fn accepts(&self, other: &Self) -> bool {
        let has_all =
            !other.choices.is_empty() && other.choices.iter().all(|it| self.choices.contains(it));
        (&self.name, self.is_list) == (&other.name, other.is_list)
            && (self.kind == other.kind || (self.kind.is_integer() && other.kind.is_integer()))
            && (self.is_optional || !other.is_optional)
            && (self.choices.is_empty() || has_all)
    }

    fn value_of(&self, given: Json) -> Option<Value> {
        if given.is_null() && self.is_optional {
            return Some(Value::Null);
        }
        if !self.is_list {
            return self.element_of(given);
        }
        let fits = |it: &Json| self.element_of(it.clone()).is_some();
        given
            .as_array()?
            .iter()
            .all(fits)
            .then(|| Value::Text(given.to_string()))
    }

    fn element_of(&self, given: Json) -> Option<Value> {
        match (self.kind, given) {
            (ValueType::Json, json) => Some(Value::Text(json.to_string())),
            (ValueType::Text, Json::String(text)) => (self.choices.is_empty()
                || self.choices.contains(&text))
            .then_some(Value::Text(text)),
            (ValueType::Integer | ValueType::BigInt, Json::Number(number)) => {
                number.as_i64().map(Value::Integer)
            }
            (ValueType::Real, Json::Number(number)) => {
                let real = number.as_f64()?;
                let is_exact = number.is_f64() || format!("{real:.0}") == number.to_string();
                is_exact.then_some(Value::Real(real))
            }
            (ValueType::Boolean, Json::Bool(truth)) => Some(truth.into()),
            (ValueType::Blob, Json::Object(fields)) if fields.len() == 1 => {
                let text = fields.get("base64")?.as_str()?;
                BASE64_STANDARD.decode(text).ok().map(Value::Blob)
            }
            _ => None,
        }
    }
}

impl fmt::Display for TypedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = TYPES
            .iter()
            .find(|it| it.1 == self.kind)
            .map_or("", |it| it.0);
        let kind = match self.choices.join("'|'") {
            _ if self.choices.is_empty() => kind.to_owned(),
            choices if self.is_list => format!("('{choices}')"),
            choices => format!("'{choices}'"),
        };
        write!(
            f,
            "{} {kind}{}{}",
            self.name,
            if self.is_list { "[]" } else { "" },
            if self.is_optional { "?" } else { "" }
        )
    }
}

/// Splits a list at each `separator` outside single quotes, and trims the parts. A blank text has no parts.
pub(crate) fn split_unquoted(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let (mut is_quoted, is_blank) = (false, text.trim().is_empty());
    let parts = text.split(move |it| {
        is_quoted ^= it == '\'';
        it == separator && !is_quoted
    });
    parts.map(str::trim).filter(move |_| !is_blank)
}

/// Returns the content of a text such as `'open'`, which may have no further quote.
pub(crate) fn string(text: &str) -> Option<&str> {
    let inner = text.strip_prefix('\'')?.strip_suffix('\'');
    inner.filter(|it| !it.contains('\''))
}

/// Reads a call's arguments, and returns their values in the order of `declared`. An empty text has no arguments.
pub(crate) fn arguments(declared: &[TypedName], json: &[u8]) -> Result<Vec<Value>, Failure> {
    if json.len() > ARGUMENTS_BYTES_MAX {
        return Err(too_large());
    }
    let json = if json.is_empty() { b"{}" } else { json };
    let mut given: Map<String, Json> = integers::from_slice(json).map_err(|error| {
        Failure::bad_request(format!(
            "The arguments are not a valid JSON object: {error}"
        ))
    })?;
    let mut values = Vec::with_capacity(declared.len());
    for wanted in declared {
        let value = match given.remove(&wanted.name) {
            Some(json @ Json::String(_)) if !wanted.choices.is_empty() && !wanted.is_list => {
                wanted.value_of(json).ok_or("is none of these choices")
            }
            Some(json) => wanted.value_of(json).ok_or("has another type"),
            None => wanted
                .is_optional
                .then_some(Value::Null)
                .ok_or("is missing"),
        };
        values.push(
            value.map_err(|why| Failure::bad_request(format!("The argument `{wanted}` {why}")))?,
        );
    }
    match given.keys().next() {
        Some(name) => Err(Failure::bad_request(format!(
            "The statement has no argument {name:?}"
        ))),
        None => Ok(values),
    }
}

fn too_large() -> Failure {
    Failure::too_large(format!(
        "The arguments exceed the limit of {ARGUMENTS_BYTES_MAX} bytes"
    ))
}

/// Returns the value that a claim is bound as. Null and an empty text count as missing, because many users could share them.
pub(crate) fn claim(json: &Json) -> Option<Value> {
    match json {
        Json::Null => None,
        Json::Bool(truth) => Some((*truth).into()),
        _ if integers::may_be_rounded(json) => None,
        // Accept only integers: as floats, two users' numbers could round to the same value.
        Json::Number(number) => number.as_i64().map(Value::Integer),
        Json::String(text) => (!text.is_empty()).then(|| text.into()),
        Json::Array(_) | Json::Object(_) => Some(Value::Text(json.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claim_whose_digits_are_lost_is_not_bound() {
        let bound = |json| claim(&serde_json::from_str(json).expect("JSON"));
        let exact = "[9223372036854775807]";
        assert_eq!(bound(exact), Some(exact.into()));
        assert_eq!(bound(r#"{"orgs":[18446744073709551617]}"#), None);
    }
}
