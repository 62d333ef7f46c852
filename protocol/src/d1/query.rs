//! The body of `query` and `raw`: `{"sql", "params"?}` or `{"batch": [{"sql", "params"?}, …]}`.
//!
//! Parsed in one pass straight into [`Statement`]s; bounds are checked before anything is copied.
//! `docs/reference/values.md` says which SQL value a parameter becomes in each [`ValueForm`].

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

use crate::error::{Failure, FailureKind};
use crate::integers;
use crate::render::ValueForm;
use crate::value::{Statement, Value};

/// A parameter list longer than this is shrunk to fit.
const SHRINK_ABOVE: usize = 64;

/// The limits of one query. SQL length is limited elsewhere: by the body's size, and per statement by the engine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueryBounds {
    /// The most statements in a batch.
    pub statements_max: usize,
    /// The most parameters of one statement.
    pub params_max: usize,
    /// The most parameters of all statements together. Each takes as little as 2 bytes in a body, but 32 in memory.
    pub values_max: usize,
}

impl Default for QueryBounds {
    fn default() -> Self {
        // SQLite's own defaults. D1's stricter limits are an option of the engine.
        Self {
            statements_max: 10_000,
            params_max: 32_766,
            // This many values take up to 160 MiB, which leaves a 512 MiB node room for the body, SQLite and the transaction.
            values_max: 4 << 20,
        }
    }
}

/// The reason why a body is not a query.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BadQuery {
    /// Not JSON, or of the wrong shape.
    #[error("The request is malformed: {reason}")]
    Malformed {
        /// The parser's error message.
        reason: String,
    },
    /// Neither `sql` nor `batch`.
    #[error("Invalid property: sql => Required | Invalid property: batch => Required")]
    Neither,
    /// Both `sql` and `batch`.
    #[error(
        "Invalid property: sql => Not allowed with batch | Invalid property: batch => Not allowed with sql"
    )]
    Both,
    /// An element of the batch without SQL.
    #[error("Invalid property: batch[{statement}].sql => Required")]
    NoSql {
        /// Index in the batch.
        statement: usize,
    },
    /// A parameter has an invalid value.
    #[error("Invalid property: {place} => {reason}")]
    Parameter {
        /// The parameter's location in the body.
        place: ParamLocation,
        /// The reason why the value is invalid.
        reason: String,
    },
    /// A parameter is an integer that no SQL value holds.
    #[error("Invalid property: params => {0}")]
    LongInteger(String),
    /// The batch has too many statements.
    #[error("the batch has more than {max} statements")]
    TooManyStatements {
        /// The limit.
        max: usize,
    },
    /// A statement has too many parameters.
    #[error("{place} exceeds the limit of {max} parameters")]
    TooManyParameters {
        /// The first parameter over the limit.
        place: ParamLocation,
        /// The limit.
        max: usize,
    },
    /// The statements together have too many parameters.
    #[error(
        "the batch exceeds the limit of {max} parameters at {place}: split it into several requests"
    )]
    TooManyValues {
        /// The first parameter over the limit.
        place: ParamLocation,
        /// The limit.
        max: usize,
    },
    /// An empty batch.
    #[error("No SQL statements detected.")]
    NoStatements,
}

impl From<BadQuery> for Failure {
    fn from(bad: BadQuery) -> Self {
        let kind = match bad {
            BadQuery::Malformed { .. }
            | BadQuery::Neither
            | BadQuery::Both
            | BadQuery::NoSql { .. }
            | BadQuery::LongInteger(_)
            | BadQuery::Parameter { .. } => FailureKind::BadRequest,
            BadQuery::NoStatements => FailureKind::Sql,
            BadQuery::TooManyStatements { .. }
            | BadQuery::TooManyParameters { .. }
            | BadQuery::TooManyValues { .. } => FailureKind::TooLarge,
        };
        Failure::new(kind, bad.to_string())
    }
}

/// The location of a parameter in a request body.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ParamLocation {
    /// The statement's index, if the body is a batch.
    pub statement: Option<usize>,
    /// Index among the parameters.
    pub parameter: usize,
}

impl fmt::Display for ParamLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(statement) = self.statement {
            write!(f, "batch[{statement}].")?;
        }
        write!(f, "params[{}]", self.parameter)
    }
}

/// Reads the body of `query` or `raw`. At least one statement is returned.
pub fn parse_query(
    body: &[u8],
    form: ValueForm,
    bounds: &QueryBounds,
) -> Result<Vec<Statement>, BadQuery> {
    let Body { single, batch } = Context::parse(form, bounds, body, |context, from| {
        from.deserialize_map(BodyVisitor(context))
    })?;
    match (single.sql, batch) {
        (Some(sql), None) => Ok(vec![Statement {
            sql,
            params: single.params,
        }]),
        (None, Some(batch)) if batch.is_empty() => Err(BadQuery::NoStatements),
        (None, Some(batch)) => Ok(batch),
        (None, None) => Err(BadQuery::Neither),
        (Some(_), Some(_)) => Err(BadQuery::Both),
    }
}

/// Reads the parameters of one statement from a JSON array.
pub fn parse_params(
    array: &[u8],
    form: ValueForm,
    bounds: &QueryBounds,
) -> Result<Vec<Value>, BadQuery> {
    Context::parse(form, bounds, array, |context, from| {
        from.deserialize_any(ParamsVisitor(context))
    })
}

type Json<'b> = serde_json::Deserializer<serde_json::de::SliceRead<'b>>;

/// The parser state shared by all serde visitors.
pub(super) struct Context {
    form: ValueForm,
    bounds: QueryBounds,
    /// The current statement's index in the batch.
    statement: Option<usize>,
    /// Parameters read so far, of all statements.
    values: usize,
    /// Whether the sender is a Worker's binding, which has only doubles for numbers.
    pub(super) is_binding: bool,
    /// Whether a parameter is so large that the parser may have rounded an integer to get it.
    has_large_real: bool,
    /// The validation error that aborted parsing, if any.
    refusal: Option<BadQuery>,
}

impl Context {
    /// Parses `body` with `read`, and rejects trailing input.
    pub(super) fn parse<'b, T>(
        form: ValueForm,
        bounds: &QueryBounds,
        body: &'b [u8],
        read: impl FnOnce(&mut Context, &mut Json<'b>) -> Result<T, serde_json::Error>,
    ) -> Result<T, BadQuery> {
        let mut context = Context {
            form,
            bounds: *bounds,
            statement: None,
            values: 0,
            is_binding: false,
            has_large_real: false,
            refusal: None,
        };
        let mut from = serde_json::Deserializer::from_slice(body);
        let parsed = read(&mut context, &mut from).and_then(|parsed| {
            from.end()?;
            if context.has_large_real
                && let Some(integer) = integers::first_rounded(body)
            {
                return Err(context.refuse(BadQuery::LongInteger(integers::too_long(integer))));
            }
            Ok(parsed)
        });
        parsed.map_err(|error| {
            context.refusal.unwrap_or_else(|| BadQuery::Malformed {
                reason: error.to_string(),
            })
        })
    }

    pub(super) fn refuse<E: Error>(&mut self, refusal: BadQuery) -> E {
        self.refusal = Some(refusal);
        E::custom("refused")
    }
}

#[derive(Default)]
struct Body {
    single: RawStatement,
    batch: Option<Vec<Statement>>,
}

/// A statement whose SQL may be missing.
#[derive(Default)]
pub(super) struct RawStatement {
    pub(super) sql: Option<String>,
    pub(super) params: Vec<Value>,
}

#[derive(Deserialize)]
#[serde(field_identifier, rename_all = "lowercase")]
enum Key {
    Sql,
    Params,
    Batch,
    #[serde(other)]
    Other,
}

/// Gives the next value to a visitor, whatever its type is.
struct AnyValue<V>(V);

impl<'de, V: Visitor<'de>> DeserializeSeed<'de> for AnyValue<V> {
    type Value = V::Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<V::Value, D::Error> {
        from.deserialize_any(self.0)
    }
}

struct BodyVisitor<'c>(&'c mut Context);

impl<'de> Visitor<'de> for BodyVisitor<'_> {
    type Value = Body;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with sql or batch")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Body, A::Error> {
        let mut body = Body::default();
        while let Some(key) = map.next_key()? {
            match key {
                Key::Sql => body.single.sql = map.next_value_seed(AnyValue(SqlVisitor))?,
                Key::Params => {
                    body.single.params = map.next_value_seed(AnyValue(ParamsVisitor(self.0)))?
                }
                Key::Batch => body.batch = map.next_value_seed(AnyValue(BatchVisitor(self.0)))?,
                Key::Other => {
                    map.next_value::<IgnoredAny>()?;
                }
            }
        }
        Ok(body)
    }
}

pub(super) struct BatchVisitor<'c>(pub(super) &'c mut Context);

impl<'de> Visitor<'de> for BatchVisitor<'_> {
    type Value = Option<Vec<Statement>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("batch to be an array of statements")
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        let context = self.0;
        let mut statements = Vec::new();
        loop {
            let statement = statements.len();
            context.statement = Some(statement);
            match seq.next_element_seed(StatementSeed(context))? {
                None => break,
                Some(_) if statement == context.bounds.statements_max => {
                    let max = statement;
                    return Err(context.refuse(BadQuery::TooManyStatements { max }));
                }
                Some(RawStatement {
                    sql: Some(sql),
                    params,
                }) => {
                    statements.push(Statement { sql, params });
                }
                Some(RawStatement { sql: None, .. }) => {
                    return Err(context.refuse(BadQuery::NoSql { statement }));
                }
            }
        }
        context.statement = None;
        Ok(Some(statements))
    }
}

pub(super) struct StatementSeed<'c>(pub(super) &'c mut Context);

impl<'de> DeserializeSeed<'de> for StatementSeed<'_> {
    type Value = RawStatement;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<RawStatement, D::Error> {
        from.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for StatementSeed<'_> {
    type Value = RawStatement;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with sql")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<RawStatement, A::Error> {
        let mut statement = RawStatement::default();
        while let Some(key) = map.next_key()? {
            match key {
                Key::Sql => statement.sql = map.next_value_seed(AnyValue(SqlVisitor))?,
                Key::Params => {
                    statement.params = map.next_value_seed(AnyValue(ParamsVisitor(self.0)))?
                }
                Key::Batch | Key::Other => {
                    map.next_value::<IgnoredAny>()?;
                }
            }
        }
        Ok(statement)
    }
}

struct SqlVisitor;

impl<'de> Visitor<'de> for SqlVisitor {
    type Value = Option<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("sql to be a string")
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Some(text.to_owned()))
    }
}

struct ParamsVisitor<'c>(&'c mut Context);

impl<'de> Visitor<'de> for ParamsVisitor<'_> {
    type Value = Vec<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("params to be an array")
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(Vec::new())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        let context = self.0;
        let mut values = Vec::new();
        loop {
            let place = ParamLocation {
                statement: context.statement,
                parameter: values.len(),
            };
            let Some(value) = seq.next_element_seed(AnyValue(ParamVisitor { context, place }))?
            else {
                if values.len() > SHRINK_ABOVE {
                    values.shrink_to_fit();
                }
                return Ok(values);
            };
            let max = context.bounds.params_max;
            if values.len() == max {
                return Err(context.refuse(BadQuery::TooManyParameters { place, max }));
            }
            let max = context.bounds.values_max;
            if context.values == max {
                return Err(context.refuse(BadQuery::TooManyValues { place, max }));
            }
            context.values += 1;
            values.push(value);
        }
    }
}

struct ParamVisitor<'c> {
    context: &'c mut Context,
    place: ParamLocation,
}

impl ParamVisitor<'_> {
    fn refuse<E: Error>(self, reason: impl Into<String>) -> E {
        let Self { context, place } = self;
        context.refuse(BadQuery::Parameter {
            place,
            reason: reason.into(),
        })
    }

    fn is_exact(&self) -> bool {
        self.context.form == ValueForm::Exact
    }
}

impl<'de> Visitor<'de> for ParamVisitor<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to be a value", self.place)
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        self.visit_i64(i64::from(value))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        if self.is_exact() {
            return Ok(Value::Integer(value));
        }
        if self.context.is_binding && value.unsigned_abs() > integers::SAFE_MAX {
            return Err(self.refuse(format!(
                "{value} is beyond 2^53, so JavaScript may have rounded it: bind it as a string"
            )));
        }
        Ok(integers::real_if_small(value))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        match i64::try_from(value) {
            Ok(integer) => self.visit_i64(integer),
            Err(_) => Err(self.refuse(integers::too_long(&value.to_string()))),
        }
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        self.context.has_large_real |= integers::exceeds_integers(value);
        Ok(Value::Real(value))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        Ok(Value::Text(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
        let mut blob = Vec::new();
        loop {
            match seq.next_element_seed(AnyValue(ByteVisitor)) {
                Ok(Some(Some(byte))) => blob.push(byte),
                Ok(Some(None)) => {
                    let at = blob.len();
                    return Err(self.refuse(format!("Byte {at} is not an integer from 0 to 255")));
                }
                Ok(None) => return Ok(Value::Blob(blob)),
                Err(error) => return Err(error),
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        if !self.is_exact() {
            return Err(self.refuse("An object is not a value"));
        }
        let value = match map.next_entry::<Tag, String>() {
            Ok(Some((Tag::Base64, text))) => STANDARD.decode(text).ok().map(Value::Blob),
            Ok(Some((Tag::Real, text))) => match text.as_str() {
                "Infinity" => Some(Value::Real(f64::INFINITY)),
                "-Infinity" => Some(Value::Real(f64::NEG_INFINITY)),
                _ => None,
            },
            // Report any error here as an invalid tag. Broken JSON is refused either way.
            Ok(None) | Err(_) => None,
        };
        match value {
            Some(value) if map.next_key::<IgnoredAny>()?.is_none() => Ok(value),
            _ => Err(self.refuse(
                r#"Expected {"base64":"<text>"}, {"real":"Infinity"} or {"real":"-Infinity"}"#,
            )),
        }
    }
}

#[derive(Deserialize)]
#[serde(field_identifier, rename_all = "lowercase")]
enum Tag {
    Base64,
    Real,
}

/// One element of an array that stands for a blob; `None` if it cannot be a byte.
struct ByteVisitor;

impl<'de> Visitor<'de> for ByteVisitor {
    type Value = Option<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a byte")
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Self::Value, E> {
        Ok(u8::try_from(value).ok())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Self::Value, E> {
        Ok(u8::try_from(value).ok())
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        while seq.next_element::<IgnoredAny>()?.is_some() {}
        Ok(None)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        Ok(None)
    }
}
