//! The wire format of the D1 binding (the database client in Cloudflare Workers), where it differs from the REST API.
//!
//! The body is one statement, `{"sql", "params"?}`, or an array of them, which is one transaction. A success is the bare array that
//! [`crate::render`] writes; a failure is one object, because the binding reads only the first element of an array:
//!
//! ```text
//! {"success":false,"error":"<message>"}
//! ```
//!
//! The exception is `exec()`, which gets an array and derives the failed line from the error's index.

use std::borrow::Cow;
use std::fmt;

use serde::Serialize;
use serde::de::{Deserializer, MapAccess, SeqAccess, Visitor};

use super::query::{BadQuery, BatchVisitor, Context, QueryBounds, StatementSeed};
use crate::error::{Failure, FailureKind};
use crate::render::ValueForm;
use crate::value::Statement;

/// Reads the body of a binding's `query` or `execute`. At least one statement is returned.
pub fn parse_binding(
    body: &[u8],
    form: ValueForm,
    bounds: &QueryBounds,
) -> Result<Vec<Statement>, BadQuery> {
    let statements = Context::parse(form, bounds, body, |context, from| {
        context.is_binding = true;
        from.deserialize_any(BodyVisitor(context))
    })?;
    if statements.is_empty() {
        return Err(BadQuery::NoStatements);
    }
    Ok(statements)
}

/// An error result: either the whole response, or its last array element.
#[derive(Clone, Copy, Serialize)]
struct Failed<'f> {
    success: bool,
    error: &'f str,
}

/// A placeholder result for a statement before the failed one. It has `meta`, because `exec()` sums the durations.
#[derive(Clone, Copy, Serialize)]
struct Before {
    success: bool,
    results: [(); 0],
    meta: ZeroDuration,
}

#[derive(Clone, Copy, Serialize)]
struct ZeroDuration {
    duration: u32,
}

#[derive(Clone, Copy, Serialize)]
#[serde(untagged)]
enum Element<'f> {
    Before(Before),
    Failed(Failed<'f>),
}

/// The answer to a binding whose `query` failed.
pub fn write_binding_failure(failure: &Failure) -> Vec<u8> {
    let error = &d1_message(failure);
    let failed = Failed {
        success: false,
        error,
    };
    serde_json::to_vec(&failed).expect("a string into a Vec")
}

/// Writes the response to a binding's failed `execute`: a placeholder for each earlier (rolled back) statement, then the error. The
/// binding counts the placeholders to report which line failed.
pub fn write_exec_failure(failure: &Failure) -> Vec<u8> {
    let Some(count) = failure.text.filter(|count| *count > 0) else {
        return write_binding_failure(failure);
    };
    let before = Before {
        success: true,
        results: [],
        meta: ZeroDuration { duration: 0 },
    };
    let error = &d1_message(failure);
    let failed = Failed {
        success: false,
        error,
    };
    let before = std::iter::repeat_n(Element::Before(before), count);
    let elements: Vec<_> = before.chain([Element::Failed(failed)]).collect();
    serde_json::to_vec(&elements).expect("strings and numbers into a Vec")
}

/// Prefixes retryable errors with D1's wording. D1 programs see no status or header, so they retry by the message alone.
fn d1_message(failure: &Failure) -> Cow<'_, str> {
    let Failure { kind, message, .. } = failure;
    let known = if *kind == FailureKind::Unavailable {
        "Network connection lost."
    } else if *kind == FailureKind::Damaged {
        "Internal error in D1 DB storage caused object to be reset."
    } else {
        return Cow::Borrowed(message);
    };
    Cow::Owned(format!("{known} {message}"))
}

struct BodyVisitor<'c>(&'c mut Context);

impl<'de> Visitor<'de> for BodyVisitor<'_> {
    type Value = Vec<Statement>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with sql, or an array of them")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
        let one = StatementSeed(self.0).visit_map(map)?;
        match one.sql {
            Some(sql) => Ok(vec![Statement {
                sql,
                params: one.params,
            }]),
            None => Err(self.0.refuse(BadQuery::NoSql { statement: 0 })),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<Self::Value, A::Error> {
        Ok(BatchVisitor(self.0).visit_seq(seq)?.unwrap_or_default())
    }
}
