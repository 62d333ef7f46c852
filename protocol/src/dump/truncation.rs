//! Detects a truncated SQL file: reliably for a Tidemark export, and heuristically for other files.

use std::io::{self, BufRead, Read as _};

use super::{FIRST_LINE, LAST_LINE, SECOND_LINE, TRANSACTION_BEGIN};
use crate::sql::{comment_closer, tokens};

/// Only this many bytes of each line are inspected.
const LINE_BYTES_MAX: u64 = 256;
/// A statement that begins with one of these words does no harm if its end is missing.
const HARMLESS: [&str; 6] = ["SELECT", "VALUES", "EXPLAIN", "COMMIT", "END", "ROLLBACK"];

/// An export lacks its last line.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the export is cut off: line {line} announces a last line, which is missing. Copy or export it again, or remove line \
     {line} to import only this part"
)]
pub struct CutOff {
    line: u64,
}

/// Detects a truncated export, line by line: it requires a [`LAST_LINE`] for each [`SECOND_LINE`]. Other lines may be anywhere.
///
/// Values cannot be mistaken for these lines, because an export writes them without line breaks.
#[derive(Clone, Debug, Default)]
pub struct TruncationCheck {
    lines: u64,
    follows_first_line: bool,
    /// The error to report if the file ends now. Set from an export's second line until its last.
    open: Option<CutOff>,
}

impl TruncationCheck {
    /// Checks a whole text.
    pub fn text(text: &str) -> Result<(), CutOff> {
        let mut check = Self::default();
        let end = if text.contains('\n') { '\n' } else { '\r' };
        for line in text.split(end) {
            check.line(line.as_bytes())?;
        }
        check.end()
    }

    /// Checks a whole file, in little memory.
    pub fn file(mut file: impl BufRead) -> io::Result<Result<(), CutOff>> {
        let (mut check, mut line) = (Self::default(), Vec::new());
        while file
            .by_ref()
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)?
            > 0
        {
            if !line.ends_with(b"\n") {
                file.skip_until(b'\n')?;
            }
            if let Err(cut) = check.line(&line) {
                return Ok(Err(cut));
            }
            line.clear();
        }
        Ok(check.end())
    }

    /// Checks the next line. Fails if another export begins before the last one has ended.
    pub fn line(&mut self, line: &[u8]) -> Result<(), CutOff> {
        self.lines += 1;
        let line = line
            .strip_prefix(b"\xef\xbb\xbf")
            .unwrap_or(line)
            .trim_ascii();
        let is_first = line == FIRST_LINE.trim_end().as_bytes();
        let follows_first_line = std::mem::replace(&mut self.follows_first_line, is_first);
        // Detect a truncated second line. A bare `/*` does not count, as it may start a user's own comment.
        let is_part_of_second = follows_first_line
            && line.len() > "/*".len()
            && SECOND_LINE.as_bytes().starts_with(line);
        if is_part_of_second || line.starts_with(comment_of(SECOND_LINE)) {
            self.end()?;
            self.open = Some(CutOff { line: self.lines });
        } else if line.starts_with(comment_of(LAST_LINE)) {
            self.open = None;
        }
        Ok(())
    }

    /// Fails if an export has begun and its last line is still missing.
    pub fn end(&self) -> Result<(), CutOff> {
        self.open.map_or(Ok(()), Err)
    }
}

/// Returns a line's first comment, which is the same in all releases.
fn comment_of(line: &str) -> &[u8] {
    line.split_inclusive("*/").next().unwrap_or(line).as_bytes()
}

/// Returns a warning if `sql` looks truncated. `sql` must start at a statement boundary.
pub fn cut_off_warning(sql: &str) -> Option<&'static str> {
    let (mut unfinished, mut end) = (None, 0);
    for token in tokens(sql) {
        unfinished = unfinished.or(Some(token)).filter(|_| !token.ends_statement);
        end = token.end();
    }
    let is_first_line = |lines: &str| lines.lines().next() == Some(sql.trim());
    if unfinished.is_some_and(|first| !first.is_any(&HARMLESS)) {
        Some(
            "warning: the last statement has no semicolon. If the file was cut off, only the beginning of that \
             statement runs",
        )
    } else if comment_closer(&sql[end..]) == Some("*/") {
        Some("warning: the file ends inside a comment, so it may be cut off")
    } else if [FIRST_LINE, TRANSACTION_BEGIN]
        .into_iter()
        .any(is_first_line)
    {
        Some("warning: the file has only the first line of a dump, so it may be cut off")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BODY: &str = "CREATE TABLE t(a);\nINSERT INTO \"t\" (\"a\") VALUES('x');\n";

    fn export() -> String {
        [FIRST_LINE, SECOND_LINE, BODY, LAST_LINE].concat()
    }

    fn is_whole(text: &str) -> bool {
        let checked = TruncationCheck::text(text);
        let by_file = TruncationCheck::file(text.as_bytes()).expect("a slice can be read");
        assert_eq!(checked, by_file, "{text}");
        checked.is_ok()
    }

    #[test]
    fn no_part_of_an_export_passes_without_a_word() {
        let export = export();
        let first = FIRST_LINE.len() + "/* ".len();
        for end in (1..=first).filter(|end| *end != FIRST_LINE.len() + 1) {
            assert!(cut_off_warning(&export[..end]).is_some(), "{end}");
        }
        for end in first + 1..export.len() - FIRST_LINE.len() - 1 {
            let part = &export[..end];
            assert!(!is_whole(part), "{part}");
            assert!(!is_whole(&format!("{TRANSACTION_BEGIN}{part}")), "{part}");
            assert!(!is_whole(&format!("{part}\n{export}")), "{part}");
        }
    }

    #[test]
    fn older_and_edited_exports_pass() {
        let export = export();
        let without = |word: &str| {
            let lines = export.split_inclusive('\n');
            lines.filter(|line| !line.contains(word)).collect()
        };
        for text in [
            export.clone(),
            [FIRST_LINE, BODY].concat(),
            [FIRST_LINE, "/*\nmine\n*/\n", BODY].concat(),
            export.repeat(2),
            export.replace('\n', "\r\n"),
            export.replace("'x'", &format!("'{}'", "x".repeat(1000))),
            export.replace(FIRST_LINE, "\n"),
            format!("\u{feff}DROP TABLE t;\n{export}DELETE FROM t;"),
            without("PRAGMA"),
            without("CREATE"),
            without("/*"),
        ] {
            assert!(is_whole(&text), "{text}");
            assert_eq!(cut_off_warning(&text), None, "{text}");
        }
    }

    #[test]
    fn only_an_unfinished_write_or_comment_gets_a_warning() {
        for (sql, is_suspect) in [
            ("SELECT 1;\nDELETE FROM t", true),
            ("UPDATE t SET a = ';'\n-- all;\n", true),
            ("DELETE FROM t; /* and", true),
            ("DELETE FROM t; -- done", false),
            ("DELETE FROM t; SELECT 1", false),
            ("BEGIN; DELETE FROM t; commit", false),
            ("", false),
        ] {
            assert_eq!(cut_off_warning(sql).is_some(), is_suspect, "{sql}");
        }
    }
}
