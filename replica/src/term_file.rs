//! The newest term this node has seen, on disk: `data/term`, the number in decimal and a newline.
//!
//! A source of an older term is a deposed primary that may ship what was never committed, so the term
//! is durable before anything that came under it is applied.
//!
//! The number has no checksum, and a flipped bit that raised it would make the node refuse its source for ever. So the term is first
//! written to `term.copy` too, and the lower value is used. A crash between the two writes leaves the old term, which is safe because
//! nothing from the new term was applied yet.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tidemark_host::DiskPath;
use tidemark_protocol::Term;

const FILE: &str = "term";
const COPY: &str = "term.copy";

/// The newest term that this replica has seen. It only grows.
#[derive(Debug)]
pub(crate) struct TermFile {
    directory: DiskPath,
    /// The value that the file holds.
    newest: AtomicU64,
    /// Held while the file is written.
    writing: Mutex<()>,
}

impl TermFile {
    /// Reads the file in `directory`; none means that no term was seen yet.
    pub(crate) fn open(directory: DiskPath) -> io::Result<Self> {
        let newest: u64 = match directory.join(FILE).read_to_string() {
            Ok(text) => text.trim_end().parse().map_err(|_| {
                let reason = format!("file '{FILE}' holds '{}', not a term", text.trim_end());
                io::Error::new(io::ErrorKind::InvalidData, reason)
            })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            Err(error) => return Err(error),
        };
        // Older versions wrote no `term.copy`.
        let copy = directory.join(COPY).read_to_string().ok();
        let copy = copy.and_then(|text| text.trim_end().parse().ok());
        let newest = copy.map_or(newest, |copy| newest.min(copy));
        Ok(Self {
            directory,
            newest: AtomicU64::new(newest),
            writing: Mutex::new(()),
        })
    }

    pub(crate) fn newest(&self) -> Term {
        Term(self.newest.load(Ordering::Acquire))
    }

    /// Makes `term` durable, unless a newer one is. Blocks.
    pub(crate) fn raise(&self, term: Term) -> io::Result<()> {
        let _writing = self.writing.lock();
        if term <= self.newest() {
            return Ok(());
        }
        fail::fail_point!("replica::before_term");
        for name in [COPY, FILE] {
            self.directory
                .join(name)
                .replace(format!("{}\n", term.0).as_bytes())?;
        }
        self.newest.store(term.0, Ordering::Release);
        Ok(())
    }
}

/// Checks the term file of a stopped replica.
pub(crate) fn inspect(directory: &DiskPath) -> Vec<tidemark_engine::Finding> {
    let path = directory.join(FILE);
    match TermFile::open(directory.to_owned()) {
        Ok(_) => Vec::new(),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            let finding = tidemark_engine::Finding::damage(&path, 0, error.to_string(), "a number");
            vec![finding]
        }
        Err(error) => vec![tidemark_engine::Finding::unread(&path, &error)],
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tidemark_host::TempDir;

    use super::*;

    #[test]
    fn term_only_grows_and_outlives_the_process() {
        let directory = TempDir::new().unwrap();
        let open = || TermFile::open(directory.path().to_owned());
        assert_eq!(open().unwrap().newest(), Term(0));
        let terms = open().unwrap();
        terms.raise(Term(7)).unwrap();
        terms.raise(Term(3)).unwrap();
        assert_eq!(terms.newest(), Term(7));
        assert_eq!(open().unwrap().newest(), Term(7));
    }

    #[test]
    fn a_flipped_bit_in_either_file_does_not_raise_the_term() {
        for name in [FILE, COPY] {
            let directory = TempDir::new().unwrap();
            let open = || TermFile::open(directory.path().to_owned()).unwrap();
            open().raise(Term(1)).unwrap();
            directory.path().join(name).write("9\n").unwrap();
            assert_eq!(open().newest(), Term(1));
        }
    }

    #[test]
    fn damaged_file_is_an_error_not_term_zero() {
        let directory = TempDir::new().unwrap();
        directory.path().join(FILE).write("x7").unwrap();
        let error = TermFile::open(directory.path().to_owned()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}
