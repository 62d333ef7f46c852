//! Two 16-byte values that are written in hex: the secret of a link, and the hash of a file.

use std::str::FromStr;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("not 32 hexadecimal digits")]
pub(crate) struct NotHex;

/// The unguessable part of a link.
#[derive(Clone, Copy, PartialEq, Eq, Hash, derive_more::Display, derive_more::Debug)]
#[display("{:032x}", u128::from_be_bytes(*_0))]
#[debug("Secret(..)")] // A secret must not appear in a log.
pub(crate) struct Secret(pub(crate) [u8; 16]);

/// The md5 of a file, which D1 uses as its name.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, derive_more::Display)]
#[display("{:032x}", u128::from_be_bytes(*_0))]
pub(crate) struct Etag(pub(crate) [u8; 16]);

fn parse(text: &str) -> Result<[u8; 16], NotHex> {
    let plain = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let number = u128::from_str_radix(text, 16).map_err(|_| NotHex)?;
    plain.then_some(number.to_be_bytes()).ok_or(NotHex)
}

impl FromStr for Secret {
    type Err = NotHex;

    fn from_str(text: &str) -> Result<Self, NotHex> {
        parse(text).map(Self)
    }
}

impl FromStr for Etag {
    type Err = NotHex;

    fn from_str(text: &str) -> Result<Self, NotHex> {
        parse(text).map(Self)
    }
}
