//! A disk that encrypts all files of a node, and its keys.
//!
//! The operator's [`NodeKeys`] wrap a directory's [`DataKey`], with which an [`EncryptedDisk`] encrypts the content of files.
//! `docs/internals/decisions/0013-encryption.md` has the reasons, and `docs/internals/formats/files.md` the bytes.

mod cipher;
mod disk;
mod file;
mod in_place;
mod keys;

pub use disk::{EncryptedDisk, find_encrypted_file};
pub use in_place::{InPlaceError, PlainFiles, copy_permissions};
pub use keys::{DataKey, NodeKeys, UnwrapError, WrappedKey, parse_keys};
