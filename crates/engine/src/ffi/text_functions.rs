//! Two text functions. `unistr` is missing from our SQLite version, but newer versions' dumps call it. `concat_ws` replaces SQLite's,
//! which overflows its buffer when separators take more than 2 GiB (CVE-2025-3277).

use tidemark_protocol::Value;

use super::function_call::{Call, Failure, Function, Outcome};

pub(super) static FUNCTIONS: [Function; 2] = [
    Function::deterministic(c"concat_ws", -1, concat_ws),
    Function::deterministic(c"unistr", 1, unistr),
];

/// Joins the other arguments with the first as separator, skipping NULLs. Where a table stores its results, it also skips empty
/// strings, as SQLite did before 3.50.2.
fn concat_ws(call: &Call<'_>) -> Result<Outcome, Failure> {
    let arguments = (0..call.count()).map(|index| call.bytes(index));
    let arguments = arguments.collect::<Result<Vec<_>, _>>()?;
    let Some((separator, parts)) = arguments
        .split_first()
        .filter(|(_, parts)| !parts.is_empty())
    else {
        let text = "wrong number of arguments to function concat_ws()";
        return Err(Failure::Message(text.to_owned()));
    };
    let Some(separator) = separator else {
        return Ok(Outcome::Value(Value::Null));
    };
    let parts: Vec<&[u8]> = parts
        .iter()
        .flatten()
        .copied()
        .filter(|part| !part.is_empty() || !call.keeps_old_results())
        .collect();
    let between = separator.len() * parts.len().saturating_sub(1);
    if between + parts.iter().map(|part| part.len()).sum::<usize>() > call.value_bytes_max() {
        return Err(Failure::TooLong);
    }
    Ok(Outcome::Text(parts.join(*separator)))
}

/// Decodes the escapes `\XXXX`, `\uXXXX`, `\+XXXXXX`, `\UXXXXXXXX` and `\\`.
fn unistr(call: &Call<'_>) -> Result<Outcome, Failure> {
    let Some(mut rest) = call.bytes(0)? else {
        return Ok(Outcome::Value(Value::Null));
    };
    let mut output = Vec::with_capacity(rest.len());
    while let Some(escape) = rest.iter().position(|byte| *byte == b'\\') {
        output.extend_from_slice(&rest[..escape]);
        rest = &rest[escape + 1..];
        let (mark, digits) = match rest.first() {
            Some(b'\\') => {
                output.push(b'\\');
                rest = &rest[1..];
                continue;
            }
            Some(b'u') => (1, 4),
            Some(b'+') => (1, 6),
            Some(b'U') => (1, 8),
            _ => (0, 4),
        };
        let code = rest.get(mark..mark + digits).and_then(parse_hex);
        push(
            &mut output,
            code.ok_or_else(|| Failure::Message("invalid Unicode escape".to_owned()))?,
        );
        rest = &rest[mark + digits..];
    }
    output.extend_from_slice(rest);
    Ok(Outcome::Text(output))
}

fn parse_hex(digits: &[u8]) -> Option<u32> {
    digits.iter().try_fold(0, |code: u32, digit| {
        Some(code << 4 | char::from(*digit).to_digit(16)?)
    })
}

/// Appends `code` as UTF-8. An invalid code point, such as a lone surrogate, is encoded as SQLite encodes it.
fn push(output: &mut Vec<u8>, code: u32) {
    if let Some(character) = char::from_u32(code) {
        output.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        return;
    }
    let bits = |shift: u32, mask: u32| ((code >> shift) & mask).to_le_bytes()[0];
    if code < 0x1_0000 {
        output.push(0xe0 | bits(12, 0x0f));
    } else {
        output.extend([0xf0 | bits(18, 0x07), 0x80 | bits(12, 0x3f)]);
    }
    output.extend([0x80 | bits(6, 0x3f), 0x80 | bits(0, 0x3f)]);
}
