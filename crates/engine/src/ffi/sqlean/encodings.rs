//! Hashes, and the encodings of bytes as text.

use data_encoding::{BASE32, BASE32_NOPAD, BASE64, Encoding, HEXLOWER_PERMISSIVE};
use sha2::Digest as _;
use tidemark_protocol::Value;

use super::{Answer, Call, Failure, Function, NULL, Outcome, failure};

pub(super) const FUNCTIONS: &[Function] = &[
    Function::deterministic(c"blake3", 1, |call| {
        hash(call, |it| blake3::hash(it).as_bytes().to_vec())
    }),
    Function::deterministic(c"md5", 1, |call| {
        hash(call, |it| md5::Md5::digest(it).to_vec())
    }),
    Function::deterministic(c"sha1", 1, |call| {
        hash(call, |it| <sha1::Sha1 as sha1::Digest>::digest(it).to_vec())
    }),
    Function::deterministic(c"sha256", 1, |call| {
        hash(call, |it| sha2::Sha256::digest(it).to_vec())
    }),
    Function::deterministic(c"sha384", 1, |call| {
        hash(call, |it| sha2::Sha384::digest(it).to_vec())
    }),
    Function::deterministic(c"sha512", 1, |call| {
        hash(call, |it| sha2::Sha512::digest(it).to_vec())
    }),
    Function::deterministic(c"encode", 2, encode),
    Function::deterministic(c"decode", 2, decode),
];

/// The first of the 85 digits of base85.
const ZERO: u8 = b'!';

#[derive(Clone, Copy)]
enum Format {
    Base32,
    Base64,
    Base85,
    Hex,
    Url,
}

fn hash(call: &Call<'_>, digest: fn(&[u8]) -> Vec<u8>) -> Answer {
    (call.bytes(0)?).map_or(NULL, |bytes| Ok(Outcome::Value(Value::Blob(digest(bytes)))))
}

fn format(call: &Call<'_>) -> Result<Format, Failure> {
    match call.text(1)?.unwrap_or_default() {
        b"base32" => Ok(Format::Base32),
        b"base64" => Ok(Format::Base64),
        b"base85" => Ok(Format::Base85),
        b"hex" => Ok(Format::Hex),
        b"url" => Ok(Format::Url),
        _ => Err(failure(
            "unknown encoding: use 'base32', 'base64', 'base85', 'hex' or 'url'",
        )),
    }
}

fn encode(call: &Call<'_>) -> Answer {
    let (format, Some(bytes)) = (format(call)?, call.bytes(0)?) else {
        return NULL;
    };
    let with = |encoding: Encoding| {
        let mut text = call.buffer(encoding.encode_len(bytes.len()))?;
        text.resize(encoding.encode_len(bytes.len()), 0);
        encoding.encode_mut(bytes, &mut text);
        Ok(text)
    };
    let text = match format {
        Format::Base32 => with(BASE32),
        Format::Base64 => with(BASE64),
        Format::Hex => with(HEXLOWER_PERMISSIVE),
        Format::Base85 => encode_base85(call, bytes),
        Format::Url => encode_url(call, bytes),
    };
    text.map(Outcome::Text)
}

fn decode(call: &Call<'_>) -> Answer {
    let (format, Some(text)) = (format(call)?, call.bytes(0)?) else {
        return NULL;
    };
    call.reserve(text.len())?;
    let bytes = match format {
        Format::Base32 => {
            // Keys for one-time passwords are written in groups, so all that is no digit is skipped.
            call.reserve(text.len())?;
            let mut digits = text.to_vec();
            digits.retain(|it| matches!(it, b'A'..=b'Z' | b'2'..=b'7'));
            let has_lower_case = text.iter().any(u8::is_ascii_lowercase);
            BASE32_NOPAD
                .decode(&digits)
                .ok()
                .filter(|_| !has_lower_case)
        }
        Format::Base64 => lenient_base64().decode(text).ok(),
        Format::Hex => HEXLOWER_PERMISSIVE.decode(text).ok(),
        Format::Base85 => {
            let zeros = text.iter().filter(|it| **it == b'z').count();
            decode_base85(text, call.buffer(4 * zeros + (text.len() - zeros) * 4 / 5)?)
        }
        Format::Url => decode_url(text),
    };
    let bytes = bytes.ok_or_else(|| {
        failure("invalid input string: the first argument of decode() is not in that encoding")
    })?;
    Ok(Outcome::Value(Value::Blob(bytes)))
}

/// Returns base64 in which the unused bits of the last digit may be set.
fn lenient_base64() -> &'static Encoding {
    static LENIENT: std::sync::LazyLock<Encoding> = std::sync::LazyLock::new(|| {
        let mut specification = BASE64.specification();
        specification.check_trailing_bits = false;
        specification.encoding().expect("it is base64")
    });
    &LENIENT
}

/// Writes each four bytes as five digits, or as `z` if they are zero. A shorter group has one digit more than it has bytes.
fn encode_base85(call: &Call<'_>, bytes: &[u8]) -> Result<Vec<u8>, Failure> {
    let mut text = call.buffer(bytes.len() + bytes.len().div_ceil(4))?;
    for group in bytes.chunks(4) {
        if group == [0; 4] {
            text.push(b'z');
            continue;
        }
        let mut padded = [0; 4];
        padded[..group.len()].copy_from_slice(group);
        let digit = |power| ZERO + (u32::from_be_bytes(padded) / 85_u32.pow(power) % 85) as u8;
        text.extend_from_slice(&[4, 3, 2, 1, 0].map(digit)[..=group.len()]);
    }
    Ok(text)
}

fn decode_base85(mut text: &[u8], mut bytes: Vec<u8>) -> Option<Vec<u8>> {
    while !text.is_empty() {
        if let Some(rest) = text.strip_prefix(b"z") {
            bytes.extend([0; 4]);
            text = rest;
            continue;
        }
        let (group, rest) = text.split_at(text.len().min(5));
        let mut value = 0_u32;
        for at in 0..5 {
            let digit = group.get(at).map_or(Some(84), |it| it.checked_sub(ZERO));
            value = value
                .checked_mul(85)?
                .checked_add(digit.filter(|it| *it < 85)?.into())?;
        }
        bytes.extend_from_slice(&value.to_be_bytes()[..group.len() - 1]);
        text = rest;
    }
    Some(bytes)
}

fn encode_url(call: &Call<'_>, bytes: &[u8]) -> Result<Vec<u8>, Failure> {
    let is_plain =
        |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.' | b'~');
    let mut text =
        call.buffer(3 * bytes.len() - 2 * bytes.iter().filter(|it| is_plain(it)).count())?;
    let digit = |value: u8| b"0123456789ABCDEF"[usize::from(value)];
    for byte in bytes {
        match is_plain(byte) {
            true => text.push(*byte),
            false => text.extend_from_slice(&[b'%', digit(byte >> 4), digit(byte & 15)]),
        }
    }
    Ok(text)
}

fn decode_url(text: &[u8]) -> Option<Vec<u8>> {
    let (mut bytes, mut text) = (Vec::with_capacity(text.len()), text.iter().copied());
    while let Some(byte) = text.next() {
        let mut digit = || u8::try_from(char::from(text.next()?).to_digit(16)?).ok();
        bytes.push(match byte {
            b'%' => digit()? << 4 | digit()?,
            b'+' => b' ',
            _ => byte,
        });
    }
    Some(bytes)
}
