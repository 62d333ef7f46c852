//! The header of images and segments: magic, version, database, the fields of that kind of file, and a CRC of all that.

use bytes::{Buf, BufMut};
use tidemark_protocol::LocalId;

/// The magic and version of a kind of file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileKind {
    pub(crate) magic: [u8; 4],
    pub(crate) version: u16,
}

impl FileKind {
    /// Encodes a header of `N` bytes. `put` adds the fields of this kind, which must fill it exactly.
    pub(crate) fn header<const N: usize>(
        self,
        database: LocalId,
        put: impl FnOnce(&mut Vec<u8>),
    ) -> [u8; N] {
        let mut to = Vec::with_capacity(N);
        to.put_slice(&self.magic);
        to.put_u16_le(self.version);
        to.put_u16_le(0); // flags
        to.put_slice(&database.to_bytes());
        put(&mut to);
        let crc = crc32fast::hash(&to);
        to.put_u32_le(crc);
        to.try_into().expect("the sum of its fields")
    }

    /// Decodes a header into the database and the fields of this kind. The error says what is wrong.
    pub(crate) fn read<const N: usize>(self, bytes: &[u8; N]) -> Result<(LocalId, &[u8]), String> {
        let Self { magic, version } = self;
        let (mut from, mut crc) = bytes.split_at(N - 4);
        let (crc_got, crc_expected) = (crc32fast::hash(from), crc.get_u32_le());
        let mut magic_got = [0; 4];
        from.copy_to_slice(&mut magic_got);
        if magic_got != magic {
            return Err(format!(
                "it begins with {magic_got:02x?}, expected {magic:02x?}"
            ));
        }
        if crc_got != crc_expected {
            return Err(format!(
                "the CRC of its header is {crc_got:08x}, expected {crc_expected:08x}"
            ));
        }
        let (got, flags) = (from.get_u16_le(), from.get_u16_le());
        if (got, flags) != (version, 0) {
            return Err(format!(
                "it has version {got} and flags {flags:04x}, this build reads version {version} without any"
            ));
        }
        let mut database = [0; 16];
        from.copy_to_slice(&mut database);
        Ok((LocalId::from_bytes(database), from))
    }
}
