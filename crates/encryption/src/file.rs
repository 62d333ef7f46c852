//! An encrypted file: a header, the content in 16-byte AES blocks, and one block of padding.
//!
//! Crash recovery can treat it like a plain file, for these reasons:
//!
//! - A write re-encrypts only the blocks that it touches. No block spans two disk sectors, so a torn write leaves each block either
//!   old or new, and never damages bytes outside the written range.
//! - The padding leaves room for a whole last block at any content length. So the length follows from the file size, and no separate
//!   length field can get out of sync.
//! - A block that never reached the disk is all zeros, and is read as zeros without decryption.
//! - The header is written before any content. A file without one was never synced or is corrupt, and reads as zeros, which normal
//!   recovery handles. Opening fails only if the file is clearly unencrypted or uses another key.

use std::fs::{File, TryLockError};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use parking_lot::{Mutex, MutexGuard, RwLock};
use tidemark_host::{Metadata, OpenFile};

use crate::cipher::{BLOCK, Cipher, HEADER, MAGIC, Nonce, SECTOR, is_intact};

/// The extra bytes that a non-empty file takes on disk: header and padding.
pub(crate) const OVERHEAD: u64 = (HEADER + BLOCK) as u64;
/// Reads and writes go through a buffer of at most this size.
const CHUNK_BYTES: usize = 256 << 10;

/// Returns the length of the content of a file that has this size on the disk.
pub(crate) fn content_size(stored: u64) -> u64 {
    stored.saturating_sub(OVERHEAD)
}

/// The state shared by all handles of a file.
pub(crate) struct Shared {
    /// The lock held during any write or resize.
    write_lock: Mutex<()>,
    /// The nonce, once the header was read. A partial-block write holds this lock exclusively: a concurrent read could see a
    /// half-written block, which would garble its unchanged bytes too.
    nonce: RwLock<Option<Nonce>>,
    /// The nonce that the file gets if it has no header.
    fresh: Nonce,
    /// A cached lower bound of the content length. It changes only under `write_lock`.
    length: AtomicU64,
}

impl Shared {
    pub(crate) fn new(fresh: Nonce) -> Self {
        Self {
            write_lock: Mutex::default(),
            nonce: RwLock::default(),
            fresh,
            length: AtomicU64::new(0),
        }
    }
}

pub(crate) struct EncryptedFile {
    /// Must be dropped before `inner`: once that handle closes, another file may reuse the inode.
    shared: Arc<Shared>,
    cipher: Arc<Cipher>,
    inner: Arc<dyn OpenFile>,
}

/// Proves that no other thread changes the file.
type WriteGuard<'f> = MutexGuard<'f, ()>;

/// Returns `offset` modulo `unit`.
fn offset_in(offset: u64, unit: usize) -> usize {
    usize::try_from(offset % unit as u64).expect("less than the unit")
}

fn at_most(limit: u64, wanted: usize) -> usize {
    usize::try_from(limit).map_or(wanted, |limit| limit.min(wanted))
}

impl EncryptedFile {
    pub(crate) fn new(shared: Arc<Shared>, cipher: Arc<Cipher>, inner: Arc<dyn OpenFile>) -> Self {
        Self {
            shared,
            cipher,
            inner,
        }
    }

    /// Returns the content length. To save a system call, returns the cached lower bound if that is at least `needed`.
    fn length(&self, needed: u64, write_lock: Option<&WriteGuard<'_>>) -> io::Result<u64> {
        let known = self.shared.length.load(SeqCst);
        if known >= needed {
            return Ok(known);
        }
        // Only try the lock, so that a read never waits for a write.
        let lock = write_lock.map_or_else(|| self.shared.write_lock.try_lock(), |_| None);
        let length = self.metadata()?.size;
        if write_lock.is_some() || lock.is_some() {
            self.shared.length.store(length, SeqCst);
        }
        Ok(length)
    }

    fn nonce(&self) -> io::Result<Option<Nonce>> {
        if let Some(nonce) = *self.shared.nonce.read() {
            return Ok(Some(nonce));
        }
        let (mut nonce, mut header) = (self.shared.nonce.write(), [0; HEADER]);
        self.inner.fill_at(&mut header, 0)?;
        *nonce = nonce.or_else(|| self.cipher.read_header(&header));
        Ok(*nonce)
    }

    /// Whether the file is unencrypted or encrypted with another key, as opposed to corrupt. A database's file (`is_database_file`) never
    /// counts as unencrypted, because the node can repair it.
    pub(crate) fn is_foreign(&self, is_database_file: bool) -> io::Result<bool> {
        if self.nonce()?.is_some() {
            return Ok(false);
        }
        // Another handle must not be writing the header meanwhile.
        let (_changing, mut header) = (self.shared.write_lock.lock(), [0; HEADER]);
        let is_short = self.inner.fill_at(&mut header, 0)? < HEADER && header != [0; HEADER];
        // Recognise an unencrypted file: a node's binary formats begin with "TM", and its text files are short.
        let is_plain = (is_short || header.starts_with(b"TM")) && !header.starts_with(&MAGIC[..3]);
        let is_of_others = is_plain && !is_database_file || is_intact(&header);
        Ok(is_of_others && self.cipher.read_header(&header).is_none())
    }

    /// Returns the file's nonce, after writing a header if the file has none.
    fn nonce_to_write(&self, _: &WriteGuard<'_>) -> io::Result<Nonce> {
        if let Some(nonce) = self.nonce()? {
            return Ok(nonce);
        }
        let stored = self.inner.metadata()?.size;
        if stored > HEADER as u64 {
            // Without a header the content read as zeros. Clear it, so that it still does with the new header.
            self.inner.set_len(0)?;
            self.inner.set_len(stored)?;
            self.inner.sync_all()?;
        }
        let nonce = self.shared.fresh;
        self.inner.write_all_at(&self.cipher.header(nonce), 0)?;
        *self.shared.nonce.write() = Some(nonce);
        Ok(nonce)
    }

    /// Reads whole blocks from the start of a sector. Returns fewer bytes only if the file was truncated meanwhile.
    fn read_blocks(&self, nonce: Nonce, into: &mut [u8], offset: u64) -> io::Result<usize> {
        let no_rewrite = self.shared.nonce.read();
        let read = self.inner.fill_at(into, HEADER as u64 + offset)? / BLOCK * BLOCK;
        drop(no_rewrite);
        (self.cipher).decrypt(nonce, offset / SECTOR as u64, &mut into[..read]);
        Ok(read)
    }

    /// Reads a range of any alignment that lies within the content's length.
    fn read_piece(&self, nonce: Nonce, into: &mut [u8], offset: u64) -> io::Result<usize> {
        let before = offset_in(offset, SECTOR);
        if before == 0 && into.len().is_multiple_of(BLOCK) {
            return self.read_blocks(nonce, into, offset);
        }
        let mut blocks = vec![0; (before + into.len()).next_multiple_of(BLOCK)];
        let read = self.read_blocks(nonce, &mut blocks, offset - before as u64)?;
        let read = read.saturating_sub(before).min(into.len());
        into[..read].copy_from_slice(&blocks[before..before + read]);
        Ok(read)
    }

    fn write_piece(
        &self,
        bytes: &[u8],
        offset: u64,
        write_lock: &WriteGuard<'_>,
    ) -> io::Result<()> {
        let (nonce, end) = (
            self.nonce_to_write(write_lock)?,
            offset + bytes.len() as u64,
        );
        let length = self.length(end.next_multiple_of(BLOCK as u64), Some(write_lock))?;
        // The buffer begins with the sector, and is written from the first block that changes.
        let (from, kept) = (offset_in(offset, SECTOR), offset_in(offset, BLOCK));
        let (sector, to) = (offset - from as u64, from + bytes.len());
        let blocks = to.next_multiple_of(BLOCK);
        let mut buffer = vec![0; to + BLOCK];
        let before = at_most(length.saturating_sub(offset - kept as u64), kept);
        let after = at_most(length.saturating_sub(end), blocks - to);
        for (start, count) in [(from - kept, before), (to, after)] {
            if count > 0 {
                self.read_piece(nonce, &mut buffer[start..][..count], sector + start as u64)?;
            }
        }
        buffer[from..to].copy_from_slice(bytes);
        (self.cipher).encrypt(nonce, sector / SECTOR as u64, &mut buffer[..blocks]);
        let stored = &buffer[from - kept..if end > length { to + BLOCK } else { blocks }];
        let _no_read = (before + after > 0).then(|| self.shared.nonce.write());
        (self.inner).write_all_at(stored, HEADER as u64 + offset - kept as u64)?;
        self.shared.length.fetch_max(end, SeqCst);
        Ok(())
    }

    fn write(
        &self,
        mut bytes: &[u8],
        mut offset: u64,
        write_lock: &WriteGuard<'_>,
    ) -> io::Result<()> {
        if !bytes.is_empty() {
            self.clear_padding(offset, write_lock)?;
        }
        while !bytes.is_empty() {
            let (piece, rest) =
                bytes.split_at(bytes.len().min(CHUNK_BYTES - offset_in(offset, SECTOR)));
            self.write_piece(piece, offset, write_lock)?;
            (bytes, offset) = (rest, offset + piece.len() as u64);
        }
        Ok(())
    }

    /// Zeroes the padding before the file grows to `offset`. After a truncation, the padding still has old content.
    fn clear_padding(&self, offset: u64, write_lock: &WriteGuard<'_>) -> io::Result<()> {
        let length = self.length(offset, Some(write_lock))?;
        let clean = (length + BLOCK as u64).next_multiple_of(BLOCK as u64);
        let zeros = at_most(clean.min(offset).saturating_sub(length), 2 * BLOCK);
        match zeros {
            0 => Ok(()),
            _ => self.write_piece(&[0; 2 * BLOCK][..zeros], length, write_lock),
        }
    }

    fn resize(&self, size: u64, write_lock: &WriteGuard<'_>) -> io::Result<()> {
        self.shared.length.store(0, SeqCst);
        if size == 0 {
            let stored = self.inner.metadata()?.size;
            return self.inner.set_len(stored.min(HEADER as u64));
        }
        self.clear_padding(size, write_lock)?;
        self.shared.length.store(0, SeqCst);
        self.inner.set_len(size + OVERHEAD)
    }
}

impl OpenFile for EncryptedFile {
    fn system_file(&self) -> &File {
        self.inner.system_file()
    }

    fn key_id(&self) -> Option<u128> {
        Some(u128::from_le_bytes(self.cipher.key_check(Nonce(0))))
    }

    fn read_at(&self, into: &mut [u8], offset: u64) -> io::Result<usize> {
        let length = self.length(offset.saturating_add(into.len() as u64), None)?;
        let wanted = at_most(length.saturating_sub(offset), into.len());
        let Some(nonce) = self.nonce()? else {
            into[..wanted].fill(0);
            return Ok(wanted);
        };
        let mut done = 0;
        for piece in into[..wanted].chunks_mut(CHUNK_BYTES) {
            let read = self.read_piece(nonce, piece, offset + done as u64)?;
            done += read;
            if read < piece.len() {
                break;
            }
        }
        Ok(done)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write(bytes, offset, &self.shared.write_lock.lock())
    }

    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        self.append_some(bytes).map(drop)
    }

    /// Appends all, or nothing.
    fn append_some(&self, bytes: &[u8]) -> io::Result<usize> {
        let write_lock = self.shared.write_lock.lock();
        let end = self.length(u64::MAX, Some(&write_lock))?;
        if let Err(error) = self.write(bytes, end, &write_lock) {
            self.resize(end, &write_lock)?;
            return Err(error);
        }
        Ok(bytes.len())
    }

    fn set_len(&self, size: u64) -> io::Result<()> {
        self.resize(size, &self.shared.write_lock.lock())
    }

    fn metadata(&self) -> io::Result<Metadata> {
        let stat = self.inner.metadata()?;
        let size = content_size(stat.size);
        Ok(Metadata { size, ..stat })
    }

    fn sync_all(&self) -> io::Result<()> {
        self.inner.sync_all()
    }

    fn sync_data(&self) -> io::Result<()> {
        self.inner.sync_data()
    }

    fn try_lock(&self) -> Result<(), TryLockError> {
        self.inner.try_lock()
    }

    /// Cloning the blocks also clones the header, so both files then have the same nonce.
    fn try_share_blocks(&self, from: &dyn OpenFile) -> bool {
        let _changing = self.shared.write_lock.lock();
        let mut nonce = self.shared.nonce.write();
        *nonce = None;
        from.key_id() == self.key_id() && self.inner.try_share_blocks(from.system_file())
    }

    fn try_allocate(&self, bytes: u64) -> io::Result<bool> {
        self.inner.try_allocate(bytes + OVERHEAD)
    }
}

#[cfg(test)]
mod tests;
