//! Buffers a piped export until its last line arrives, so that no part of a truncated export runs.

use std::io::{self, BufRead as _, BufReader, BufWriter, Cursor, Read, Seek as _, Write as _};

use tidemark_protocol::dump::TruncationCheck;

/// A reader that yields whole lines as soon as they arrive. Reading fails at a truncated export.
pub(super) struct ExportBuffer<R> {
    input: BufReader<R>,
    check: TruncationCheck,
    /// Checked input that is ready to be read.
    ready: Box<dyn Read + Send>,
}

impl<R: Read> ExportBuffer<R> {
    pub(super) fn new(input: BufReader<R>) -> Self {
        Self {
            input,
            check: TruncationCheck::default(),
            ready: Box::new(io::empty()),
        }
    }

    /// Returns the lines that have arrived, or waits for one. If an export begins there, it waits for all of it.
    fn next_lines(&mut self) -> io::Result<Box<dyn Read + Send>> {
        let mut lines = Vec::new();
        while self.read_line(&mut lines)?
            && self.check.end().is_ok()
            && self.input.buffer().contains(&b'\n')
        {}
        if self.check.end().is_ok() {
            return Ok(Box::new(Cursor::new(lines)));
        }
        let mut file = BufWriter::new(tempfile::tempfile()?);
        while let Err(cut) = self.check.end() {
            file.write_all(&lines)?;
            lines.clear();
            if !self.read_line(&mut lines)? {
                return Err(io::Error::other(cut));
            }
        }
        file.write_all(&lines)?;
        let mut file = file.into_inner()?;
        file.rewind()?;
        Ok(Box::new(file))
    }

    /// Adds a line to `lines`. Returns `false` at the end of the input.
    fn read_line(&mut self, lines: &mut Vec<u8>) -> io::Result<bool> {
        let start = lines.len();
        let bytes = self.input.read_until(b'\n', lines)?;
        self.check.line(&lines[start..]).map_err(io::Error::other)?;
        Ok(bytes > 0)
    }
}

impl<R: Read> Read for ExportBuffer<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.ready.read(buffer)?;
        if bytes > 0 || buffer.is_empty() {
            return Ok(bytes);
        }
        self.ready = self.next_lines()?;
        self.ready.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::dump::{FIRST_LINE, LAST_LINE, SECOND_LINE};

    use super::*;

    #[test]
    fn an_export_passes_unchanged_or_not_at_all() {
        let body = "BEGIN;\nDROP TABLE t;\nCOMMIT;\nSELECT 1;\n";
        let part = [FIRST_LINE, SECOND_LINE, body].concat();
        let whole = format!("{body}{part}{LAST_LINE}{part}{LAST_LINE}SELECT 2");
        for capacity in [1, 7, 1000] {
            let read = |text: &str| {
                let mut passed = String::new();
                let input = BufReader::with_capacity(capacity, text.as_bytes());
                let outcome = ExportBuffer::new(input).read_to_string(&mut passed);
                (outcome.is_ok(), passed)
            };
            assert_eq!(read(&whole), (true, whole.clone()));
            let (is_ok, passed) = read(&part);
            assert!(!is_ok && !passed.contains("DROP"), "{passed}");
        }
    }
}
