//! The declared types of arguments, and the SQL values that arguments and claims are bound as.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Map, Value as Json};
use tidemark_protocol::{Failure, Value};

/// The maximum size of a call's arguments, as JSON.
pub const ARGUMENTS_BYTES_MAX: usize = 64 << 10;

/// The claims that statements can use, by their names without `$`. No value is NULL.
pub type Claims = BTreeMap<String, Value>;

/// The type of an argument or of a column.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueType {
    Text,
    Integer,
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
    /// Whether the value may be NULL. An optional argument may also be omitted.
    pub is_optional: bool,
}

const TYPES: [(&str, ValueType); 6] = [
    ("text", ValueType::Text),
    ("integer", ValueType::Integer),
    ("real", ValueType::Real),
    ("blob", ValueType::Blob),
    ("boolean", ValueType::Boolean),
    ("json", ValueType::Json),
];

impl TypedName {
    /// Reads a list such as `id text, due integer?`.
    pub(crate) fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        let mut all = Vec::<Self>::new();
        for item in text.split(',').filter(|_| !text.trim().is_empty()) {
            let [name, kind] = Vec::from_iter(item.split_whitespace())[..] else {
                return Err(format!(
                    "'{}' is not a name and a type, such as `id text`",
                    item.trim()
                ));
            };
            let plain = kind.strip_suffix('?').unwrap_or(kind);
            let Some(&(_, known)) = TYPES.iter().find(|it| it.0.eq_ignore_ascii_case(plain)) else {
                return Err(format!(
                    "'{kind}' is none of the types text, integer, real, blob, boolean and json"
                ));
            };
            crate::statements::check_name(name)?;
            if all.iter().any(|it| it.name == name) {
                return Err(format!("'{name}' is declared twice"));
            }
            all.push(Self {
                name: name.to_owned(),
                kind: known,
                is_optional: plain != kind,
            });
        }
        Ok(all)
    }

    fn value_of(&self, given: Json) -> Option<Value> {
        match (self.kind, given) {
            (_, Json::Null) if self.is_optional => Some(Value::Null),
            (ValueType::Json, json) => Some(Value::Text(json.to_string())),
            (ValueType::Text, Json::String(text)) => Some(Value::Text(text)),
            (ValueType::Integer, Json::Number(number)) => number.as_i64().map(Value::Integer),
            (ValueType::Real, Json::Number(number)) => number.as_f64().map(Value::Real),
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
        write!(
            f,
            "{} {kind}{}",
            self.name,
            if self.is_optional { "?" } else { "" }
        )
    }
}

/// Reads a call's arguments, and returns their values in the order of `declared`. An empty text has no arguments.
pub(crate) fn arguments(declared: &[TypedName], json: &[u8]) -> Result<Vec<Value>, Failure> {
    if json.len() > ARGUMENTS_BYTES_MAX {
        return Err(too_large());
    }
    let json = if json.is_empty() { b"{}" } else { json };
    let mut given: Map<String, Json> = serde_json::from_slice(json).map_err(|error| {
        Failure::bad_request(format!(
            "The arguments are not a valid JSON object: {error}"
        ))
    })?;
    let mut values = Vec::with_capacity(declared.len());
    for wanted in declared {
        let value = match given.remove(&wanted.name) {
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
        // Accept only integers: as floats, two users' numbers could round to the same value.
        Json::Number(number) => number.as_i64().map(Value::Integer),
        Json::String(text) => (!text.is_empty()).then(|| text.into()),
        Json::Array(_) | Json::Object(_) => Some(Value::Text(json.to_string())),
    }
}
