//! XTS-AES-256 (IEEE 1619) for whole blocks, and the file header with the nonce from which the XTS tweaks are derived.
//!
//! XTS is implemented here because the `xts-mode` crate is over ten times slower. The tests check the output against it.

use aes::Aes256;
use aes::cipher::{Array, BlockCipherDecrypt, BlockCipherEncrypt, KeyInit};

use crate::DataKey;

/// The AES block size. A changed byte changes its whole block, and no other.
pub(crate) const BLOCK: usize = 16;
/// The XTS sector size: the number of bytes that share a tweak.
pub(crate) const SECTOR: usize = 512;
/// The file header's size. It is a whole page, so that database pages stay aligned with those of the file system.
pub(crate) const HEADER: usize = 4096;

pub(crate) const MAGIC: [u8; 8] = *b"TMENC\0\0\x01";
/// The size of one of the header's two identical copies. With two, a flipped bit does not lose the whole file.
const HEADER_COPY_BYTES: usize = HEADER / 2;
/// The sector number used to compute the header's key check value. No file is long enough to reach it.
const KEY_CHECK_SECTOR: u64 = u64::MAX;

/// Makes the tweaks of one file differ from those of all others. It is not secret.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Nonce(pub(crate) u128);

#[derive(derive_more::Debug)]
#[debug("Cipher")]
pub(crate) struct Cipher {
    content: Aes256,
    tweaks: Aes256,
}

impl Cipher {
    pub(crate) fn new(key: &DataKey) -> Self {
        let [content, tweaks] = key.halves().map(|half| Aes256::new(&half.into()));
        Self { content, tweaks }
    }

    /// Encrypts whole blocks in place. `bytes` starts at the beginning of sector `first`.
    pub(crate) fn encrypt(&self, nonce: Nonce, first: u64, bytes: &mut [u8]) {
        for (index, sector) in (0..).zip(bytes.chunks_mut(SECTOR)) {
            let (masks, blocks) = (self.masks(nonce, first + index), sector.as_chunks_mut().0);
            mask(blocks, &masks);
            (self.content).encrypt_blocks(Array::cast_slice_from_core_mut(blocks));
            mask(blocks, &masks);
        }
    }

    /// Undoes [`Self::encrypt`]. A block of zeros was never written, and stays as it is.
    pub(crate) fn decrypt(&self, nonce: Nonce, first: u64, bytes: &mut [u8]) {
        for (index, sector) in (0..).zip(bytes.chunks_mut(SECTOR)) {
            let (masks, blocks) = (self.masks(nonce, first + index), sector.as_chunks_mut().0);
            let mut holes = 0_u32;
            for (at, block) in blocks.iter().enumerate() {
                holes |= u32::from(u128::from_le_bytes(*block) == 0) << at;
            }
            mask(blocks, &masks);
            (self.content).decrypt_blocks(Array::cast_slice_from_core_mut(blocks));
            mask(blocks, &masks);
            while holes != 0 {
                blocks[holes.trailing_zeros() as usize] = [0; BLOCK];
                holes &= holes - 1;
            }
        }
    }

    /// Returns the XTS mask of each block of a sector. Each is twice the previous one, in GF(2^128).
    fn masks(&self, nonce: Nonce, sector: u64) -> [u128; SECTOR / BLOCK] {
        let mut tweak = (nonce.0 ^ u128::from(sector)).to_le_bytes().into();
        self.tweaks.encrypt_block(&mut tweak);
        let mut next = u128::from_le_bytes(tweak.into());
        std::array::from_fn(|_| {
            let doubled = (next << 1) ^ ((next >> 127) * 0x87);
            std::mem::replace(&mut next, doubled)
        })
    }

    /// Returns the key check value: a block that only this key produces for `nonce`.
    pub(crate) fn key_check(&self, nonce: Nonce) -> [u8; BLOCK] {
        let mut proof = [0; BLOCK];
        self.encrypt(nonce, KEY_CHECK_SECTOR, &mut proof);
        proof
    }

    pub(crate) fn header(&self, nonce: Nonce) -> [u8; HEADER] {
        let mut fields = [&MAGIC[..], &nonce.0.to_le_bytes(), &self.key_check(nonce)].concat();
        fields.extend(crc32fast::hash(&fields).to_le_bytes());
        let mut header = [0; HEADER];
        for copy in header.chunks_mut(HEADER_COPY_BYTES) {
            copy[..fields.len()].copy_from_slice(&fields);
        }
        header
    }

    /// Returns the nonce of a header, if this key has written it.
    pub(crate) fn read_header(&self, header: &[u8; HEADER]) -> Option<Nonce> {
        header.chunks(HEADER_COPY_BYTES).find_map(|copy| {
            let (nonce, rest) = copy.strip_prefix(&MAGIC)?.split_first_chunk()?;
            let nonce = Nonce(u128::from_le_bytes(*nonce));
            rest.starts_with(&self.key_check(nonce)).then_some(nonce)
        })
    }
}

/// Whether the header's checksum is valid, for any key. This distinguishes a wrong key from a corrupt header.
pub(crate) fn is_intact(header: &[u8; HEADER]) -> bool {
    header.chunks(HEADER_COPY_BYTES).any(|copy| {
        let (fields, rest) = copy.split_at(MAGIC.len() + 2 * BLOCK);
        fields.starts_with(&MAGIC) && rest.starts_with(&crc32fast::hash(fields).to_le_bytes())
    })
}

fn mask(blocks: &mut [[u8; BLOCK]], masks: &[u128]) {
    for (block, mask) in blocks.iter_mut().zip(masks) {
        *block = (u128::from_le_bytes(*block) ^ mask).to_le_bytes();
    }
}

#[cfg(test)]
mod tests {
    use xts_mode::Xts128;

    use super::*;

    #[test]
    fn it_encrypts_as_another_implementation_of_xts_does() {
        let mut random = fastrand::Rng::with_seed(1);
        for blocks in 1..100 {
            let key = DataKey::from_bytes(std::array::from_fn(|_| random.u8(..)));
            let (nonce, first) = (Nonce(random.u128(..)), random.u64(..1 << 50));
            let plain = Vec::from_iter((0..blocks * BLOCK).map(|_| random.u8(..)));
            let (mut ours, mut theirs) = (plain.clone(), plain.clone());
            let cipher = Cipher::new(&key);
            cipher.encrypt(nonce, first, &mut ours);
            let [one, two] = key.halves().map(|half| Aes256::new(&half.into()));
            let tweak = |sector: u128| (nonce.0 ^ sector).to_le_bytes().into();
            Xts128::new(one, two).encrypt_area(&mut theirs, SECTOR, first.into(), tweak);
            assert_eq!(ours, theirs);
            cipher.decrypt(nonce, first, &mut ours);
            assert_eq!(ours, plain);
        }
    }

    #[test]
    fn header_survives_any_flipped_bit_and_means_nothing_to_another_key() {
        let [cipher, other] = [(); 2].map(|()| Cipher::new(&DataKey::generate()));
        let header = cipher.header(Nonce(7));
        assert_eq!(other.read_header(&header), None);
        assert_eq!(cipher.read_header(&[0; HEADER]), None);
        for bit in 0..HEADER * 8 {
            let mut flipped = header;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(cipher.read_header(&flipped), Some(Nonce(7)));
        }
    }
}
