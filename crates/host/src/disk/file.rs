//! An open file of a disk.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::sync::Arc;

use tidemark_protocol::env::StoredFile;

use super::OpenFile;

/// An open file. It has the methods of [`OpenFile`], and a position of its own for [`Read`], [`Write`] and [`Seek`].
///
/// A clone takes no further handle. The file is closed with the last one.
#[derive(Clone, derive_more::Deref, derive_more::Debug)]
#[debug("{:?}", self.system_file())]
pub struct DiskFile {
    #[deref(forward)]
    file: Arc<dyn OpenFile>,
    appends: bool,
    position: u64,
}

impl DiskFile {
    pub(super) fn new(file: Arc<dyn OpenFile>, appends: bool) -> Self {
        Self {
            file,
            appends,
            position: 0,
        }
    }

    /// Returns a clone whose position is `offset`.
    pub fn at(&self, offset: u64) -> Self {
        Self {
            position: offset,
            ..self.clone()
        }
    }

    /// Returns the file's length in bytes.
    pub fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.size)
    }

    pub fn read_exact_at(&self, into: &mut [u8], offset: u64) -> io::Result<()> {
        if self.fill_at(into, offset)? == into.len() {
            return Ok(());
        }
        let text = "failed to fill whole buffer";
        Err(io::Error::new(ErrorKind::UnexpectedEof, text))
    }
}

impl From<File> for DiskFile {
    fn from(file: File) -> Self {
        Self::new(Arc::new(file), false)
    }
}

impl StoredFile for DiskFile {
    fn size(&self) -> io::Result<u64> {
        self.size()
    }

    fn fill_at(&self, into: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.fill_at(into, offset)
    }

    fn to_map(&self) -> Option<&File> {
        self.key_id().is_none().then(|| self.system_file())
    }
}

impl Read for DiskFile {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.read_at(into, self.position)?;
        self.position += read as u64;
        Ok(read)
    }
}

impl Write for DiskFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.appends {
            self.append(bytes)?;
        } else {
            self.write_all_at(bytes, self.position)?;
            self.position += bytes.len() as u64;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for DiskFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::Current(step) => self.position.checked_add_signed(step),
            SeekFrom::End(step) => self.size()?.checked_add_signed(step),
        };
        self.position = position.ok_or(rustix::io::Errno::INVAL)?;
        Ok(self.position)
    }
}
