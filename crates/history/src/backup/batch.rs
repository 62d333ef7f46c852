//! A batch packs small byte ranges of many history files into one backup object, so that the number of uploads does not grow with the
//! number of databases.
//!
//! The layout is little-endian:
//! - header: magic `TMHC`, version `u16`, flags `u16` (0);
//! - for each range: path length `u16`, path relative to the archive folder, offset `u64`, length `u32`, data;
//! - the CRC-32 of all preceding bytes.

use bytes::{Buf, BufMut, Bytes};

const MAGIC: [u8; 4] = *b"TMHC";
const VERSION: u16 = 1;
const HEADER_BYTES: usize = 8;

/// Some bytes of a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Piece {
    /// The file's path, relative to the archive's folder.
    pub(crate) file: String,
    pub(crate) from: u64,
    pub(crate) bytes: Bytes,
}

/// A batch that is being filled.
#[derive(Debug)]
pub(crate) struct Batch(Vec<u8>);

impl Batch {
    pub(crate) fn new() -> Self {
        let mut to = Vec::new();
        to.put_slice(&MAGIC);
        to.put_u16_le(VERSION);
        to.put_u16_le(0); // flags
        Self(to)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.len() == HEADER_BYTES
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Appends a piece. Panics unless its name's length fits a `u16` and its size a `u32`.
    pub(crate) fn push(&mut self, Piece { file, from, bytes }: &Piece) {
        let to = &mut self.0;
        to.put_u16_le(file.len().try_into().expect("a UUID and a position"));
        to.put_slice(file.as_bytes());
        to.put_u64_le(*from);
        to.put_u32_le(bytes.len().try_into().expect("larger ones go alone"));
        to.put_slice(bytes);
    }

    pub(crate) fn finish(mut self) -> Bytes {
        let crc = crc32fast::hash(&self.0);
        self.0.put_u32_le(crc);
        self.0.into()
    }
}

/// Decodes a batch. The error says what is wrong.
pub(crate) fn read(mut from: Bytes) -> Result<Vec<Piece>, String> {
    let end = from.len().checked_sub(4);
    let end = end.filter(|end| *end >= HEADER_BYTES);
    let mut crc = from.split_off(end.ok_or("it is too short")?);
    let (got, expected) = (crc32fast::hash(&from), crc.get_u32_le());
    if got != expected {
        return Err(format!("its CRC is {got:08x}, expected {expected:08x}"));
    }
    let magic = from.split_to(MAGIC.len());
    let (version, flags) = (from.get_u16_le(), from.get_u16_le());
    if magic != MAGIC[..] || (version, flags) != (VERSION, 0) {
        return Err(format!(
            "it begins with {magic:02x?}, version {version} and flags {flags:04x}; this build reads {MAGIC:02x?}, \
             version {VERSION} without any"
        ));
    }
    pieces(from).ok_or_else(|| "it ends within a piece".to_owned())
}

/// Reads the pieces of a batch whose CRC does not match. Any byte of them may be wrong.
pub(crate) fn read_damaged(from: &Bytes) -> Option<Vec<Piece>> {
    let end = from
        .len()
        .checked_sub(4)
        .filter(|end| *end > HEADER_BYTES)?;
    pieces(from.slice(HEADER_BYTES..end))
}

fn pieces(mut from: Bytes) -> Option<Vec<Piece>> {
    let mut pieces = Vec::new();
    while !from.is_empty() {
        pieces.push(next(&mut from)?);
    }
    Some(pieces)
}

fn next(from: &mut Bytes) -> Option<Piece> {
    let length = usize::from(from.try_get_u16_le().ok()?);
    let file = (length <= from.len()).then(|| from.split_to(length))?;
    let start = from.try_get_u64_le().ok()?;
    let length = usize::try_from(from.try_get_u32_le().ok()?).ok()?;
    let bytes = (length <= from.len()).then(|| from.split_to(length))?;
    Some(Piece {
        file: String::from_utf8(file.into()).ok()?,
        from: start,
        bytes,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn batch_comes_back_and_damage_is_refused() {
        let pieces = [("reach", 0, &b"abc"[..]), ("x/y.log", 1 << 40, b"")];
        let pieces = pieces.map(|(file, from, bytes)| Piece {
            file: file.to_owned(),
            from,
            bytes: Bytes::from_static(bytes),
        });
        let mut batch = Batch::new();
        assert!(batch.is_empty());
        pieces.iter().for_each(|piece| batch.push(piece));
        let good = batch.finish();
        assert_eq!(read(good.clone()).unwrap(), pieces);
        for at in 0..good.len() {
            read(good.slice(..at)).unwrap_err();
            let mut turned = good.to_vec();
            turned[at] ^= 4;
            read(turned.into()).unwrap_err();
        }
    }
}
