//! Bounded deserializers for the parts of a request that could take many times their size in memory.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value as Json;
use tidemark_protocol::d1::QueryBounds;

use super::{Request, Step};

/// Parsing stops at this many statements. This exceeds the real limit, so that most errors can give the exact count.
const STATEMENTS_READ_MAX: usize = 100_000;
/// The prefix of the error message for too many statements.
const TOO_MANY: &str = "the request has more than";

/// Returns whether parsing stopped because the request has too many statements.
pub(crate) fn is_too_large(error: &serde_json::Error) -> bool {
    error.is_data() && error.to_string().starts_with(TOO_MANY)
}

pub(super) fn requests<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Request>, D::Error> {
    from.deserialize_seq(Statements(|request| {
        if let Request::Batch { batch } = request {
            batch.steps.len().max(1)
        } else {
            1
        }
    }))
}

pub(super) fn steps<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Step>, D::Error> {
    from.deserialize_seq(Statements(|_| 1))
}

/// Deserializes a list with a limit on its statements. The function counts the statements of one element.
struct Statements<T>(fn(&T) -> usize);

impl<'de, T: Deserialize<'de>> Visitor<'de> for Statements<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Vec<T>, A::Error> {
        let (mut all, mut count) = (Vec::new(), 0);
        while let Some(element) = seq.next_element()? {
            count += (self.0)(&element);
            if count > STATEMENTS_READ_MAX {
                let max = QueryBounds::default().statements_max;
                return Err(Error::custom(format_args!(
                    "{TOO_MANY} {STATEMENTS_READ_MAX} statements, the limit is {max}"
                )));
            }
            all.push(element);
        }
        Ok(all)
    }
}

/// Reads the `value` of an argument. An array or an object is never a value, so its content is skipped.
pub(super) fn scalar<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Json>, D::Error> {
    let value = from.deserialize_any(Scalar)?;
    Ok(Some(value).filter(|value| !value.is_null()))
}

struct Scalar;

impl<'de> Visitor<'de> for Scalar {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E: Error>(self) -> Result<Json, E> {
        Ok(Json::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Json, E> {
        Ok(value.into())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Json, E> {
        Ok(value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Json, E> {
        Ok(value.into())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Json, E> {
        Ok(value.into())
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Json, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<Json, A::Error> {
        IgnoredAny.visit_seq(seq)?;
        Ok(Json::Array(Vec::new()))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Json, A::Error> {
        IgnoredAny.visit_map(map)?;
        Ok(Json::Object(serde_json::Map::new()))
    }
}
