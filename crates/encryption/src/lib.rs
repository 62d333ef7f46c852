//! Encryption at rest for a node's files.
//!
//! An [`EncryptedDisk`] encrypts files with the directory's [`DataKey`], which is itself encrypted with the operator's [`NodeKeys`].
//! See `docs/internals/decisions/0013-encryption.md` for the design, and `docs/internals/formats/files.md` for the format.

mod cipher;
mod disk;
mod file;
mod in_place;
mod keys;

pub use disk::{EncryptedDisk, find_encrypted_file};
pub use in_place::{InPlaceError, PlainFiles, copy_permissions};
pub use keys::{DataKey, NodeKeys, UnwrapError, WrappedKey, parse_keys};
