//! The operator's keys, and the data key that they wrap.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};

const KEY_BYTES: usize = 32;
/// XTS takes two keys.
const DATA_KEY_BYTES: usize = 2 * KEY_BYTES;
const WRAPPED_BYTES: usize = NONCE_LEN + DATA_KEY_BYTES + 16;

/// Reads keys of 64 hexadecimal digits, one a line. Lines that are empty or start with `#` do not count. The error reveals
/// nothing of the keys.
pub fn parse_keys(text: &str) -> Result<Vec<[u8; KEY_BYTES]>, String> {
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim));
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let keys = lines.map(|(number, line)| {
        from_hex(line).ok_or_else(|| {
            format!(
                "line {number} has {} characters, expected 64 hexadecimal digits, as `openssl rand -hex 32` prints them",
                line.chars().count()
            )
        })
    });
    match keys.collect::<Result<Vec<_>, _>>()? {
        keys if keys.is_empty() => Err("it has no key".to_owned()),
        keys => Ok(keys),
    }
}

/// The key that encrypts the files of one directory. It is generated once, and never changes.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("DataKey(..)")]
pub struct DataKey([u8; DATA_KEY_BYTES]);

impl DataKey {
    pub fn generate() -> Self {
        Self(random())
    }

    /// Builds a fixed key, for deterministic simulations.
    pub fn from_bytes(bytes: [u8; DATA_KEY_BYTES]) -> Self {
        Self(bytes)
    }

    pub(crate) fn halves(&self) -> [[u8; KEY_BYTES]; 2] {
        let halves = self.0.as_chunks().0;
        [halves[0], halves[1]]
    }
}

/// A data key that is encrypted with a node's key, as text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WrappedKey(pub String);

impl WrappedKey {
    /// Returns the fingerprint of the operator's key that unwraps this data key.
    pub fn fingerprint(&self) -> &str {
        self.0.split(':').next().unwrap_or_default()
    }
}

/// The reason why a data key cannot be unwrapped.
#[derive(Debug, thiserror::Error)]
pub enum UnwrapError {
    #[error("it needs the key with the fingerprint {needed}, and was given {}", given.join(", "))]
    WrongKey { needed: String, given: Vec<String> },
    #[error("its wrapped key is damaged")]
    Damaged,
}

/// The operator's key-encryption keys, at least one. The first encrypts data keys, and any of them can decrypt one.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("NodeKeys(..)")]
pub struct NodeKeys(Vec<[u8; KEY_BYTES]>);

impl NodeKeys {
    /// See [`parse_keys`].
    pub fn parse(text: &str) -> Result<Self, String> {
        parse_keys(text).map(Self)
    }

    /// Adds keys that only unwrap.
    #[must_use]
    pub fn and(mut self, more: Self) -> Self {
        self.0.extend(more.0);
        self
    }

    /// Returns the fingerprint of the key that wraps.
    pub fn fingerprint(&self) -> String {
        fingerprint(&self.0[0])
    }

    pub fn wrap(&self, key: &DataKey) -> WrappedKey {
        let (nonce, mut sealed) = (random(), key.0.to_vec());
        let once = Nonce::assume_unique_for_key(nonce);
        let done =
            wrapping_key(&self.0[0]).seal_in_place_append_tag(once, Aad::empty(), &mut sealed);
        done.expect("a key is short");
        let parts = [
            self.fingerprint(),
            ":".to_owned(),
            hex(&nonce),
            hex(&sealed),
        ];
        WrappedKey(parts.concat())
    }

    /// Decrypts a data key. Tries every key, so that it succeeds even if the fingerprint is corrupt.
    pub fn unwrap_key(&self, wrapped: &WrappedKey) -> Result<DataKey, UnwrapError> {
        let sealed = wrapped.0.split_once(':').and_then(|it| from_hex(it.1));
        let sealed: [u8; WRAPPED_BYTES] = sealed.ok_or(UnwrapError::Damaged)?;
        let opened = self.0.iter().find_map(|key| {
            let mut sealed = sealed;
            let (nonce, rest) = sealed.split_first_chunk_mut()?;
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let opened = wrapping_key(key).open_in_place(nonce, Aad::empty(), rest);
            opened.ok()?.first_chunk().copied()
        });
        opened.map(DataKey).ok_or_else(|| {
            let needed = wrapped.fingerprint().to_owned();
            let given = Vec::from_iter(self.0.iter().map(fingerprint));
            match given.contains(&needed) {
                true => UnwrapError::Damaged,
                false => UnwrapError::WrongKey { needed, given },
            }
        })
    }
}

/// Derives a key for one purpose, so that the operator's key may also serve others.
fn derive(key: &[u8; KEY_BYTES], purpose: &str) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), purpose.as_bytes())
}

fn fingerprint(key: &[u8; KEY_BYTES]) -> String {
    hex(&derive(key, "tidemark: fingerprint of a node's key").as_ref()[..8])
}

fn wrapping_key(key: &[u8; KEY_BYTES]) -> LessSafeKey {
    let derived = derive(key, "tidemark: wrapping of a data key");
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, derived.as_ref()).expect("it has 32 bytes"))
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    let drawn = SystemRandom::new().fill(&mut bytes);
    drawn.expect("the system has random numbers");
    bytes
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let fits = text.len() == 2 * N && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    let mut bytes = [0; N];
    for (index, byte) in bytes.iter_mut().enumerate().filter(|_| fits) {
        *byte = u8::from_str_radix(&text[2 * index..2 * index + 2], 16).ok()?;
    }
    fits.then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(digits: &str) -> NodeKeys {
        let lines = digits.chars().map(|it| it.to_string().repeat(64) + "\r\n");
        NodeKeys::parse(&format!("\u{feff}# keys\n\n{}", String::from_iter(lines))).expect("keys")
    }

    #[test]
    fn first_key_wraps_and_any_unwraps() {
        let key = DataKey::generate();
        let wrapped = keys("ab").wrap(&key);
        assert_eq!(wrapped.fingerprint(), keys("A").fingerprint());
        assert_eq!(keys("ca").unwrap_key(&wrapped).expect("unwrapped"), key);
        let wrong = keys("b").unwrap_key(&wrapped);
        assert!(matches!(wrong, Err(UnwrapError::WrongKey { .. })));
    }

    #[test]
    fn changed_text_gives_the_same_key_or_is_called_damaged() {
        let key = DataKey::generate();
        let wrapped = keys("a").wrap(&key).0;
        for at in 0..wrapped.len() {
            for other in ["", "0", "é", ":"] {
                let changed = WrappedKey([&wrapped[..at], other, &wrapped[at + 1..]].concat());
                match keys("a").unwrap_key(&changed) {
                    Ok(unwrapped) => assert_eq!(unwrapped, key),
                    Err(error) => assert!(matches!(error, UnwrapError::Damaged), "{error}"),
                }
            }
        }
    }

    #[test]
    fn bad_line_is_named_and_not_shown() {
        let error = parse_keys("# mine\nsecret\n").expect_err("too short");
        assert!(error.starts_with("line 2 has 6 characters"), "{error}");
        assert_eq!(parse_keys("\n").expect_err("empty"), "it has no key");
    }
}
