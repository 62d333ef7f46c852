//! A file of SQL that may be larger than memory.

use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};

use crate::ffi::MappedText;

/// A file of SQL, in UTF-8. It is read where it is, so it takes no memory to speak of, and must not change meanwhile.
#[derive(Debug)]
pub struct SqlFile {
    file: OwnedFd,
    text: MappedText,
}

#[derive(Debug, thiserror::Error)]
pub enum SqlFileError {
    #[error("the file cannot be read: {0}")]
    Io(io::Error),
    /// It is something else than text, or text in another encoding.
    #[error("the file is not UTF-8: byte {at} is 0x{byte:02x}")]
    Encoding {
        /// Where, from 0.
        at: usize,
        byte: u8,
    },
}

impl From<io::Error> for SqlFileError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl SqlFile {
    /// Maps it and reads it once, to see that it is text. A node takes the descriptor from [`tidemark_host::OpenFile::to_map`].
    pub fn open(file: impl Into<OwnedFd>) -> Result<Self, SqlFileError> {
        let file = file.into();
        match MappedText::open(file.as_fd())? {
            Ok(text) => Ok(Self { file, text }),
            Err((at, byte)) => Err(SqlFileError::Encoding { at, byte }),
        }
    }

    pub fn text(&self) -> &str {
        self.text.text()
    }

    /// See [`MappedText::without`].
    pub(crate) fn without(
        &self,
        stretches: impl IntoIterator<Item = Range<usize>>,
        word: &str,
    ) -> io::Result<MappedText> {
        MappedText::without(self.file.as_fd(), stretches, word)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn bytes_that_are_no_text_are_named() {
        let mut file = tempfile::tempfile().expect("a file");
        file.write_all(b"SELECT '\xff'").expect("written");
        let refused = SqlFile::open(file).expect_err("no text").to_string();
        assert_eq!(refused, "the file is not UTF-8: byte 8 is 0xff");
        let empty = SqlFile::open(tempfile::tempfile().expect("a file"));
        assert_eq!(empty.expect("text").text(), "");
    }
}
