//! The UUID functions that sqld offers: `uuid4`, `uuid7` and their conversions.

use tidemark_protocol::Value;
use uuid::Uuid;

use super::function_call::{Call, Class, Failure, Function, Outcome};

pub(super) static FUNCTIONS: [Function; 6] = [
    Function::volatile(c"gen_random_uuid", 0, uuid4),
    Function::volatile(c"uuid4", 0, uuid4),
    Function::volatile(c"uuid7", 0, uuid7),
    Function::deterministic(c"uuid7_timestamp_ms", 1, |call| convert(call, timestamp_ms)),
    Function::deterministic(c"uuid_blob", 1, |call| {
        convert(call, |uuid| Value::Blob(uuid.as_bytes().to_vec()))
    }),
    Function::deterministic(c"uuid_str", 1, |call| convert(call, text)),
];

fn uuid4(_: &Call<'_>) -> Result<Outcome, Failure> {
    Ok(Outcome::Value(text(Uuid::new_v4())))
}

fn uuid7(_: &Call<'_>) -> Result<Outcome, Failure> {
    Ok(Outcome::Value(text(Uuid::now_v7())))
}

/// Parses the argument as a UUID and applies `to`. Returns NULL if it is not a UUID.
fn convert(call: &Call<'_>, to: fn(Uuid) -> Value) -> Result<Outcome, Failure> {
    let uuid = match call.class(0) {
        Class::Text => call.text(0)?.and_then(parse),
        Class::Blob => call
            .bytes(0)?
            .and_then(|bytes| Uuid::from_slice(bytes).ok()),
        Class::Null | Class::Integer(_) | Class::Real => None,
    };
    Ok(Outcome::Value(uuid.map_or(Value::Null, to)))
}

/// Reads 32 hexadecimal digits. Braces may surround them, and a dash may precede each pair.
fn parse(text: &[u8]) -> Option<Uuid> {
    let text = text.strip_prefix(b"{").unwrap_or(text);
    let mut rest = text.strip_suffix(b"}").unwrap_or(text);
    let mut digits = [0; 32];
    for pair in digits.as_chunks_mut::<2>().0 {
        let (found, after) = rest
            .strip_prefix(b"-")
            .unwrap_or(rest)
            .split_first_chunk()?;
        (*pair, rest) = (*found, after);
    }
    let uuid = Uuid::try_parse_ascii(&digits).ok();
    uuid.filter(|_| rest.is_empty())
}

fn text(uuid: Uuid) -> Value {
    Value::Text(uuid.to_string())
}

/// A UUID of version 7 begins with 48 bits of Unix time. Other versions give NULL.
fn timestamp_ms(uuid: Uuid) -> Value {
    match uuid.get_version_num() {
        7 => Value::Integer((uuid.as_u64_pair().0 >> 16).cast_signed()),
        _ => Value::Null,
    }
}
