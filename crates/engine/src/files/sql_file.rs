//! A file of SQL that may be larger than memory.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use tidemark_protocol::env::StoredFile;

use crate::ffi::MappedText;

/// A memory-mapped file of UTF-8 SQL. It uses almost no heap, and must not change while it is open.
#[derive(Debug)]
pub struct SqlFile {
    file: Arc<dyn StoredFile>,
    text: MappedText,
}

#[derive(Debug, thiserror::Error)]
pub enum SqlFileError {
    #[error("the file cannot be read: {0}")]
    Io(io::Error),
    /// The file is binary, or has another encoding.
    #[error("line {line} is not UTF-8: name its encoding with `tidemark import --encoding`")]
    Encoding { line: usize },
}

impl From<io::Error> for SqlFileError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl SqlFile {
    /// Maps the file and validates it as UTF-8.
    pub fn open(file: Arc<dyn StoredFile>) -> Result<Self, SqlFileError> {
        match MappedText::open(&file)? {
            Ok(text) => Ok(Self { file, text }),
            Err(line) => Err(SqlFileError::Encoding { line }),
        }
    }

    pub fn text(&self) -> &str {
        self.text.text()
    }

    /// See [`MappedText::without`].
    pub(crate) fn without(
        &self,
        ranges: Vec<Range<usize>>,
        word: &'static str,
    ) -> io::Result<MappedText> {
        MappedText::without(&self.file, ranges, word)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::on_each_disk;

    fn open(directory: &tidemark_host::DiskPath, content: &[u8]) -> Result<SqlFile, SqlFileError> {
        let file = directory.temporary_file().expect("a file");
        file.write_all_at(content, 0).expect("written");
        SqlFile::open(Arc::new(file))
    }

    #[test]
    fn bytes_that_are_no_text_are_named() {
        on_each_disk(|directory| {
            let refused = open(directory, b"SELECT\n'\xff'").expect_err("no text");
            assert!(refused.to_string().starts_with("line 2 is not UTF-8"));
            assert_eq!(open(directory, b"").expect("text").text(), "");
        });
    }

    #[test]
    fn stretches_are_taken_out_wherever_they_lie() {
        on_each_disk(|directory| {
            let text = "one line\n".repeat(20_000);
            let file = open(directory, text.as_bytes()).expect("text");
            for start in (65_536 - 12..65_538).chain([0]) {
                let ranges = vec![start..start + 10, 70_000..170_000];
                let mut expected = text.clone().into_bytes();
                for stretch in ranges.clone() {
                    crate::ffi::blank_out(&mut expected[stretch], "word");
                }
                let without = file.without(ranges, "word").expect("mapped");
                assert!(without.text().as_bytes() == expected, "from {start}");
            }
            assert!(file.text() == text);
        });
    }
}
