//! Encrypts the content of backup objects. Their names, sizes and timestamps stay visible.
//!
//! An object's layout, little-endian: magic `TMHE`, version `u16`, flags `u16` (0), a salt of 32 random bytes, the content encrypted
//! with AES-256-GCM, its tag of 16 bytes.
//!
//! - Each object has a key of its own, derived with HKDF-SHA-256 from the operator's key and the salt. That key encrypts once, so its
//!   nonce is zero. A new salt is generated for each attempt to create an object.
//! - The associated data is the object's name in the store, the name of the backup included: an object does not decrypt under the
//!   name of another one.
//! - The last part of an object's name ends with the name of the key, so a list of the objects says which keys they need.

use std::path::Path;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom, SystemRandom};
use tidemark_encryption::parse_keys;

use super::BackupError;

const MAGIC: [u8; 4] = *b"TMHE";
const VERSION: u16 = 1;
const SALT_BYTES: usize = 32;
const HEADER_BYTES: usize = 8 + SALT_BYTES;
/// The length of a key.
const KEY_BYTES: usize = 32;
/// The HKDF context for the key of an object.
const OBJECT_KEY_CONTEXT: &[u8] = b"tidemark: object of a copy";
/// The HKDF context for the name of a key.
const KEY_NAME_CONTEXT: &[u8] = b"tidemark: name of a key";

/// The keys of a backup. The first one encrypts, all of them decrypt.
#[derive(Clone, Debug)]
pub(super) struct EncryptionKeys(Arc<[Key]>);

#[derive(derive_more::Debug)]
#[debug("Key({name:?})")]
struct Key {
    name: String,
    secret: [u8; KEY_BYTES],
}

impl EncryptionKeys {
    /// Reads a key file, with 64 hexadecimal digits a line. Empty lines and lines that start with `#` are ignored.
    #[allow(clippy::disallowed_methods, reason = "keys are not on the node's disk")]
    pub(super) fn read(path: &Path) -> Result<Self, BackupError> {
        let content = std::fs::read(path).map_err(|error| error.to_string());
        let keys = content.and_then(|it| Self::parse(&tidemark_host::credential_text(&it)));
        keys.map_err(|reason| BackupError::KeyFile {
            path: path.to_owned(),
            reason,
        })
    }

    /// Parses the text of a key file. The error reveals nothing of the keys.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        Ok(Self(parse_keys(text)?.into_iter().map(Key::new).collect()))
    }

    /// The name of the key that encrypts.
    pub(super) fn name(&self) -> &str {
        &self.0[0].name
    }

    /// The names of all keys.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|key| &*key.name)
    }

    /// Encrypts the content of an object that has this name in its store.
    pub(super) fn encrypt(&self, name: &str, content: &[u8]) -> Bytes {
        let mut salt = [0; SALT_BYTES];
        // The salt comes from the system, never from a simulation: a repeated salt would reveal both contents.
        let drawn = SystemRandom::new().fill(&mut salt);
        drawn.expect("the system has random numbers");
        let mut to = Vec::with_capacity(HEADER_BYTES + content.len() + AES_256_GCM.tag_len());
        to.put_slice(&MAGIC);
        to.put_u16_le(VERSION);
        to.put_u16_le(0); // flags
        to.put_slice(&salt);
        to.put_slice(content);
        let key = self.0[0].derive_object_key(&salt);
        let name = Aad::from(name);
        let encrypted = key.seal_in_place_separate_tag(zero_nonce(), name, &mut to[HEADER_BYTES..]);
        to.put_slice(encrypted.expect("objects have some MiB").as_ref());
        to.into()
    }

    /// Decrypts the object `name` with the key named `key`.
    pub(super) fn decrypt(&self, key: &str, name: &str, encrypted: Bytes) -> Result<Bytes, String> {
        let key = self.0.iter().find(|known| known.name == key);
        let key = key.ok_or("its key is not given")?;
        let mut bytes = Vec::from(encrypted);
        let Some((header, content)) = bytes.split_at_mut_checked(HEADER_BYTES) else {
            return Err("it is too short".to_owned());
        };
        let (kind, salt) = header.split_at(8);
        let version = u16::from_le_bytes([kind[4], kind[5]]);
        let flags = u16::from_le_bytes([kind[6], kind[7]]);
        if kind[..4] != MAGIC || (version, flags) != (VERSION, 0) {
            return Err(format!(
                "it begins with {:02x?}, version {version} and flags {flags:04x}; this build reads {MAGIC:02x?}, version \
                 {VERSION} without any",
                &kind[..4]
            ));
        }
        let opened =
            key.derive_object_key(salt)
                .open_in_place(zero_nonce(), Aad::from(name), content);
        let length = opened.map(|content| content.len()).map_err(|_| {
            "it does not decrypt: it was changed, or was created under another name".to_owned()
        })?;
        Ok(Bytes::from(bytes).slice(HEADER_BYTES..HEADER_BYTES + length))
    }
}

impl Key {
    fn new(secret: [u8; KEY_BYTES]) -> Self {
        let named = Salt::new(HKDF_SHA256, &[]).extract(&secret);
        let mut name = [0; 32];
        let derived = named.expand(&[KEY_NAME_CONTEXT], HKDF_SHA256);
        let derived = derived.and_then(|derived| derived.fill(&mut name));
        derived.expect("as long as the hash");
        let name = name[..8].iter().map(|byte| format!("{byte:02x}")).collect();
        Self { name, secret }
    }

    fn derive_object_key(&self, salt: &[u8]) -> LessSafeKey {
        let derived = Salt::new(HKDF_SHA256, salt).extract(&self.secret);
        let derived = derived.expand(&[OBJECT_KEY_CONTEXT], &AES_256_GCM);
        LessSafeKey::new(derived.expect("as long as the hash").into())
    }
}

/// Returns the all-zero nonce. That is safe because each derived key encrypts only once.
fn zero_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn keys(text: &str) -> EncryptionKeys {
        EncryptionKeys::parse(text).unwrap()
    }

    #[test]
    fn object_opens_with_its_key_and_under_its_name_alone() {
        let (first, second) = ("1f".repeat(32), "2e".repeat(32));
        let old = keys(&first);
        let encrypted = old.encrypt("copy/a", b"content");
        let again = old.encrypt("copy/a", b"content");
        assert_ne!(encrypted, again, "drawn anew");
        // Rotate the key, and keep the old one for decryption.
        let both = keys(&format!("# new\n{second}\n\n{first}\n"));
        let opened = both.decrypt(old.name(), "copy/a", encrypted.clone());
        assert_eq!(opened.unwrap(), "content");
        let refused = both.decrypt(old.name(), "copy/b", encrypted.clone());
        assert!(refused.unwrap_err().contains("another name"));
        both.decrypt(both.name(), "copy/a", encrypted.clone())
            .unwrap_err();
        keys(&second)
            .decrypt(old.name(), "copy/a", encrypted.clone())
            .unwrap_err();
        for at in 0..encrypted.len() {
            old.decrypt(old.name(), "copy/a", encrypted.slice(..at))
                .unwrap_err();
            let mut turned = encrypted.to_vec();
            turned[at] ^= 4;
            old.decrypt(old.name(), "copy/a", turned.into())
                .unwrap_err();
        }
    }

    #[test]
    fn file_without_a_good_key_is_refused_and_no_key_is_shown() {
        let good = "0123456789abcdef".repeat(4);
        for (text, said) in [
            ("# nothing\n", "no key"),
            ("secret", "line 1 has 6 characters"),
            (&format!("{good}\n{}", "+f".repeat(32)), "line 2 has 64"),
            (&format!("{good}0"), "line 1 has 65"),
        ] {
            let error = EncryptionKeys::parse(text).unwrap_err();
            assert!(error.contains(said), "{text}: {error}");
        }
        assert!(!format!("{:?}", keys(&good)).contains("0123456789abcdef"));
    }
}
